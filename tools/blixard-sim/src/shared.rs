//! State shared between the nodes of a simulation and its driver, all in one thread.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use blixard_model::NodeId;
use blixard_raft::{Pace, RaftNode};
use blixard_server::StateStore;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::mpsc;

use crate::disk::Disk;
use crate::event_history::EventHistory;
use crate::executions::Executions;
use crate::history::History;
use crate::invariants::InvariantChecker;
use crate::machine::{Now, SimMachine};
use crate::net::Net;
use crate::profile::FaultProfile;
use crate::registers::Registers;
use crate::rng::SeededRng;
use crate::server::watcher::WatcherLogs;
use crate::wall_clocks::WallClocks;
use crate::workload::Progress;

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) enum Phase {
    /// The cluster is being formed.
    Forming,
    /// Faults are being injected.
    Chaos,
    /// All faults are healed, and clients keep running.
    Healed,
    /// Clients have stopped.
    Quiet,
}

pub(crate) enum Status {
    Starting,
    Up {
        node: RaftNode,
        machine: Machine,
        orders: mpsc::UnboundedSender<Order>,
    },
    /// The node stopped on its own, or failed to start.
    Failed,
    Down,
}

/// A node's state machine.
#[derive(Clone)]
pub(crate) enum Machine {
    Registers(Arc<Registers>),
    Server(Arc<StateStore>),
}

/// An operator request. A node that is not the leader ignores it.
#[derive(Debug, Clone)]
pub(crate) enum Order {
    /// Transfer leadership to this node.
    HandOver(NodeId),
    /// Change the membership to these nodes.
    Members(BTreeSet<NodeId>),
}

/// Clones share the same state.
#[derive(Clone)]
pub(crate) struct Shared {
    pub(crate) profile: FaultProfile,
    pub(crate) rng: SeededRng,
    pub(crate) net: Net,
    pub(crate) invariants: InvariantChecker,
    pub(crate) history: History,
    pub(crate) received: WatcherLogs,
    pub(crate) event_history: EventHistory,
    storms: Arc<AtomicU64>,
    pub(crate) disks: Arc<BTreeMap<NodeId, Disk>>,
    /// The simulated machines. Empty unless the nodes are hosts.
    pub(crate) sim_machines: Arc<BTreeMap<NodeId, SimMachine>>,
    pub(crate) executions: Executions,
    pub(crate) records: crate::records::Records,
    pub(crate) stop_signals: crate::outages::StopSignals,
    pub(crate) workload: Progress,
    pub(crate) time: Now,
    pub(crate) wall_clocks: WallClocks,
    values: Arc<AtomicU64>,
    inner: Arc<Mutex<Inner>>,
}

struct Inner {
    phase: Phase,
    statuses: BTreeMap<NodeId, Status>,
    /// Nodes whose disk has had a fault injected since they started.
    troubled: BTreeSet<NodeId>,
    events: Vec<String>,
}

impl Shared {
    pub(crate) fn new(profile: FaultProfile, seed: u64) -> Self {
        let rng = SeededRng::new(seed);
        let nodes = (1..=profile.nodes).map(NodeId);
        let (time, net) = (Now::default(), Net::new(rng.fork()));
        let sim_machines =
            if profile.program.hosts() { sim_machines(&profile, &time, &rng) } else { BTreeMap::new() };
        let inner = Inner {
            phase: Phase::Forming,
            statuses: BTreeMap::new(),
            troubled: BTreeSet::new(),
            events: Vec::new(),
        };
        Self {
            profile,
            net,
            rng,
            invariants: InvariantChecker::default(),
            history: History::default(),
            received: WatcherLogs::default(),
            event_history: EventHistory::default(),
            storms: Arc::default(),
            disks: Arc::new(nodes.map(|node| (node, Disk::default())).collect()),
            sim_machines: Arc::new(sim_machines),
            executions: Executions::default(),
            records: crate::records::Records::default(),
            stop_signals: crate::outages::StopSignals::default(),
            workload: Progress::default(),
            time,
            wall_clocks: WallClocks::default(),
            values: Arc::default(),
            inner: Arc::new(Mutex::new(inner)),
        }
    }

    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.disks.keys().copied().collect()
    }

    /// Returns the initial members.
    pub(crate) fn founders(&self) -> Vec<NodeId> {
        let founders = self.profile.nodes - self.profile.spare;
        self.nodes().into_iter().filter(|node| node.0 <= founders).collect()
    }

    /// Returns the nodes that are not known to have been removed.
    pub(crate) fn remaining(&self) -> Vec<NodeId> {
        let removed = self.event_history.removed();
        self.nodes().into_iter().filter(|node| !removed.contains(node)).collect()
    }

    pub(crate) fn disk(&self, node: NodeId) -> Disk {
        self.disks.get(&node).cloned().unwrap_or_default()
    }

    pub(crate) fn machine(&self, node: NodeId) -> Option<SimMachine> {
        self.sim_machines.get(&node).cloned()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.lock().phase
    }

    pub(crate) fn enter(&self, phase: Phase) {
        self.event(&format!("{phase:?}"));
        self.lock().phase = phase;
    }

    pub(crate) fn status<T>(&self, node: NodeId, look: impl FnOnce(&Status) -> T) -> T {
        look(self.lock().statuses.get(&node).unwrap_or(&Status::Down))
    }

    pub(crate) fn set_status(&self, node: NodeId, status: Status) {
        self.lock().statuses.insert(node, status);
    }

    pub(crate) fn up(&self) -> Vec<(NodeId, RaftNode, Machine)> {
        let up = |(id, status): (&NodeId, &Status)| match status {
            Status::Up { node, machine, .. } => Some((*id, node.clone(), machine.clone())),
            _ => None,
        };
        self.lock().statuses.iter().filter_map(up).collect()
    }

    pub(crate) fn order(&self, to: NodeId, order: Order) {
        if let Some(Status::Up { orders, .. }) = self.lock().statuses.get(&to) {
            // Fails if the node has just stopped.
            drop(orders.send(order));
        }
    }

    pub(crate) fn trouble(&self, node: NodeId) {
        self.lock().troubled.insert(node);
    }

    pub(crate) fn troubled(&self, node: NodeId) -> bool {
        self.lock().troubled.contains(&node)
    }

    pub(crate) fn untroubled(&self, node: NodeId) {
        self.lock().troubled.remove(&node);
    }

    /// Requests a burst of writes.
    pub(crate) fn call_for_storm(&self) {
        self.storms.store(1, Ordering::Relaxed);
    }

    /// Returns whether the caller should perform the requested burst.
    pub(crate) fn take_storm(&self) -> bool {
        self.storms.swap(0, Ordering::Relaxed) > 0
    }

    /// Returns a value that has never been written.
    pub(crate) fn fresh_value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Logs an event with the simulation time.
    pub(crate) fn event(&self, what: &str) {
        let at = turmoil::sim_elapsed().map_or_default(|at| format!("{:.3} ", at.as_secs_f64()));
        self.lock().events.push(format!("{at}{what}"));
    }

    pub(crate) fn events(&self) -> Vec<String> {
        self.lock().events.clone()
    }

    /// Returns a source of disk latencies.
    pub(crate) fn pace(&self) -> Arc<dyn Pace> {
        Arc::new(DiskPace(self.rng.fork()))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock()
    }
}

fn sim_machines(profile: &FaultProfile, now: &Now, rng: &SeededRng) -> BTreeMap<NodeId, SimMachine> {
    // If the temporary directory cannot be created, the machine is missing and the run fails.
    let machine = |node| Some((NodeId(node), SimMachine::new(now.clone(), rng.fork(), profile.broken).ok()?));
    (1..=profile.nodes).filter_map(machine).collect()
}

#[derive(Debug)]
struct DiskPace(SeededRng);

impl Pace for DiskPace {
    /// Usually fast, occasionally slow.
    fn next(&self) -> Duration {
        if self.0.chance(20) { self.0.millis(20, 120) } else { self.0.millis(0, 6) }
    }
}
