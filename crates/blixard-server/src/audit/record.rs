//! The format of a line in an audit file.

use std::collections::BTreeSet;

use blixard_model::TenantName;
use serde::{Deserialize, Serialize};

use super::{AuditEntry, AuditResult};

const FORMAT_VERSION: u32 = 1;
/// Maximum length of `object` and `detail`, in bytes.
const TEXT_MAX: usize = 1024;
/// Maximum length of `who` and `action`, in bytes.
const NAME_MAX: usize = 128;
const TENANTS_MAX: usize = 64;
pub(crate) const OBJECT_SEPARATOR: &str = ", ";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    pub(crate) v: u32,
    /// Increases with each record of a server.
    pub(crate) seq: u64,
    /// 32 hexadecimal digits.
    pub(crate) call: String,
    /// Milliseconds since the Unix epoch.
    pub(crate) at: u64,
    pub(crate) who: String,
    pub(crate) action: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) object: String,
    /// The tenants of the objects, including those that `object` omits because of its length.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) tenants: BTreeSet<TenantName>,
    pub(crate) result: AuditResult,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) detail: String,
}

impl Record {
    pub(super) fn new(seq: u64, entry: AuditEntry) -> Self {
        let tenants: BTreeSet<_> = entry.object.split(OBJECT_SEPARATOR).filter_map(tenant_of).collect();
        Self {
            v: FORMAT_VERSION,
            seq,
            call: format!("{:032x}", u128::from_be_bytes(entry.call)),
            at: entry.at.0,
            who: shortened(entry.who, NAME_MAX),
            action: shortened(entry.action, NAME_MAX),
            object: shortened(entry.object, TEXT_MAX),
            tenants: tenants.into_iter().take(TENANTS_MAX).collect(),
            result: entry.result,
            detail: shortened(entry.detail, TEXT_MAX),
        }
    }

    /// Returns `None` for a damaged line, and for a line in another format.
    pub(super) fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok().filter(|record: &Self| record.v == FORMAT_VERSION)
    }
}

/// The sequence number of a line. Every format has one, so a server can copy lines that it cannot read.
pub(super) fn sequence_number(line: &str) -> Option<u64> {
    #[derive(Deserialize)]
    struct Numbered {
        seq: u64,
    }
    serde_json::from_str::<Numbered>(line).ok().map(|numbered| numbered.seq)
}

pub(super) fn tenant_of(object: &str) -> Option<TenantName> {
    object.split_once('/')?.0.parse().ok()
}

fn shortened(mut text: String, max: usize) -> String {
    if text.len() > max {
        text.truncate(text.floor_char_boundary(max));
        text.push('…');
    }
    text
}
