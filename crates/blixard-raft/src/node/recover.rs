//! Recovers a server whose cluster has permanently lost its quorum.
//!
//! The server atomically becomes the only voter, and keeps everything in its log. The recovery command precedes the new
//! membership entry, so nothing can be committed without it.
//!
//! ```text
//! checkpoint + log ─▶ state machine ─▶ command? ─▶ vote for a new term, command, single-voter membership ─▶ open
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use blixard_core::ports::consensus::{ApplyHalt, Checkpoint, ReplicatedMachine, RestoreError};
use blixard_model::LogPosition;
use bytes::Bytes;
use openraft::EntryPayload;
use openraft::vote::RaftLeaderId;

use super::open::{LOG_FILE, OnDisk, OpenError, disk_at};
use crate::disk::DiskFile;
use crate::log::{ExtendError, LogOpenError};
use crate::options::RaftOptions;
use crate::types::{Cmd, Entry, LogId, Membership, SnapshotMeta, StoredMembership, Vote, log_id, position};

/// Why a server cannot be made the only Raft voter during a recovery.
#[derive(Debug, thiserror::Error)]
pub enum ForceSingleVoterError {
    #[error("there is no log at {}", .0.display())]
    NoLog(PathBuf),
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("cannot use the Raft log")]
    Read(#[from] LogOpenError),
    #[error("cannot recover the state from the Raft log")]
    Apply(#[from] ApplyHalt),
    /// The node was never a member of the Raft group, or was removed.
    #[error("this node is not a Raft member according to its own log")]
    NoMember,
    #[error("cannot write to the Raft log")]
    Write(#[from] ExtendError),
}

pub(super) fn force_single_voter<C: IntoIterator<Item = Vec<u8>>>(
    options: &RaftOptions,
    machine: &dyn ReplicatedMachine,
    decide: impl FnOnce(u64) -> C,
) -> Result<(), ForceSingleVoterError> {
    let path = options.data_dir.join(LOG_FILE);
    // Check that the log file exists and is not empty. Opening would initialise an empty file as a new log, which would
    // hide that the real log is missing.
    if !std::fs::metadata(&path).is_ok_and(|log| log.len() > 0) {
        return Err(ForceSingleVoterError::NoLog(path));
    }
    stand_alone_on(options, machine, decide, disk_at)
}

/// Like `force_single_voter`, with the log file that `disk` returns.
pub(super) fn stand_alone_on<C: IntoIterator<Item = Vec<u8>>>(
    options: &RaftOptions,
    machine: &dyn ReplicatedMachine,
    decide: impl FnOnce(u64) -> C,
    disk: impl FnOnce(&Path) -> Result<Box<dyn DiskFile>, OpenError>,
) -> Result<(), ForceSingleVoterError> {
    let OnDisk { found, meta, .. } = OnDisk::read(options, machine, disk)?;
    let mut members = meta.last_membership.membership().clone();
    for entry in found.entries_after(meta.last_log_id)? {
        match entry.payload {
            EntryPayload::Blank => {}
            EntryPayload::Normal(command) => drop(machine.apply(position(entry.log_id), &command.0)?),
            EntryPayload::Membership(membership) => members = membership,
        }
    }
    let node = options.node.0;
    let me = members.get_node(&node).cloned().ok_or(ForceSingleVoterError::NoMember)?;
    let alone = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, me)]));
    let alone = alone.map_err(|_| ForceSingleVoterError::NoMember)?;
    let last = newest(found.last(), meta.last_log_id);
    let cast = found.vote().map_or(0, |vote| vote.leader_id.term());
    let term = 1 + cast.max(last.map_or(0, |id| position(id).term));
    let mut payloads: Vec<_> =
        decide(term).into_iter().map(|command| EntryPayload::Normal(Cmd(Bytes::from(command)))).collect();
    if payloads.is_empty() {
        return Ok(());
    }
    payloads.push(EntryPayload::Membership(alone));
    let next = last.map_or(0, |id| id.index + 1);
    let entry = |(index, payload)| Entry { log_id: log_id(term, index), payload };
    let entries: Vec<_> = (next..).zip(payloads).map(entry).collect();
    Ok(found.extend(last, &Vote::new(term, node), &entries)?)
}

pub(super) fn create_from_state(
    options: &RaftOptions,
    applied: LogPosition,
    state: &[u8],
) -> Result<(), ForceSingleVoterError> {
    let OnDisk { found, checkpoints, .. } = OnDisk::read(options, &NoState, disk_at)?;
    let (node, last) = (options.node.0, Some(log_id(applied.term, applied.index)));
    let alone = Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, options.peer.clone())]));
    let alone = alone.map_err(|_| ForceSingleVoterError::NoMember)?;
    let meta = SnapshotMeta { last_log_id: last, last_membership: StoredMembership::new(last, alone) };
    checkpoints.save(meta, state).map_err(OpenError::from)?;
    Ok(found.extend(last, &Vote::new(applied.term + 1, node), &[])?)
}

/// A placeholder state machine for opening a data directory that must be empty.
struct NoState;

impl ReplicatedMachine for NoState {
    fn apply(&self, position: LogPosition, _: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        Err(ApplyHalt { position, reason: "the directory already has a log".to_owned() })
    }

    fn checkpoint(&self) -> Checkpoint {
        Box::new(Vec::new)
    }

    fn restore(&self, _: &[u8]) -> Result<(), RestoreError> {
        Err(RestoreError { reason: "the directory already has a checkpoint".to_owned() })
    }
}

fn newest(log: Option<LogId>, checkpoint: Option<LogId>) -> Option<LogId> {
    log.into_iter().chain(checkpoint).max_by_key(|id| id.index)
}
