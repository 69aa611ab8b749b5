//! Merges the records of all servers into calls, and selects those that a caller may read.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use blixard_core::access::state::{Grants, TenantRole};
use blixard_model::{NodeId, TenantName};

use super::record::{OBJECT_SEPARATOR, Record, tenant_of};
use super::{AuditResult, files};

pub(crate) struct Query {
    pub(crate) since_ms: u64,
    pub(crate) user: Option<String>,
    pub(crate) tenant: Option<TenantName>,
    pub(crate) limit: usize,
    /// The caller's name, as it appears in records.
    pub(crate) reader: String,
    pub(crate) grants: Grants,
}

/// The newest matching calls.
#[derive(Default)]
pub(crate) struct Found {
    /// The last record of each call, by the time of its start, its server and its sequence number.
    pub(crate) calls: BTreeMap<(u64, NodeId, u64), Record>,
    pub(crate) truncated: bool,
}

impl Query {
    pub(super) fn run(&self, dir: &Path) -> io::Result<Found> {
        let mut found = Found::default();
        for node in files::nodes(dir)? {
            let mut running = BTreeMap::<String, Record>::new();
            let mut newest = 0;
            files::for_each_line(dir, node, |line| {
                let Some(mut record) = Record::parse(line).filter(|record| record.seq > newest) else {
                    return;
                };
                newest = record.seq;
                if let Some(start) = running.remove(&record.call) {
                    (record.at, record.seq) = (start.at, start.seq);
                }
                if record.result == AuditResult::Begun {
                    running.insert(record.call.clone(), record);
                } else {
                    self.offer(&mut found, node, record);
                }
            })?;
            for record in running.into_values() {
                self.offer(&mut found, node, record);
            }
        }
        Ok(found)
    }

    fn offer(&self, found: &mut Found, node: NodeId, record: Record) {
        let Some(record) = self.visible_part(record).filter(|record| self.matches(record)) else { return };
        found.calls.insert((record.at, node, record.seq), record);
        if found.calls.len() > self.limit {
            found.calls.pop_first();
            found.truncated = true;
        }
    }

    fn matches(&self, record: &Record) -> bool {
        record.at >= self.since_ms
            && self.user.as_ref().is_none_or(|user| *user == record.who)
            && self.tenant.as_ref().is_none_or(|tenant| record.tenants.contains(tenant))
    }

    /// Removes the parts of a record that concern other tenants. Returns `None` if no part remains.
    fn visible_part(&self, mut record: Record) -> Option<Record> {
        if self.grants.admin || record.who == self.reader {
            return Some(record);
        }
        let is_viewer = |tenant: &TenantName| self.grants.has(tenant, TenantRole::Viewer);
        if !record.tenants.iter().any(is_viewer) {
            return None;
        }
        // The message may name the objects of any tenant that the author of the call can see.
        record.detail.clear();
        record.tenants.retain(is_viewer);
        let objects = record.object.split(OBJECT_SEPARATOR);
        let visible: Vec<&str> =
            objects.filter(|object| tenant_of(object).as_ref().is_some_and(is_viewer)).collect();
        record.object = visible.join(OBJECT_SEPARATOR);
        Some(record)
    }
}
