//! From an evaluated flake to a finished rollout: validation, dry runs and progress.

pub mod dry_run;
pub mod microvm_nix;
pub mod partition;
pub mod rollout;
pub mod validate;
