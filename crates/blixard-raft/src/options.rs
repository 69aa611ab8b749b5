//! A node's options, and the openraft configuration derived from them.
//!
//! Every value that differs from openraft's default has its reason here.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::peer::SharedPeerTransport;
use blixard_model::NodeId;
use openraft::{Config, ConfigError, SnapshotPolicy};

use crate::executor::Place;
use crate::files::{RealFiles, SharedFiles};
use crate::log::WAL_SECTORS;
use crate::no_peers::NoPeers;
use crate::offload::Offload;
use crate::types::Peer;

/// The maximum size of one command in the Raft log. Commands carry references to closures, not their content.
pub const MAX_COMMAND_BYTES: usize = blixard_core::model::command::COMMAND_MAX_BYTES;

/// Default number of log entries between checkpoints. A checkpoint writes the whole state, which may be tens of
/// megabytes. At 24,000 writes per second, an interval of 10,000 entries would mean more than two checkpoints per
/// second.
const CHECKPOINT_EVERY: u64 = 50_000;
/// Default bytes of applied commands after which a checkpoint is taken. The other limit, 50,000 entries, is half this
/// size with typical entries, but 1,500 times this size with the largest.
const CHECKPOINT_BYTES: u64 = 32 * 1024 * 1024;

/// The options of a Raft node.
#[derive(Debug, Clone)]
pub struct RaftOptions {
    pub node: NodeId,
    /// This node's entry in the Raft membership, used when it bootstraps a cluster.
    pub peer: Peer,
    /// The index of the entry that admitted this node. It neither campaigns nor votes until its log has that entry.
    pub admitted_at: u64,
    pub transport: SharedPeerTransport,
    /// The directory for this node's log and checkpoints. Created if missing, and never shared.
    pub data_dir: PathBuf,
    /// The file system that the node's checkpoints are stored on.
    pub files: SharedFiles,
    /// Where the Raft node's blocking disk I/O runs.
    pub offload: Offload,
    /// The size of the write-ahead log's ring buffer in a new Raft log file, in sectors of 512 bytes.
    pub wal_sectors: u32,
    /// Take a checkpoint after this many committed entries, which bounds the startup time.
    pub checkpoint_every: u64,
    /// Also take a checkpoint after this many bytes of applied commands, which bounds the log's size.
    pub checkpoint_bytes: u64,
    /// Number of log entries that are kept although a checkpoint covers them, so that a slightly lagging follower does
    /// not need a snapshot.
    pub keep_entries: u64,
    /// Maximum total size of the Raft log entries that are kept after a checkpoint.
    pub keep_bytes: u64,
    pub elections: ElectionTiming,
    /// How long a peer may leave appended entries unacknowledged. A peer with a hung disk still answers heartbeats, and
    /// until this timeout the log keeps every entry that it lacks.
    pub answer_limit: Duration,
    /// Which async runtime the Raft node's tasks run on.
    pub place: Place,
}

impl RaftOptions {
    /// The default Raft options, without a transport to other nodes.
    pub fn new(node: NodeId, data_dir: impl Into<PathBuf>) -> Self {
        Self {
            node,
            peer: Peer::default(),
            admitted_at: 0,
            transport: Arc::new(NoPeers),
            data_dir: data_dir.into(),
            files: Arc::new(RealFiles),
            offload: Offload::Threads,
            wal_sectors: WAL_SECTORS,
            checkpoint_every: CHECKPOINT_EVERY,
            checkpoint_bytes: CHECKPOINT_BYTES,
            keep_entries: 1_000,
            keep_bytes: CHECKPOINT_BYTES,
            elections: ElectionTiming::default(),
            answer_limit: Duration::from_secs(10),
            place: Place::default(),
        }
    }

    pub(crate) fn config(&self) -> Result<Config, ConfigError> {
        Config {
            cluster_name: "blixard".to_owned(),
            election_timeout_min: millis(self.elections.timeout_min),
            election_timeout_max: millis(self.elections.timeout_max),
            heartbeat_interval: millis(self.elections.heartbeat),
            // `campaign_once_admitted` turns elections on.
            enable_elect: self.admitted_at == 0,
            // Short election timeouts need pre-vote, or a node that returns from a partition would depose the leader.
            enable_pre_vote: Some(true),
            // By default a restarted leader campaigns at once and without a pre-vote, which can depose its successor.
            enable_leader_restore: Some(false),
            // A lease grant needs a quorum round and the log up to the read index. Each of these modes skips one of them.
            enable_local_lease_read: Some(false),
            enable_relaxed_read: Some(false),
            // A follower restored from an older backup has lost acknowledged entries, which the next leader may lack
            // too. By default the leader never resends them. Resending restores safety as early as possible.
            allow_log_reversion: Some(true),
            // With openraft's default lag threshold of 5,000 entries, a briefly lagging follower would get a snapshot.
            replication_lag_threshold: 100_000,
            // openraft's default timeout of 200 ms is too short to install a snapshot of a large state.
            install_snapshot_timeout: 60_000,
            snapshot_policy: SnapshotPolicy::LogsSinceLast(self.checkpoint_every.max(1)),
            // Turn off openraft's own log purging, which counts entries regardless of size and could keep gigabytes.
            // The `compaction` module purges instead.
            max_in_snapshot_log_to_keep: u64::MAX,
            // openraft's default backoff of 200 ms delays reconnecting to a peer that is reachable again.
            backoff: Some("50ms".to_owned()),
            ..Config::default()
        }
        .validate()
    }
}

/// Raft's election timing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ElectionTiming {
    /// The leader's heartbeat interval.
    pub heartbeat: Duration,
    /// The minimum election timeout. A follower starts counting it once the leader's lease has expired.
    pub timeout_min: Duration,
    /// The maximum election timeout (exclusive). openraft also uses it as the duration of the leader's lease.
    pub timeout_max: Duration,
}

impl Default for ElectionTiming {
    /// An election starts 300 to 400 ms after the last heartbeat. Heartbeats are most of an idle cluster's work. Two of
    /// them fit into the leader's lease, without which the leader accepts no writes.
    fn default() -> Self {
        Self {
            heartbeat: Duration::from_millis(80),
            timeout_min: Duration::from_millis(100),
            timeout_max: Duration::from_millis(200),
        }
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
