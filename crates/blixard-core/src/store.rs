//! Decisions about the Nix store: closure transfer, garbage collector roots and the disk reserve.

pub mod delta;
pub mod disk_reserve;
pub mod gc_roots;
pub mod relay;
pub mod transfer;
