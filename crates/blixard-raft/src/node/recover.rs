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

use super::RaftNode;
use super::open::{LOG_FILE, OnDisk, OpenError, disk_at};
use crate::disk::DiskFile;
use crate::log::{ExtendError, LogOpenError};
use crate::options::RaftOptions;
use crate::types::{Cmd, Entry, Membership, Peer, SnapshotMeta, StoredMembership, Vote, log_id, position};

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

impl RaftNode {
    /// Makes this node the only voter after its quorum is permanently lost. No process may have the node open. Blocks.
    ///
    /// Applies the whole log to the empty `machine`, including entries that are not known to be committed, because some
    /// of them may be. `decide` then gets the new term, and returns the recovery commands to append, or none to change
    /// nothing. Fails if there is no log, this node is not a member, or the log cannot be read or written.
    pub fn force_single_voter<C: IntoIterator<Item = Vec<u8>>>(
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
        become_only_voter(options, machine, decide, disk_at)
    }

    /// Like `force_single_voter`, with the log on `disk`.
    pub fn force_single_voter_on<C: IntoIterator<Item = Vec<u8>>>(
        options: &RaftOptions,
        machine: &dyn ReplicatedMachine,
        decide: impl FnOnce(u64) -> C,
        disk: Box<dyn DiskFile>,
    ) -> Result<(), ForceSingleVoterError> {
        become_only_voter(options, machine, decide, move |_| Ok(disk))
    }

    /// Creates a Raft log in an empty directory, with this node as the only voter, from a checkpoint of the state up to
    /// the log position `applied`.
    pub fn create_from_state(
        options: &RaftOptions,
        applied: LogPosition,
        state: &[u8],
    ) -> Result<(), ForceSingleVoterError> {
        let OnDisk { found, checkpoints, .. } = OnDisk::read(options, &NoState, disk_at)?;
        let (node, last) = (options.node.0, Some(log_id(applied.term, applied.index)));
        let alone = single_voter(node, options.peer.clone())?;
        let meta = SnapshotMeta { last_log_id: last, last_membership: StoredMembership::new(last, alone) };
        checkpoints.save(meta, state).map_err(OpenError::from)?;
        Ok(found.extend(last, &Vote::new(applied.term + 1, node), &[])?)
    }
}

/// Like `force_single_voter`, with the log file that `disk` returns.
fn become_only_voter<C: IntoIterator<Item = Vec<u8>>>(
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
    let peer = members.get_node(&node).cloned().ok_or(ForceSingleVoterError::NoMember)?;
    let alone = single_voter(node, peer)?;
    let last = found.ends.last.into_iter().chain(meta.last_log_id).max_by_key(|id| id.index);
    let voted_term = found.ends.vote.map_or(0, |vote| vote.leader_id.term());
    let term = 1 + voted_term.max(last.map_or(0, |id| position(id).term));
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

fn single_voter(node: u64, peer: Peer) -> Result<Membership, ForceSingleVoterError> {
    Membership::new(vec![BTreeSet::from([node])], BTreeMap::from([(node, peer)]))
        .map_err(|_| ForceSingleVoterError::NoMember)
}
