//! Three Raft nodes over gRPC on loopback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::consensus::{
    ApplyHalt, Checkpoint, Consensus as _, RaftStatus, ReplicatedMachine, RestoreError,
};
use blixard_core::ports::members::Membership as _;
use blixard_model::{LogPosition, NodeId};
use blixard_raft::{Peer, RaftNode, RaftOptions};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::fixture::{OnLoopback, transport};

/// Records the applied commands.
#[derive(Default)]
struct Recorder(Mutex<Vec<Vec<u8>>>);

impl ReplicatedMachine for Recorder {
    fn apply(&self, _: LogPosition, command: &[u8]) -> Result<Vec<u8>, ApplyHalt> {
        self.0.lock().push(command.to_vec());
        Ok(Vec::new())
    }

    fn checkpoint(&self) -> Checkpoint {
        let state = self.0.lock().clone();
        Box::new(move || serde_json::to_vec(&state).unwrap())
    }

    fn restore(&self, state: &[u8]) -> Result<(), RestoreError> {
        *self.0.lock() = serde_json::from_slice(state).unwrap();
        Ok(())
    }
}

struct Running {
    node: RaftNode,
    machine: Arc<Recorder>,
    fixture: OnLoopback,
    directory: Arc<TempDir>,
    address: String,
}

async fn start(number: u64, address: &str, directory: Arc<TempDir>) -> Running {
    let listener = TcpListener::bind(address).await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let mut options = RaftOptions::new(NodeId(number), directory.path());
    options.peer = Peer { name: format!("node {number}"), address: address.clone() };
    options.transport = Arc::new(transport());
    // Long timeouts, so that a slow sync does not depose the first leader while it adds the others.
    options.elections.timeout_min = Duration::from_secs(2);
    options.elections.timeout_max = Duration::from_secs(4);
    options.checkpoint_every = 40;
    options.keep_entries = 0;
    let machine = Arc::new(Recorder::default());
    let node = RaftNode::open(options, Arc::clone(&machine) as _).await.unwrap();
    let fixture = OnLoopback::default();
    fixture.serve_on(listener, Arc::new(node.clone()));
    Running { node, machine, fixture, directory, address }
}

async fn until(node: &RaftNode, wanted: impl Fn(&RaftStatus) -> bool) {
    let mut raft_statuses = node.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if wanted(&raft_status) {
            return;
        }
    }
    panic!("{:?}", node.raft_status());
}

/// Proposes to each node in turn until one accepts.
async fn propose(nodes: &BTreeMap<u64, Running>, command: String) {
    loop {
        for running in nodes.values() {
            if running.node.propose(command.clone().into_bytes()).await.is_ok() {
                return;
            }
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn stopped_leader_is_replaced_and_catches_up() {
    let mut nodes = BTreeMap::new();
    for number in 1..=3 {
        let directory = Arc::new(tempfile::tempdir().unwrap());
        nodes.insert(number, start(number, "127.0.0.1:0", directory).await);
    }
    let first = &nodes[&1].node;
    first.form().await.unwrap();
    until(first, RaftStatus::leads).await;
    for number in 2..=3 {
        first.add_learner(NodeId(number), String::new(), nodes[&number].address.clone()).await.unwrap();
        first.caught_up(NodeId(number), 0).await.unwrap();
    }
    first.set_voters((1..=3).map(NodeId).collect()).await.unwrap();
    for number in 0..50 {
        propose(&nodes, number.to_string()).await;
    }

    let Running { node, fixture, directory, address, .. } = nodes.remove(&1).unwrap();
    drop(fixture);
    node.shutdown().await;
    drop(node);
    for number in 50..150 {
        propose(&nodes, number.to_string()).await;
    }
    nodes.insert(1, start(1, &address, directory).await);

    let last = nodes.values().filter_map(|running| running.node.raft_status().applied).max();
    for running in nodes.values() {
        until(&running.node, |raft_status| raft_status.applied >= last).await;
    }
    // Compare sets, because retried proposals may be applied twice.
    let expected: BTreeSet<Vec<u8>> = (0..150).map(|number| number.to_string().into_bytes()).collect();
    for running in nodes.values() {
        let applied: BTreeSet<_> = running.machine.0.lock().iter().cloned().collect();
        assert_eq!(applied, expected);
        running.node.shutdown().await;
    }
}
