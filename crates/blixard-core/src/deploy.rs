//! The decisions of a deployment, from an evaluated flake to running VMs: validation, dry runs, plans and progress.

pub mod batches;
pub mod cache_key;
pub mod closure_diff;
mod covered_paths;
pub mod declaring_host;
pub mod defaults;
pub mod deleted_volumes;
pub mod dry_run;
pub mod existing_backups;
pub mod features;
pub mod generated_secrets;
pub mod history;
pub mod host_paths;
pub mod host_settings;
pub mod live_copies;
pub mod losses;
pub mod microvm_nix;
pub mod notes;
pub(crate) mod obstacles;
pub mod older_commit;
pub mod plan_id;
pub mod progress;
pub mod references;
pub mod refusals;
pub mod remainder;
pub mod renames;
pub mod replicas;
pub mod reuse;
pub mod rollback;
pub mod spec_diff;
pub mod switch_gaps;
#[cfg(test)]
mod tests;
pub mod uncovered_shares;
pub mod unkept_files;
pub mod validate;
pub mod waves;
