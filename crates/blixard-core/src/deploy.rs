//! The decisions of a deployment, from an evaluated flake to running VMs: validation, dry runs and progress.

pub mod dry_run;
pub mod microvm_nix;
pub mod older_commit;
pub mod partition;
pub mod rollout;
pub mod validate;
