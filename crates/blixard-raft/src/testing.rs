//! Test support: a recording state machine, faulty disks, and an in-process cluster.

mod cluster;
mod disk;
mod files;
mod machine;

use futures_util::StreamExt;

use blixard_core::ports::consensus::{Consensus, RaftStatus};

use crate::RaftNode;

pub(crate) use cluster::{ALL, Cluster, Killed, voters};
pub(crate) use disk::{Disk, Keep};
pub(crate) use files::{Files, Full};
pub(crate) use machine::Recorder;

/// Waits until the node's status satisfies `wanted`.
pub(crate) async fn until(node: &RaftNode, wanted: impl Fn(&RaftStatus) -> bool) -> RaftStatus {
    let mut raft_statuses = node.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if wanted(&raft_status) {
            return raft_status;
        }
    }
    panic!("the node stopped: {:?}", node.raft_status());
}
