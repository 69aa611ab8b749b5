//! Output formats, and absent values and lists in tables.

pub(crate) mod access;
pub(crate) mod cluster;
pub(crate) mod deployment;
pub(crate) mod diff;
pub(crate) mod explain;
mod facts;
pub(crate) mod failover;
pub(crate) mod history;
pub(crate) mod json;
pub(crate) mod network;
pub(crate) mod node;
pub(crate) mod placement;
pub(crate) mod problem;
pub(crate) mod screen;
pub(crate) mod spec;
pub(crate) mod status;
pub(crate) mod style;
pub(crate) mod table;
pub(crate) mod task;
pub(crate) mod text;
pub(crate) mod token;
pub(crate) mod top;
pub(crate) mod volume;

use std::collections::BTreeMap;
use std::fmt::Display;

use blixard_view::one_line;

use crate::args::selector;

/// The value of `--output`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum OutputFormat {
    /// Aligned columns for people; may change between versions.
    Table,
    /// A table with more columns, never truncated.
    Wide,
    /// JSON with stable keys; streams print one object per line.
    Json,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Table,
    Json,
}

impl From<OutputFormat> for Format {
    fn from(format: OutputFormat) -> Self {
        match format {
            OutputFormat::Table | OutputFormat::Wide => Self::Table,
            OutputFormat::Json => Self::Json,
        }
    }
}

/// The text that a table shows for an absent value.
pub(crate) const NOTHING: &str = "-";

/// All VM status names that `--status` accepts.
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

/// Formats labels as a selector would match them: `app=db,zone=a`.
pub(crate) fn label_list(labels: &BTreeMap<String, String>) -> String {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| selector::of_label(key, value)).collect();
    list(&pairs, ",")
}

/// Joins names with `separator`, and removes terminal control sequences from them.
pub(crate) fn list(names: &[String], separator: &str) -> String {
    if names.is_empty() { NOTHING.to_owned() } else { one_line(&names.join(separator)) }
}
