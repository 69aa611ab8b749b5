//! Events, and positions in their history.

use std::fmt;
use std::io::{self, Write};

use blixard_api::v1;
use blixard_api::view::one_line;
use serde::Serialize;

use crate::output::Out;
use crate::output::json::some;

/// The value of `--after`: a position in the cluster's event history. It consists of a revision (a Raft log index) and
/// an incarnation, which each disaster recovery increases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct After {
    /// The cluster incarnation, which each disaster recovery increases; 0 if unknown.
    pub(crate) incarnation: u64,
    pub(crate) revision: u64,
}

impl fmt::Display for After {
    /// Formats the position as `--after` accepts it. The incarnation is omitted until the cluster's first disaster
    /// recovery.
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.incarnation > 1 {
            write!(out, "{}/", self.incarnation)?;
        }
        write!(out, "{}", self.revision)
    }
}

/// The revision of the cluster state that a list was read from.
#[derive(Debug, Serialize)]
pub(crate) struct ReadAt {
    revision: u64,
    /// The cluster incarnation that the revision belongs to. It increases with each disaster recovery.
    incarnation: u64,
    /// This position in the cluster's event history, in the form that `--after` accepts.
    after: String,
}

impl ReadAt {
    pub(crate) fn new(incarnation: u64, revision: u64) -> Self {
        Self { revision, incarnation, after: After { incarnation, revision }.to_string() }
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
#[expect(clippy::struct_field_names, reason = "field names are JSON keys")]
pub(crate) struct Event {
    pub(crate) revision: u64,
    pub(crate) at_ms: u64,
    pub(crate) event: String,
    pub(crate) vm: Option<String>,
    /// The node that the event concerns; null if its name is no longer known.
    pub(crate) node: Option<String>,
    pub(crate) node_id: Option<u64>,
    pub(crate) epoch: Option<u64>,
    pub(crate) generation: Option<u64>,
    pub(crate) detail: Option<String>,
    /// The user or node whose request caused the event.
    pub(crate) by: Option<String>,
}

impl From<v1::Event> for Event {
    fn from(event: v1::Event) -> Self {
        Self {
            revision: event.revision,
            at_ms: event.at_ms,
            event: event.kind,
            vm: some(event.vm),
            node: some(event.node_name),
            node_id: event.node,
            epoch: event.epoch,
            generation: event.generation,
            detail: some(event.detail),
            by: some(event.by),
        }
    }
}

pub(crate) fn write_details(out: &mut Out<'_>, event: &Event) -> io::Result<()> {
    if let Some(id) = event.node_id {
        let name = event.node.clone().unwrap_or_else(|| format!("#{id}"));
        write!(out, " node {name}")?;
    }
    let numbers = [("epoch", event.epoch), ("generation", event.generation)];
    for (name, number) in numbers.into_iter().filter_map(|(name, number)| Some((name, number?))) {
        write!(out, " {name} {number}")?;
    }
    // Omit the event's detail if it only repeats the node's name, as it does for a node registration.
    if let Some(detail) = event.detail.as_ref().filter(|detail| event.node.as_ref() != Some(*detail)) {
        write!(out, ": {}", one_line(detail))?;
    }
    Ok(())
}
