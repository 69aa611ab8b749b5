//! This server's copy of the cluster state.
//!
//! Holds the state in memory, decodes and applies committed log entries, encodes checkpoints, and notifies readers of
//! changes.

mod assigned;
mod digest;

use std::sync::{Arc, PoisonError, RwLock};

use blixard_convert::{Encoding, decode_envelope, encode_outcome};
use blixard_core::cluster::state::version::{SUPPORTED_VERSIONS, StateMachineVersion, SupportedVersions};
use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::model::ClusterState;
use blixard_core::ports::changes::{ChangeNotifier, Changes};
use blixard_core::ports::consensus::{ApplyHalt, Checkpoint, ReplicatedMachine, RestoreError};
use blixard_model::{LogPosition, NodeId, Revision, Sha256Hash};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use assigned::Assigned;
pub use digest::StateDigest;
use digest::{DIGEST_CHECK_INTERVAL, Digests};

/// The checkpoint format version that this binary reads and writes.
const CHECKPOINT_VERSION: u32 = 1;

#[derive(Debug)]
pub struct StateStore {
    state: RwLock<ClusterState>,
    changes: ChangeNotifier,
    digests: Arc<Digests>,
    assigned: Assigned,
    known: SupportedVersions,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckpointFile {
    version: u32,
    state: ClusterState,
}

/// The part of an undecodable checkpoint of the cluster state that is needed to explain the failure.
#[derive(Deserialize)]
struct Head {
    state: StateHead,
}

/// A checkpoint's format version. It is decoded separately, because other format versions may have any other fields.
#[derive(Deserialize)]
struct Versioned {
    version: u32,
}

fn unsupported_version(found: u32) -> RestoreError {
    let is_newer = found > CHECKPOINT_VERSION;
    let advice = if is_newer { "; a newer version of Blixard wrote it, so upgrade this server" } else { "" };
    let reason = format!(
        "the checkpoint has format version {found}, but this program reads version {CHECKPOINT_VERSION}{advice}"
    );
    RestoreError { reason }
}

#[derive(Deserialize)]
struct StateHead {
    #[serde(default)]
    #[serde(rename = "rules")]
    machine_version: StateMachineVersion,
}

impl Default for StateStore {
    fn default() -> Self {
        Self::with_digest_interval(DIGEST_CHECK_INTERVAL)
    }
}

impl StateStore {
    /// The encoding of new log entries.
    pub(crate) fn encoding(&self) -> Encoding {
        self.read(|state| Encoding::of(state.machine_version))
    }

    /// Creates an empty copy of the cluster state that hashes itself every `entries` log entries, to detect divergence.
    pub fn with_digest_interval(entries: u64) -> Self {
        Self::supporting(SUPPORTED_VERSIONS, entries)
    }

    fn supporting(known: SupportedVersions, entries: u64) -> Self {
        let digests = Arc::new(Digests::every(entries));
        let assigned = Assigned::default();
        Self { state: RwLock::default(), changes: ChangeNotifier::default(), digests, assigned, known }
    }

    /// Computes the SHA-256 hash of the current cluster state, and returns it with the state's revision.
    pub fn digest_now(&self) -> (Revision, Sha256Hash) {
        let state = self.read(ClusterState::clone);
        (state.applied.revision(), digest::of(&state))
    }

    /// Subscribes to the newest periodic hash of the cluster state, which should be equal on all servers.
    pub fn digests(&self) -> watch::Receiver<Option<StateDigest>> {
        self.digests.newest()
    }

    /// Calls `inspect` with the cluster state. Keep `inspect` short, because no log entry can be applied while it runs.
    pub fn read<T>(&self, inspect: impl FnOnce(&ClusterState) -> T) -> T {
        // A poisoned lock means that `apply` panicked, and the node is stopping. Remaining readers may see a partly
        // applied entry, but no new requests are served.
        inspect(&self.state.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// The VMs that are assigned to a host. `state` must be this store's state, borrowed from `read`.
    pub(crate) fn assignments(&self, state: &ClusterState, host: NodeId) -> Arc<AssignmentSet> {
        self.assigned.of(state, host)
    }

    /// Subscribes to changes that may affect which VMs a host must run or stop.
    pub(crate) fn assignment_changes(&self, host: NodeId) -> watch::Receiver<Revision> {
        self.assigned.listen(host)
    }

    /// Subscribes to changes of the cluster state.
    pub fn changes(&self) -> Changes {
        self.changes.listen()
    }

    /// Returns once `condition` is true of the cluster state.
    pub(crate) async fn until(&self, condition: impl Fn(&ClusterState) -> bool) {
        let mut changes = self.changes();
        // The subscription ends only with this store.
        while !self.read(&condition) && changes.changed().await.is_ok() {}
    }
}

impl ReplicatedMachine for StateStore {
    fn apply(&self, position: LogPosition, command: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        let halt = |reason: String| ApplyHalt { position, reason };
        let envelope = decode_envelope(command).map_err(|error| {
            halt(format!(
                "{error}; if a newer version of Blixard has run in this cluster, upgrade this server"
            ))
        })?;
        self.digests.check(&envelope, self.known).map_err(halt)?;
        let outcome = {
            let mut state = self.state.write().map_err(|_| halt("an earlier command panicked".to_owned()))?;
            let before = state.applied;
            let machine_version = state.machine_version;
            let outcome = state.apply(&envelope, position);
            self.assigned.follow(&state, &envelope.command);
            if state.machine_version != machine_version {
                self.known.check(state.machine_version).map_err(|unknown| halt(unknown.to_string()))?;
                tracing::info!(machine_version = %state.machine_version, revision = %position.revision(), "switched to a new state machine version");
            }
            if self.digests.is_due(before, position, state.requests.count()) {
                self.digests.take(state.clone());
            }
            outcome
        };
        self.changes.notify();
        encode_outcome(&outcome).map_err(|error| halt(error.to_string()))
    }

    fn version(&self) -> u32 {
        self.read(|state| state.machine_version.0)
    }

    fn checkpoint(&self) -> Checkpoint {
        let state = self.read(ClusterState::clone);
        Box::new(move || {
            let file = CheckpointFile { version: CHECKPOINT_VERSION, state };
            // Serialising cannot fail, because the cluster state is always representable in JSON. If it did, the empty
            // checkpoint would be rejected on restore.
            serde_json::to_vec(&file).unwrap_or_default()
        })
    }

    fn restore(&self, checkpoint: &[u8]) -> Result<(), RestoreError> {
        let refuse = |reason: String| RestoreError { reason };
        let file: CheckpointFile = serde_json::from_slice(checkpoint).map_err(|error| {
            if let Ok(Versioned { version }) = serde_json::from_slice(checkpoint)
                && version != CHECKPOINT_VERSION
            {
                return unsupported_version(version);
            }
            let head = serde_json::from_slice::<Head>(checkpoint);
            let unknown = head.ok().and_then(|head| self.known.check(head.state.machine_version).err());
            refuse(unknown.map_or_else(|| error.to_string(), |unknown| unknown.to_string()))
        })?;
        if file.version != CHECKPOINT_VERSION {
            return Err(unsupported_version(file.version));
        }
        self.known.check(file.state.machine_version).map_err(|unknown| refuse(unknown.to_string()))?;
        {
            let mut state =
                self.state.write().map_err(|_| refuse("an earlier command panicked".to_owned()))?;
            *state = file.state;
            self.assigned.rebuild(&state);
        }
        self.changes.notify();
        Ok(())
    }
}

#[cfg(test)]
mod tests;
