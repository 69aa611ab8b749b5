//! The program of a simulated node: Raft, local clients and a status watcher.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::consensus::{Consensus as _, ReplicatedMachine};
use blixard_core::ports::members::Membership as _;
use blixard_host::{AgentError, Host, RestartLease, RestartLeaseRequests};
use blixard_model::NodeId;
use blixard_raft::{Offload, Peer, RaftNode, RaftOptions};
use blixard_server::StateStore;
use blixard_server::roots::BuildsInFlight;
use futures_util::StreamExt as _;
use tokio::sync::mpsc;
use tokio::task::{JoinError, JoinSet};

use crate::invariants::Violation;
use crate::join::join;
use crate::profile::Program;
use crate::registers::{Registers, Set};
use crate::shared::{Machine, Order, Phase, Shared, Status};
use crate::{host, net, server};

/// Few, so that clients contend for them.
const REGISTERS: u64 = 4;
/// Clients per node. Only those on the leader succeed.
const CLIENTS: u64 = 3;
/// Small, so that a run flushes the WAL into redb many times.
const WAL_SECTORS: u32 = 16;
/// Disables the state digest check: digests are computed on a thread whose timing the seed does not control.
const DIGEST_INTERVAL: u64 = u64::MAX;
/// Client timeout.
const TIMEOUT: Duration = Duration::from_millis(800);

/// Runs a node until its host crashes.
pub(crate) async fn run(shared: Shared, id: NodeId) -> turmoil::Result {
    shared.set_status(id, Status::Starting);
    if !shared.founders().contains(&id) {
        join(&shared, id).await;
    }
    let (machine, replicated): (_, Arc<dyn ReplicatedMachine>) = match shared.profile.program {
        Program::Registers => {
            let registers = Registers::new(id, shared.invariants.clone());
            (Machine::Registers(Arc::clone(&registers)), registers)
        }
        Program::Servers | Program::Cluster | Program::Recovery => {
            let state_store = Arc::new(StateStore::with_digest_interval(DIGEST_INTERVAL));
            (Machine::Server(Arc::clone(&state_store)), state_store)
        }
    };
    let opened = RaftNode::open_on(options(&shared, id), replicated, shared.disk(id).log());
    let node = match opened.await {
        Ok(node) => node,
        Err(error) => {
            failed(&shared, id, &format!("{:#}", anyhow::Error::from(error)));
            return std::future::pending().await;
        }
    };
    if shared.phase() == Phase::Forming && id == NodeId(1) {
        drop(node.form().await);
    }
    let (orders, taken) = mpsc::unbounded_channel();
    shared.event(&format!("node {id} is up"));
    shared.set_status(id, Status::Up { node: node.clone(), machine: machine.clone(), orders });
    let mut tasks = JoinSet::new();
    let (ends, served) = mpsc::unbounded_channel();
    tasks.spawn(net::serve(shared.net.clone(), id, Arc::new(node.clone()), ends));
    tasks.spawn(watch(shared.clone(), id, node.clone()));
    tasks.spawn(execute_orders(shared.clone(), node.clone(), taken));
    match machine {
        Machine::Registers(registers) => {
            for _ in 0..CLIENTS {
                tasks.spawn(client(shared.clone(), node.clone(), Arc::clone(&registers)));
            }
        }
        Machine::Server(state_store) => start_server(&shared, id, &node, state_store, served, &mut tasks),
    }
    while let Some(ended) = tasks.join_next().await {
        if let Err(Ok(panic)) = ended.map_err(JoinError::try_into_panic) {
            let reason = message(&*panic).to_owned();
            shared.event(&format!("a task on node {id} panicked: {reason}"));
            shared.invariants.violate(Violation::Panicked { node: id, reason });
        }
    }
    std::future::pending().await
}

fn message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("(no message)")
}

fn start_server(
    shared: &Shared,
    id: NodeId,
    node: &RaftNode,
    state_store: Arc<StateStore>,
    ends: mpsc::UnboundedReceiver<net::End>,
    tasks: &mut JoinSet<()>,
) {
    let Some((server, requests)) = server::compose(shared, id, node, state_store) else { return };
    let builds = BuildsInFlight::default();
    tasks.spawn(server::serve(server.clone(), builds.clone(), ends));
    if let Some(machine) = shared.machine(id) {
        server::start_duties((shared, node), &server, builds, requests, tasks);
        let (lease, stops) = RestartLease::new();
        tasks.spawn(run_agent(shared.clone(), host::compose(shared, &server, &machine), stops));
        if shared.profile.has_planned_outages() {
            tasks.spawn(crate::outages::stop_on_request(
                shared.clone(),
                server.clone(),
                machine.clone(),
                lease,
            ));
        }
    }
    if shared.phase() == Phase::Forming && id == NodeId(1) {
        tasks.spawn(server::prepare(shared.clone(), server.clone()));
    }
    server::start_clients(shared, &server, tasks);
}

/// The daemon exits when its host agent does, and is then restarted.
async fn run_agent(shared: Shared, host: Host, stops: RestartLeaseRequests) {
    let id = host.hello.node;
    let Err(error) = blixard_host::run(host, stops).await else { return };
    let replaced = matches!(error, AgentError::Replaced);
    let reason = format!("the host agent exited: {:#}", anyhow::Error::from(error));
    if replaced {
        shared.event(&format!("node {id} stopped: {reason}"));
        shared.set_status(id, Status::Failed);
    } else {
        failed(&shared, id, &reason);
    }
}

pub(crate) fn options(shared: &Shared, id: NodeId) -> RaftOptions {
    let mut options = RaftOptions::new(id, "/data");
    options.peer = match server::address(id) {
        Some(address) if shared.profile.program.hosts() => {
            Peer { name: server::node_name(id), address: address.to_string() }
        }
        _ => Peer { name: format!("node {id}"), address: format!("at {id}") },
    };
    options.transport = shared.net.transport(id);
    options.files = shared.disk(id).files();
    options.offload = Offload::Inline(shared.pace());
    options.wal_sectors = WAL_SECTORS;
    options.checkpoint_every = shared.profile.checkpoint_every;
    options.keep_entries = shared.profile.checkpoint_every / 4;
    options
}

fn failed(shared: &Shared, id: NodeId, reason: &str) {
    shared.event(&format!("node {id} stopped: {reason}"));
    shared.set_status(id, Status::Failed);
    if !shared.troubled(id) && shared.disk(id).is_on() {
        shared.invariants.violate(Violation::Stopped { node: id, reason: reason.to_owned() });
    }
}

/// Reports every Raft status to the invariant checker.
async fn watch(shared: Shared, id: NodeId, node: RaftNode) {
    let mut raft_statuses = node.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if shared.invariants.raft_status(&raft_status)
            && let Some(leader) = raft_status.leader
        {
            shared.event(&format!("node {leader} leads term {}", raft_status.term));
        }
        if let Some(reason) = raft_status.stopped {
            failed(&shared, id, &reason);
        }
    }
}

/// Writes and reads at a moderate rate until the quiet phase.
async fn client(shared: Shared, node: RaftNode, machine: Arc<Registers>) {
    let rng = shared.rng.fork();
    while shared.phase() != Phase::Quiet {
        tokio::time::sleep(rng.millis(5, 60)).await;
        // Followers reject requests, but send them one occasionally anyway.
        let requests = node.raft_status().leads() || rng.chance(100);
        if !requests || shared.phase() == Phase::Forming {
            continue;
        }
        let register = rng.below(REGISTERS);
        match rng.below(10) {
            0..=5 => write(&shared, &node, register).await,
            6..=7 => {
                let begun = shared.history.now();
                let point = tokio::time::timeout(TIMEOUT, node.linearize()).await;
                if matches!(point, Ok(Ok(_))) {
                    shared.history.read(register, machine.get(register), begun);
                }
            }
            _ => {
                let begun = shared.history.now();
                let point = tokio::time::timeout(TIMEOUT, node.linearize_by_lease()).await;
                if matches!(point, Ok(Ok(_))) {
                    shared.history.read(register, machine.get(register), begun);
                }
            }
        }
    }
}

async fn write(shared: &Shared, node: &RaftNode, register: u64) {
    let value = shared.fresh_value();
    let Ok(command) = serde_json::to_vec(&Set { register, value }) else { return };
    let begun = shared.history.begin(register, value);
    if let Ok(Ok(_)) = tokio::time::timeout(TIMEOUT, node.propose(command)).await {
        shared.history.acknowledge(&begun);
    }
}

/// Carries out operator requests. Failed requests are not retried here.
async fn execute_orders(shared: Shared, node: RaftNode, mut orders: mpsc::UnboundedReceiver<Order>) {
    while let Some(order) = orders.recv().await {
        if !node.raft_status().leads() {
            continue;
        }
        let done = match &order {
            Order::HandOver(to) => tokio::time::timeout(TIMEOUT, node.transfer_leadership(*to))
                .await
                .is_ok_and(|done| done.is_ok()),
            Order::Members(members) => {
                tokio::time::timeout(4 * TIMEOUT, change_members(&node, members)).await.is_ok_and(|done| done)
            }
        };
        shared.event(&format!("{order:?}: {}", if done { "done" } else { "failed" }));
    }
}

async fn change_members(node: &RaftNode, wanted: &std::collections::BTreeSet<NodeId>) -> bool {
    let known =
        |node: &RaftNode| node.raft_status().members.iter().map(|member| member.node).collect::<Vec<_>>();
    for id in wanted {
        if !known(node).contains(id) {
            let added = node.add_learner(*id, format!("node {id}"), format!("at {id}")).await;
            if added.is_err() || node.caught_up(*id, 100).await.is_err() {
                return false;
            }
        }
    }
    if node.set_voters(wanted.clone()).await.is_err() {
        return false;
    }
    let me = node.raft_status().node;
    for id in known(node) {
        if !wanted.contains(&id) && id != me && node.remove(id).await.is_err() {
            return false;
        }
    }
    true
}
