//! Selects entries from the stored copy of a guest's journal, and follows it.

use std::collections::BTreeSet;

use blixard_api::hint::with_hint;
use blixard_api::reason::{Reason, with_reason};
use blixard_api::v1::{GuestJournalEntry, JournalQuery};
use blixard_convert::vm_id;
use blixard_model::VmId;
use blixard_model::definition::failed_units::is_unit_name;
use futures_util::{Stream, StreamExt as _, stream};
use tokio_stream::wrappers::BroadcastStream;
use tonic::Status;
use wildmatch::WildMatch;

use super::guest_text;
use super::journal::{Journals, Record};

const PATTERNS_MAX: usize = 16;
const PATTERN_BYTES_MAX: usize = 255;
/// Number of units that the hint for an unknown one names.
const UNITS_LISTED: usize = 25;

struct Filter {
    query: JournalQuery,
    units: Vec<WildMatch>,
}

impl Filter {
    fn new(query: JournalQuery) -> Result<Self, Status> {
        if query.units.len() > PATTERNS_MAX || query.units.iter().any(|unit| unit.len() > PATTERN_BYTES_MAX) {
            let text =
                format!("expected at most {PATTERNS_MAX} units of up to {PATTERN_BYTES_MAX} bytes each");
            return Err(with_hint(Status::invalid_argument(text), "select several units with `*`"));
        }
        Ok(Self { units: query.units.iter().map(|unit| WildMatch::new(unit)).collect(), query })
    }

    fn has_unit(&self, unit: &str) -> bool {
        let names = [Some(unit), unit.strip_suffix(".service")];
        self.units.is_empty()
            || self.units.iter().any(|pattern| names.iter().flatten().any(|name| pattern.matches(name)))
    }

    /// An entry from an older agent has no priority, and passes any limit.
    fn admits(&self, Record { generation, entry, .. }: &Record) -> bool {
        let query = &self.query;
        query.max_priority.zip(entry.priority).is_none_or(|(max, priority)| u32::from(priority) <= max)
            && query.since_ms.is_none_or(|since| entry.at_ms >= since)
            && query.generation.is_none_or(|wanted| wanted == *generation)
            && self.has_unit(&entry.unit)
    }

    /// Fails if the journal has entries, but none of the requested units. The hint lists the others, services first.
    fn require_unit(&self, vm: &VmId, stored: &[Record]) -> Result<(), Status> {
        let units: BTreeSet<&str> = stored.iter().map(|record| record.entry.unit.as_str()).collect();
        if units.is_empty() || units.iter().any(|unit| self.has_unit(unit)) {
            return Ok(());
        }
        let mut names: Vec<&str> = units.into_iter().filter(|unit| is_unit_name(unit)).collect();
        names.sort_by_key(|unit| (!unit.ends_with(".service"), unit.starts_with("systemd-")));
        if names.len() > UNITS_LISTED {
            names.splice(UNITS_LISTED.., ["…"]);
        }
        let requested = guest_text(&self.query.units.join(" or "));
        let text = format!("the journal of {vm} has no entry of the unit {requested}");
        let status = with_reason(Status::not_found(text), Reason::NoJournalEntry);
        Err(with_hint(status, &format!("these units have entries: {}", names.join(", "))))
    }

    fn select(&self, vm: &VmId, mut stored: Vec<Record>) -> Result<Vec<Record>, Status> {
        if !self.query.follow {
            self.require_unit(vm, &stored)?;
        }
        stored.retain(|record| self.admits(record));
        stored.drain(..self.query.tail.map_or(0, |tail| stored.len().saturating_sub(tail as usize)));
        Ok(stored)
    }
}

pub(super) async fn entries(
    journals: &Journals,
    query: JournalQuery,
) -> Result<impl Stream<Item = Result<GuestJournalEntry, Status>> + Send + use<>, Status> {
    let (vm, filter) = (vm_id(&query.vm)?, Filter::new(query)?);
    // Subscribe before reading, so that no entry falls in between.
    let appended = filter.query.follow.then(|| journals.follow(&vm));
    let stored = journals.read(&vm).await;
    let stored =
        stored.map_err(|error| Status::unavailable(format!("cannot read the journal of {vm}: {error}")))?;
    let newest = stored.last().map_or(0, |record| record.number);
    // Matching patterns against megabytes of entries must not delay the host's lease.
    let selection = tokio::task::spawn_blocking(move || (filter.select(&vm, stored), filter));
    let (selected, filter) = selection.await.map_err(|_| Status::internal("the query ended unexpectedly"))?;
    let appended = stream::iter(appended).flat_map(BroadcastStream::new).filter_map(move |record| {
        std::future::ready(match record {
            Ok(record) => (record.number > newest && filter.admits(&record)).then(|| Ok(view(&record))),
            Err(_) => {
                Some(Err(Status::resource_exhausted("the guest logs faster than its journal is being read")))
            }
        })
    });
    Ok(stream::iter(selected?).map(|record| Ok(view(&record))).chain(appended))
}

fn view(Record { generation, entry, .. }: &Record) -> GuestJournalEntry {
    GuestJournalEntry {
        at_ms: entry.at_ms,
        unit: entry.unit.clone(),
        identifier: entry.identifier.clone(),
        text: entry.text.clone(),
        generation: *generation,
        priority: entry.priority.map(u32::from),
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::hint_of;
    use serde_json::json;

    use super::*;

    /// Returns the positions of the selected entries. The last entry is from an older agent.
    fn select(units: &[&str], max_priority: Option<u32>) -> Result<Vec<u64>, Status> {
        let entries =
            [("", Some(3)), ("nginx.service", Some(6)), ("a.mount", Some(4)), ("\u{1b}[2J.service", None)];
        let stored = (0..).zip(entries).map(|(number, (unit, priority))| {
            let mut entry = json!({ "cursor": "", "at_ms": 0, "unit": unit, "identifier": "", "text": "" });
            if let Some(priority) = priority {
                entry["priority"] = json!(priority);
            }
            Record { number, generation: 1, entry: serde_json::from_value(entry).unwrap() }
        });
        let units = units.iter().map(|&unit| unit.to_owned()).collect();
        let filter = Filter::new(JournalQuery { units, max_priority, ..JournalQuery::default() })?;
        let selected = filter.select(&"web".parse().unwrap(), stored.collect())?;
        Ok(selected.iter().map(|record| record.number).collect())
    }

    #[test]
    fn units_are_patterns_without_their_suffix() {
        assert_eq!(select(&[], None).unwrap(), [0, 1, 2, 3]);
        assert_eq!(select(&["ngin?", "*.mount"], None).unwrap(), [1, 2]);
        assert_eq!(select(&["a"; 17], None).unwrap_err().code(), tonic::Code::InvalidArgument);
    }

    #[test]
    fn priority_keeps_more_severe_and_unknown_entries() {
        assert_eq!(select(&[], Some(4)).unwrap(), [0, 2, 3]);
    }

    #[test]
    fn unknown_unit_lists_the_known_ones() {
        let unknown = select(&["ngnix"], None).unwrap_err();
        assert_eq!(hint_of(&unknown).unwrap(), "these units have entries: nginx.service, a.mount");
    }
}
