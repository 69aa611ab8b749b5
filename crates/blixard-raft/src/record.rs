//! The on-disk encoding of log records: entries, votes and log IDs. Integers are big endian:
//!
//! ```text
//! version (1) │ kind (1) │ body │ check (4)
//! ```
//!
//! `check` is a CRC-32 of the record's key (slot name or index) and all preceding bytes. It detects corrupt and
//! misplaced records on every read, whereas redb verifies its pages only when the log is opened.

use std::ops::Deref;

use bytes::Bytes;
use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;

use crate::json;
use crate::types::{Cmd, Entry, LogId, Vote, log_id};

/// The only format version of Raft log records that this binary reads and writes.
const VERSION: u8 = 2;
const CHECK_BYTES: usize = 4;
const HEAD_BYTES: usize = 2;

const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;
const VOTE: u8 = 3;
const LOG_ID: u8 = 4;
const NODE: u8 = 5;
const LAST_KIND: u8 = NODE;

/// Why a stored record of the Raft log cannot be decoded.
#[derive(Debug, thiserror::Error)]
pub enum BadRecord {
    #[error("the Raft log record has only {length} bytes")]
    Short { length: usize },
    #[error("the Raft log record has format version {found}, this program reads {VERSION}")]
    Version { found: u8 },
    /// The record is corrupt or stored under the wrong key.
    #[error("the Raft log record does not match its checksum")]
    Checksum,
    #[error("the Raft log record has unexpected kind {found}")]
    Kind { found: u8 },
    #[error("cannot decode the membership in a Raft log record")]
    Membership(#[source] serde_json::Error),
}

impl BadRecord {
    /// Whether a newer release of Blixard wrote the log record. An unknown record kind or membership format counts as
    /// newer and not as corrupt, because the checksum has already matched.
    pub(crate) const fn is_newer(&self) -> bool {
        match *self {
            Self::Version { found } => found > VERSION,
            Self::Kind { found } => found > LAST_KIND,
            Self::Membership(_) => true,
            Self::Short { .. } | Self::Checksum => false,
        }
    }
}

/// Encodes a Raft log entry for storage. The checksum covers its index.
pub(crate) fn encode_entry(entry: &Entry) -> Result<Vec<u8>, BadRecord> {
    let term = entry.log_id.leader_id.term;
    let place = entry.log_id.index.to_be_bytes();
    match &entry.payload {
        EntryPayload::Blank => Ok(seal(&place, BLANK, &[&term.to_be_bytes()])),
        EntryPayload::Normal(command) => Ok(seal(&place, COMMAND, &[&term.to_be_bytes(), &command.0])),
        EntryPayload::Membership(membership) => {
            let json = json::encode_membership(membership).map_err(BadRecord::Membership)?;
            Ok(seal(&place, MEMBERSHIP, &[&term.to_be_bytes(), &json]))
        }
    }
}

/// Decodes the entry stored at `index`.
pub(crate) fn decode_entry(index: u64, record: &[u8]) -> Result<Entry, BadRecord> {
    let (kind, body) = unseal(&index.to_be_bytes(), record)?;
    let (term, payload) = split_u64(body)?;
    let payload = match kind {
        BLANK => EntryPayload::Blank,
        COMMAND => EntryPayload::Normal(Cmd(Bytes::copy_from_slice(payload))),
        MEMBERSHIP => {
            EntryPayload::Membership(json::decode_membership(payload).map_err(BadRecord::Membership)?)
        }
        found => return Err(BadRecord::Kind { found }),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

/// Encodes a Raft vote as the metadata record `slot`.
pub(crate) fn encode_vote(slot: &str, vote: &Vote) -> Vec<u8> {
    let term = vote.leader_id.term().to_be_bytes();
    let node = vote.leader_id.node_id().to_be_bytes();
    seal(slot.as_bytes(), VOTE, &[&term, &node, &[u8::from(vote.committed)]])
}

/// Decodes the Raft vote in the metadata record `slot`.
pub(crate) fn decode_vote(slot: &str, record: &[u8]) -> Result<Vote, BadRecord> {
    let body = expect_kind(slot, VOTE, record)?;
    let (term, rest) = split_u64(body)?;
    let (node, rest) = split_u64(rest)?;
    let committed = rest.first().is_some_and(|flag| *flag != 0);
    Ok(if committed { Vote::new_committed(term, node) } else { Vote::new(term, node) })
}

/// Encodes a Raft log ID as the metadata record `slot`.
pub(crate) fn encode_log_id(slot: &str, id: &LogId) -> Vec<u8> {
    let term = id.leader_id.deref().to_be_bytes();
    seal(slot.as_bytes(), LOG_ID, &[&term, &id.index.to_be_bytes()])
}

/// Decodes the Raft log ID in the metadata record `slot`.
pub(crate) fn decode_log_id(slot: &str, record: &[u8]) -> Result<LogId, BadRecord> {
    let (term, rest) = split_u64(expect_kind(slot, LOG_ID, record)?)?;
    let (index, _) = split_u64(rest)?;
    Ok(log_id(term, index))
}

/// Encodes the ID of the node that owns the log.
pub(crate) fn encode_node(slot: &str, node: u64) -> Vec<u8> {
    seal(slot.as_bytes(), NODE, &[&node.to_be_bytes()])
}

/// Decodes the ID of the node that owns the log.
pub(crate) fn decode_node(slot: &str, record: &[u8]) -> Result<u64, BadRecord> {
    split_u64(expect_kind(slot, NODE, record)?).map(|(node, _)| node)
}

fn expect_kind<'r>(slot: &str, expected: u8, record: &'r [u8]) -> Result<&'r [u8], BadRecord> {
    let (kind, body) = unseal(slot.as_bytes(), record)?;
    if kind == expected { Ok(body) } else { Err(BadRecord::Kind { found: kind }) }
}

fn seal(place: &[u8], kind: u8, body: &[&[u8]]) -> Vec<u8> {
    let length: usize = body.iter().map(|part| part.len()).sum();
    let mut record = Vec::with_capacity(HEAD_BYTES + length + CHECK_BYTES);
    record.extend_from_slice(&[VERSION, kind]);
    for part in body {
        record.extend_from_slice(part);
    }
    let check = checksum(place, &record);
    record.extend_from_slice(&check);
    record
}

fn unseal<'r>(place: &[u8], record: &'r [u8]) -> Result<(u8, &'r [u8]), BadRecord> {
    let short = BadRecord::Short { length: record.len() };
    // Check the version first, because another version may use a different checksum.
    match record.first() {
        None => return Err(short),
        Some(&VERSION) => {}
        Some(&found) => return Err(BadRecord::Version { found }),
    }
    let Some((sealed, check)) = record.split_last_chunk::<CHECK_BYTES>() else { return Err(short) };
    let Some((&[_, kind], body)) = sealed.split_first_chunk::<HEAD_BYTES>() else { return Err(short) };
    if checksum(place, sealed) == *check { Ok((kind, body)) } else { Err(BadRecord::Checksum) }
}

fn checksum(place: &[u8], sealed: &[u8]) -> [u8; CHECK_BYTES] {
    let mut check = crc32fast::Hasher::new();
    check.update(place);
    check.update(sealed);
    check.finalize().to_be_bytes()
}

fn split_u64(bytes: &[u8]) -> Result<(u64, &[u8]), BadRecord> {
    bytes
        .split_first_chunk::<8>()
        .map(|(head, rest)| (u64::from_be_bytes(*head), rest))
        .ok_or(BadRecord::Short { length: bytes.len() })
}

#[cfg(test)]
mod tests;
