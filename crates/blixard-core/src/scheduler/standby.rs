//! Standby copies: Nix closures on hosts that do not run their VM. Decides where the copies are, and when a VM's move
//! may rely on one.

pub mod locations;
pub(crate) mod moves;
pub mod spare;
