//! The words and formats in which the CLI and the dashboard show the API's values, and the filter for untrusted text.
//!
//! Layout and colour depend on the medium, so each program has its own. The functions here are pure.

mod data;
mod drain;
mod ingress;
mod label;
mod problems;
mod rollback;
pub mod sanitize;
mod settings;
mod summary;
mod text;
mod units;
mod usage;

pub use blixard_model::text::count;
pub use data::{
    backups_left_behind, move_downtime, move_route, operation_note, operation_progress, operation_status,
    restore_preview, restore_source, short_backup_id, snapshot_note, snapshot_size,
};
pub use drain::drain_target;
pub use ingress::domain_clients;
pub use label::{HOST_DOWN, Label, node_status, severity, volume_use};
pub use problems::{group_problems, problem_subject};
pub use rollback::{rollback_heading, rollback_preview};
pub use settings::{host_settings, vm_settings};
pub use summary::{caller_roles, flake_of, score_reasons, short_commit, user_roles};
pub use text::{cell, excerpt, indent_below, lines, one_line, truncate};
pub use units::{age, duration, mebibytes, size, size_of_mib, time_taken, utc};
pub use usage::{percent_full, volume_usage};
