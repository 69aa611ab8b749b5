//! Lines of a guest's console and journal.

use blixard_api::v1::{self, GuestJournalEntry};
use blixard_api::view::one_line;
use serde::Serialize;

use crate::output::json::some;

/// One console line in the JSON output of `vm logs`.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LogLine<'a> {
    /// When the console line was logged, in milliseconds since the Unix epoch.
    pub(crate) at_ms: u64,
    pub(crate) text: &'a str,
    /// The host that stored the console line.
    pub(crate) node: Option<String>,
    /// ID of the VM's run, which changes at every start; null if unknown, or if the line is not the hypervisor's
    /// output.
    pub(crate) run_id: Option<String>,
}

impl<'a> From<&'a v1::LogLine> for LogLine<'a> {
    fn from(line: &'a v1::LogLine) -> Self {
        Self {
            at_ms: line.at_ms,
            text: &line.text,
            node: some(line.node.clone()),
            run_id: some(line.run_id.clone()),
        }
    }
}

pub(crate) fn journal_prefix(entry: &GuestJournalEntry) -> String {
    let identifier = one_line(&entry.identifier);
    if identifier.is_empty() { identifier } else { identifier + ": " }
}
