//! State digests: hashes of the cluster state, which detect a server whose copy has diverged.
//!
//! Every server computes a digest after the same entries. The leader proposes its own in `CheckDigest`. A server with a
//! different digest for that entry stops, because its responses would not match what the cluster decided. Digests of an
//! unsupported state machine version are not compared.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;

use blixard_core::cluster::state::version::{StateMachineVersion, SupportedVersions};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, Envelope};
use blixard_model::{LogPosition, Revision, Sha256Hash};
use parking_lot::Mutex;
use tokio::sync::watch;

/// Number of Raft log entries between two hashes of the cluster state. At this interval, copying and hashing the state
/// costs much less than applying the entries.
pub(super) const DIGEST_CHECK_INTERVAL: u64 = 4096;

/// The number of stored request outcomes that one interval pays for. A busy cluster stores 16 times as many, and they are
/// then most of its state.
const REQUESTS_PER_INTERVAL: usize = 8192;

/// Number of recent hashes of the cluster state that a server keeps to compare with the leader's. The leader proposes
/// each hash long before the next is due.
const DIGESTS_KEPT: usize = 8;

/// The recent hashes of one server's copy of the cluster state, used to detect divergence.
#[derive(Debug)]
pub(super) struct Digests {
    every: u64,
    recent: Mutex<VecDeque<StateDigest>>,
    newest: watch::Sender<Option<StateDigest>>,
}

/// The hash of the cluster state after a Raft log entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateDigest {
    pub revision: Revision,
    /// The version of the replicated state machine that was active after the log entry at which the hash was taken.
    pub machine_version: StateMachineVersion,
    pub digest: Sha256Hash,
}

/// SHA-256 of the state's JSON encoding, which is canonical.
pub(super) fn of(state: &ClusterState) -> Sha256Hash {
    let mut hasher = blixard_core::hash::Hasher::default();
    // Writing to a hasher cannot fail, and the state is always representable in JSON. Dropping the buffer flushes it.
    let _ = serde_json::to_writer(io::BufWriter::new(&mut hasher), state);
    hasher.finish()
}

impl Digests {
    pub(super) fn every(entries: u64) -> Self {
        Self { every: entries.max(1), recent: Mutex::default(), newest: watch::Sender::new(None) }
    }

    pub(super) fn newest(&self) -> watch::Receiver<Option<StateDigest>> {
        self.newest.subscribe()
    }

    /// Whether to hash the cluster state after the log entry that advanced it from `before` to `after`. True for the
    /// first entry at or past each multiple of the interval. Both positions are replicated, so all servers agree.
    ///
    /// With many stored `requests`, only some multiples count, so that the cost per entry stays constant. Servers that
    /// hash at every multiple still have each digest that this one proposes.
    pub(super) fn is_due(&self, before: LogPosition, after: LogPosition, requests: usize) -> bool {
        let every = self.every.saturating_mul((requests / REQUESTS_PER_INTERVAL).next_power_of_two() as u64);
        before.index / every < after.index / every
    }

    /// Hashes a copy of the cluster state, in the background if a tokio runtime is available.
    pub(super) fn take(self: &Arc<Self>, state: ClusterState) {
        let this = Arc::clone(self);
        let work = move || {
            let revision = state.applied.revision();
            let machine_version = state.machine_version;
            let taken = StateDigest { revision, machine_version, digest: of(&state) };
            let mut recent = this.recent.lock();
            recent.push_back(taken);
            if recent.len() > DIGESTS_KEPT {
                recent.pop_front();
            }
            this.newest.send_replace(Some(taken));
        };
        match tokio::runtime::Handle::try_current() {
            Ok(runtime) => drop(runtime.spawn_blocking(work)),
            Err(_) => work(),
        }
    }

    /// Compares the leader's hash of the cluster state, from a `CheckDigest` command, with this server's. Passes if the
    /// local hash is no longer kept or the state machine version is unsupported.
    pub(super) fn check(&self, envelope: &Envelope, known: SupportedVersions) -> Result<(), String> {
        let &Command::CheckDigest { revision, digest, machine_version } = &envelope.command else {
            return Ok(());
        };
        let recent = self.recent.lock();
        let Some(entry) = recent.iter().find(|taken| taken.revision == revision) else { return Ok(()) };
        let local = entry.digest;
        if local == digest {
            return Ok(());
        }
        if !known.contain(machine_version) {
            tracing::info!(%revision, %machine_version, "skipping the digest check for an unsupported state machine version");
            return Ok(());
        }
        Err(format!(
            "the state at revision {revision} has digest {local} here but {digest} on the leader; this \
             server's memory, disk or binary is faulty; remove it from the cluster and join it again"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_request_table_skips_digests() {
        let digests = Digests::every(10);
        let due = |requests| {
            let at = |index| LogPosition { term: 1, index };
            (1..=80).filter(|&index| digests.is_due(at(index - 1), at(index), requests)).collect::<Vec<_>>()
        };
        assert_eq!(due(0), [10, 20, 30, 40, 50, 60, 70, 80]);
        assert_eq!(due(2 * REQUESTS_PER_INTERVAL - 1), due(0));
        assert_eq!(due(3 * REQUESTS_PER_INTERVAL), [40, 80]);
    }
}
