//! Names of enum values in tables and JSON. A value from a newer daemon is `unknown`.

use std::collections::BTreeMap;
use std::fmt::Display;

use blixard_proto::v1::{Desired, NodeState, Role, Stage, VmChange, VmStatus};

use crate::args::selector;

const UNKNOWN: &str = "unknown";

/// The text that a table shows for an absent value.
pub(crate) const NOTHING: &str = "-";

/// All VM status names that [`vm_status`] returns.
pub(crate) const VM_STATUSES: [&str; 12] = [
    "pending",
    "fetching",
    "starting",
    "running",
    "healthy",
    "unhealthy",
    "paused",
    "stopping",
    "stopped",
    "failed",
    "succeeded",
    "deleting",
];

pub(crate) fn or_nothing(value: Option<impl Display>) -> String {
    value.map_or_else(|| NOTHING.to_owned(), |value| value.to_string())
}

pub(crate) fn vm_status(number: i32) -> &'static str {
    match VmStatus::try_from(number) {
        Ok(VmStatus::Pending) => "pending",
        Ok(VmStatus::Fetching) => "fetching",
        Ok(VmStatus::Starting) => "starting",
        Ok(VmStatus::Running) => "running",
        Ok(VmStatus::Healthy) => "healthy",
        Ok(VmStatus::Unhealthy) => "unhealthy",
        Ok(VmStatus::Paused) => "paused",
        Ok(VmStatus::Stopping) => "stopping",
        Ok(VmStatus::Stopped) => "stopped",
        Ok(VmStatus::Failed) => "failed",
        Ok(VmStatus::Succeeded) => "succeeded",
        Ok(VmStatus::Deleting) => "deleting",
        Ok(VmStatus::Unspecified) | Err(_) => UNKNOWN,
    }
}

pub(crate) fn desired(number: i32) -> &'static str {
    match Desired::try_from(number) {
        Ok(Desired::Running) => "running",
        Ok(Desired::Stopped) => "stopped",
        Ok(Desired::Unspecified) | Err(_) => UNKNOWN,
    }
}

pub(crate) fn node_state(number: i32) -> &'static str {
    match NodeState::try_from(number) {
        Ok(NodeState::Joining) => "joining",
        Ok(NodeState::Ready) => "ready",
        Ok(NodeState::Leaving) => "leaving",
        Ok(NodeState::Cordoned) => "cordoned",
        Ok(NodeState::Draining) => "draining",
        Ok(NodeState::Lost) => "lost",
        Ok(NodeState::Unspecified) | Err(_) => UNKNOWN,
    }
}

/// A node's state in text output. JSON keeps `draining` for a finished drain, because scripts wait for that value.
pub(crate) fn shown_state(state: &'static str, vms: u64) -> &'static str {
    if state == "draining" && vms == 0 { "drained" } else { state }
}

pub(crate) fn role(number: i32) -> &'static str {
    match Role::try_from(number) {
        Ok(Role::Server) => "server",
        Ok(Role::Host) => "host",
        Ok(Role::Builder) => "builder",
        Ok(Role::Unspecified) | Err(_) => UNKNOWN,
    }
}

pub(crate) fn change(number: i32) -> &'static str {
    match VmChange::try_from(number) {
        Ok(VmChange::Added) => "added",
        Ok(VmChange::Changed) => "changed",
        Ok(VmChange::Unchanged) => "unchanged",
        Ok(VmChange::Unspecified) | Err(_) => UNKNOWN,
    }
}

pub(crate) fn stage(number: i32) -> &'static str {
    match Stage::try_from(number) {
        Ok(Stage::Waiting) => "waiting",
        Ok(Stage::Placing) => "placing",
        Ok(Stage::Fetching) => "fetching",
        Ok(Stage::Starting) => "starting",
        Ok(Stage::Checking) => "checking",
        Ok(Stage::Healthy) => "healthy",
        Ok(Stage::Stopped) => "stopped",
        Ok(Stage::Failed) => "failed",
        Ok(Stage::Runs) => "running",
        Ok(Stage::Succeeded) => "succeeded",
        Ok(Stage::Superseded) => "superseded",
        Ok(Stage::Unspecified) | Err(_) => UNKNOWN,
    }
}

/// Formats labels as a selector would match them: `app=db,zone=a`.
pub(crate) fn label_list(labels: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| selector::of_label(key, value)).collect();
    list(&pairs, ",")
}

/// Joins names with `separator`, and removes terminal control sequences from them.
pub(crate) fn list(names: &[String], separator: &str) -> String {
    if names.is_empty() { NOTHING.to_owned() } else { super::one_line(&names.join(separator)) }
}
