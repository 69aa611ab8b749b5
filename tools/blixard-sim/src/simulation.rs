//! One run: form a cluster, inject faults, heal them, then check that the cluster works.
//!
//! ```text
//! Forming ─► Chaos ─► Healed ─► Quiet ─► final checks
//!           (faults)  (a write   (all nodes
//!                      succeeds)  agree)
//! ```
//!
//! turmoil gives each node a host with its own runtime and clock, all in this thread. A crash drops the runtime and all
//! its tasks. Time advances as fast as it can be computed.

mod chaos;
mod checks;
mod hosts;

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use blixard_core::ports::consensus::Consensus as _;
use blixard_model::NodeId;
use turmoil::Sim;

use crate::disk::{Keep, Trouble};
use crate::invariants::Violation;
use crate::machine::SimMachine;
use crate::profile::{BrokenRule, FaultProfile, Program};
use crate::rng::SeededRng;
use crate::server;
use crate::server::watcher::{self, WATCHERS};
use crate::shared::{Order, Phase, Shared, Status};
use crate::workload::{self, WORKLOAD};
use crate::{log_corruption, node};

/// How far one host advances before the next one runs.
const TICK: Duration = Duration::from_millis(2);
/// Simulated time limit for forming the cluster, and for each step after the fault phase.
const LIMIT: Duration = Duration::from_secs(30);
/// The limit when nodes are hosts. A host that could not fetch a closure during a partition retries after 30 s, and a
/// VM that is moving there waits for that.
const LIMIT_WITH_HOSTS: Duration = Duration::from_mins(1);
/// How long a removed machine stays powered on.
const RETIRED_AFTER: Duration = Duration::from_secs(4);
/// How quickly a daemon usually restarts while systemd has a delayed start pending, in milliseconds.
const QUICK_RESTART_MS: u64 = 300;

/// The result of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub profile: &'static str,
    pub seed: u64,
    pub violations: Vec<Violation>,
    /// The event log, in order.
    pub events: Vec<String>,
    /// Number of delivered messages, and a digest of their contents and arrival times.
    pub digest: (u64, u64),
    /// Number of acknowledged writes.
    pub acknowledged: usize,
    /// Number of terms that had a leader.
    pub terms: usize,
    /// Number of times a node went down.
    pub crashes: u64,
    /// Number of times a watcher resumed.
    pub resumed: u64,
    /// Number of times a watcher fell too far behind.
    pub compacted: u64,
    /// Number of VM starts.
    pub executions: u64,
    /// Number of times a host was declared lost.
    pub hosts_lost: usize,
    /// How often a rollout or a drain stopped a serving replica.
    pub replica_stops: usize,
    /// How often a second instance took over from its VM.
    pub takeovers: usize,
    /// How often a VM has moved with its volume, and was healthy then.
    pub moved_volumes: usize,
    /// Number of workload requests that were accepted.
    pub desired_state_requests: u64,
    /// Duration in simulated time.
    pub elapsed: Duration,
}

impl fmt::Display for Report {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} seed {}: {} writes acknowledged, {} terms with a leader, {} crashes, {} messages, {:.1} s",
            self.profile,
            self.seed,
            self.acknowledged,
            self.terms,
            self.crashes,
            self.digest.0,
            self.elapsed.as_secs_f64()
        )?;
        if self.compacted > 0 {
            write!(out, ", {} watcher resyncs", self.compacted)?;
        }
        if self.executions > 0 {
            let Self { executions, hosts_lost, desired_state_requests, .. } = self;
            write!(
                out,
                ", {executions} VM starts, {hosts_lost} hosts lost, {desired_state_requests} requests \
                 accepted"
            )?;
        }
        Ok(())
    }
}

impl Report {
    /// Returns the command that reproduces this run.
    pub fn repro(&self) -> String {
        format!("cargo xtask sim --profile {} --seed {}", self.profile, self.seed)
    }
}

/// Runs a profile with a seed.
pub fn run(profile: &FaultProfile, seed: u64) -> Report {
    blixard_raft::draw_from_seed(seed);
    if profile.program == Program::Recovery {
        return crate::recovery::run(profile, seed);
    }
    let shared = Shared::new(profile.clone(), seed);
    let mut simulation = Simulation::new(shared.clone(), seed);
    simulation.form();
    if shared.invariants.violations().is_empty() {
        simulation.chaos();
        simulation.settle();
    }
    Report {
        profile: profile.name,
        seed,
        violations: shared.invariants.violations(),
        events: shared.events(),
        digest: shared.net.digest(),
        acknowledged: shared.history.acknowledged().len(),
        terms: shared.invariants.terms(),
        crashes: simulation.crashes,
        resumed: shared.received.resumed(),
        compacted: shared.received.compacted(),
        executions: shared.executions.count(),
        hosts_lost: shared.event_history.count("node-lost"),
        replica_stops: shared.event_history.replica_stops(),
        moved_volumes: shared.event_history.count("volume-deletion-requested"),
        takeovers: shared.event_history.count("instance-replaced"),
        desired_state_requests: shared.workload.granted(),
        elapsed: simulation.sim.elapsed(),
    }
}

struct Simulation {
    sim: Sim<'static>,
    shared: Shared,
    rng: SeededRng,
    /// When each node that is down will restart.
    restarts: BTreeMap<NodeId, Duration>,
    /// When each removed node will be powered off.
    retired: BTreeMap<NodeId, Duration>,
    crashes: u64,
}

fn host(node: NodeId) -> String {
    format!("node-{node}")
}

impl Simulation {
    fn new(shared: Shared, seed: u64) -> Self {
        let mut builder = turmoil::Builder::new();
        // The driver decides when the run ends.
        builder.rng_seed(seed).tick_duration(TICK).simulation_duration(Duration::from_hours(24));
        let mut sim = builder.build();
        for id in shared.nodes() {
            shared.disk(id).power_on();
            let shared = shared.clone();
            sim.host(host(id), move || node::run(shared.clone(), id));
        }
        if shared.profile.program.hosts() {
            let shared = shared.clone();
            sim.host("workload", move || workload::run(shared.clone(), WORKLOAD));
        }
        if shared.profile.program.serves() {
            for watcher in WATCHERS {
                let shared = shared.clone();
                sim.host(format!("watcher-{watcher}"), move || watcher::run(shared.clone(), watcher));
            }
        }
        let rng = shared.rng.fork();
        Self { sim, shared, rng, restarts: BTreeMap::new(), retired: BTreeMap::new(), crashes: 0 }
    }

    /// Advances all hosts by one tick, and restarts the nodes that are due.
    fn step(&mut self) {
        if let Err(error) = self.sim.step() {
            let waiting_for = format!("the simulation itself failed: {error}");
            self.shared.invariants.violate(Violation::Stuck { waiting_for });
        }
        let now = self.sim.elapsed();
        self.shared.time.set(now);
        self.step_machines();
        for (_, state_store) in checks::state_stores(&self.shared) {
            self.shared.event_history.record(&state_store, &self.shared.invariants, &self.shared.profile);
        }
        for id in self.shared.nodes() {
            if self.restarts.contains_key(&id) {
                continue;
            }
            let failed = self.shared.status(id, |status| matches!(status, Status::Failed));
            if !self.shared.disk(id).is_on() {
                self.crash(id, Keep::Some(self.rng.number()));
            } else if failed && self.shared.profile.program.hosts() {
                self.kill_daemon(id);
            } else if failed {
                self.crash(id, Keep::Some(self.rng.number()));
            }
        }
        let due: Vec<NodeId> =
            self.restarts.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id).collect();
        for id in due {
            self.start(id);
        }
        self.retire();
    }

    /// Powers off removed machines after a delay.
    fn retire(&mut self) {
        if self.shared.profile.spare == 0 {
            return;
        }
        for id in self.shared.event_history.removed() {
            let now = self.sim.elapsed();
            if *self.retired.entry(id).or_insert(now + RETIRED_AFTER) <= now
                && self.restarts.insert(id, Duration::MAX) != Some(Duration::MAX)
            {
                self.event(&format!("node {id} is powered off permanently"));
                self.down(id, Keep::All);
                self.restarts.insert(id, Duration::MAX);
                self.shared.machine(id).iter().for_each(SimMachine::reboot);
            }
        }
    }

    /// Runs the jobs that are due on each machine.
    fn step_machines(&self) {
        for (&id, machine) in self.shared.sim_machines.iter() {
            for run in machine.step() {
                let (vm, epoch, generation) = (&run.vm, run.epoch, run.generation);
                self.event(&format!("node {id} starts {vm}, epoch {epoch}, generation {generation}"));
                self.shared.executions.begun(id, &run, &self.shared);
            }
        }
        self.shared.records.write(&self.shared);
    }

    /// Steps until the condition holds. Records a violation if the time limit is reached first.
    fn until(&mut self, waiting_for: &str, holds: impl Fn(&Shared) -> bool) -> bool {
        let wait_limit = if self.shared.profile.program.hosts() { LIMIT_WITH_HOSTS } else { LIMIT };
        let limit = self.sim.elapsed() + wait_limit;
        while self.sim.elapsed() < limit {
            self.step();
            if holds(&self.shared) {
                return true;
            }
        }
        let waiting_for = format!("{waiting_for}{}", hosts::trouble(&self.shared));
        self.event(&format!("stuck: {waiting_for}"));
        self.shared.invariants.violate(Violation::Stuck { waiting_for });
        false
    }

    fn event(&self, what: &str) {
        self.shared.event(&format!("{:.3} {what}", self.sim.elapsed().as_secs_f64()));
    }

    /// The first node forms the cluster and adds the others.
    fn form(&mut self) {
        let voters = (1..=self.shared.profile.voters).map(NodeId).collect();
        let first = NodeId(1);
        self.until("the first node leads", |shared| {
            shared.up().iter().any(|(id, node, _)| *id == first && node.raft_status().leads())
        });
        // When the leader tasks run, one of them adds the other nodes.
        if !self.shared.profile.program.hosts() {
            self.shared.order(first, Order::Members(voters));
        }
        let wanted: Vec<NodeId> = (1..=self.shared.profile.voters).map(NodeId).collect();
        self.until("the cluster is formed", |shared| {
            let up = shared.up();
            let formed = up.iter().filter(|(_, node, _)| node.raft_status().voters == wanted).count();
            formed as u64 == shared.profile.voters
        });
        self.until("the cluster state is initialized", |shared| {
            let servers = shared.founders().len();
            let replicas = checks::state_stores(shared);
            replicas
                .iter()
                .all(|(_, state_store)| state_store.read(|state| server::is_prepared(state, servers)))
        });
        if self.shared.profile.program.hosts() {
            self.shared.workload.begin();
            self.until("every VM runs", |shared| {
                shared.workload.has_deployed() && hosts::settled(shared).is_ok()
            });
        }
    }

    fn crash(&mut self, id: NodeId, keep: Keep) {
        self.event(&format!("node {id} crashes, its disk keeps {keep:?}"));
        self.down(id, keep);
        if let Some(machine) = self.shared.machine(id) {
            machine.reboot();
        }
    }

    /// Kills the daemon and leaves the machine running.
    fn kill_daemon(&mut self, id: NodeId) {
        self.event(&format!("the daemon of node {id} is killed"));
        let late = self.has_delayed_start(id);
        self.down(id, Keep::All);
        // The next daemon does not know about the pending start, and may end the placement before systemd runs it.
        if late && self.rng.chance(700) {
            let back = self.sim.elapsed() + self.rng.millis(20, QUICK_RESTART_MS);
            self.restarts.insert(id, back);
        }
    }

    /// Returns whether the node has a start job that is due after a new daemon could be running.
    fn has_delayed_start(&self, id: NodeId) -> bool {
        let back = self.sim.elapsed() + Duration::from_millis(QUICK_RESTART_MS);
        self.shared.machine(id).is_some_and(|machine| machine.starts_after(back))
    }

    fn down(&mut self, id: NodeId, keep: Keep) {
        self.crashes += 1;
        self.shared.disk(id).power_off(keep);
        self.shared.net.unplug(id);
        self.shared.set_status(id, Status::Down);
        self.sim.crash(host(id));
        // Hosts sometimes stay down long enough to be declared lost.
        let needs_loss = self.shared.profile.broken == Some(BrokenRule::ExtendsUncommitted);
        let long = self.shared.profile.program.hosts() && (needs_loss || self.rng.chance(350));
        let after = if long { self.rng.millis(2500, 9000) } else { self.rng.millis(20, 1500) };
        self.restarts.insert(id, self.sim.elapsed() + after);
    }

    fn start(&mut self, id: NodeId) {
        self.restarts.remove(&id);
        let disk = self.shared.disk(id);
        disk.power_on();
        self.shared.untroubled(id);
        match self.shared.profile.broken {
            Some(BrokenRule::AcknowledgesBeforeSync) => disk.trouble(Trouble::Lies),
            Some(BrokenRule::ForgetsItsVote) => log_corruption::forget_the_vote(&disk),
            Some(_) | None => {}
        }
        self.event(&format!("node {id} starts"));
        self.sim.bounce(host(id));
    }

    /// Runs the fault phase.
    fn chaos(&mut self) {
        if self.shared.profile.broken == Some(BrokenRule::AcknowledgesBeforeSync) {
            for id in self.shared.nodes() {
                self.shared.disk(id).trouble(Trouble::Lies);
            }
        }
        self.shared.enter(Phase::Chaos);
        let end = self.sim.elapsed() + self.shared.profile.chaos;
        let mut next = self.sim.elapsed();
        while self.sim.elapsed() < end {
            self.step();
            if self.sim.elapsed() >= next {
                let (least, most) = self.shared.profile.pause;
                next = self.sim.elapsed() + self.rng.millis(least, most);
                self.fault();
            }
        }
    }

    /// Heals all faults and checks that the cluster works.
    fn settle(&mut self) {
        self.heal_all();
        self.shared.enter(Phase::Healed);
        let acknowledged =
            |shared: &Shared| shared.history.acknowledged().len() as u64 + shared.workload.granted();
        let before = acknowledged(&self.shared);
        let written = self.until("a write is acknowledged", |shared| acknowledged(shared) > before);
        if written {
            if self.shared.profile.faults.iter().any(|(fault, _)| *fault == chaos::MEMBERS) {
                self.restore_membership();
            }
            if self.shared.profile.program.hosts() {
                self.until("the workload is done", |shared| shared.workload.is_done());
                self.until("every VM runs exactly once, on its assigned host", |shared| {
                    hosts::settled(shared).is_ok()
                });
            }
            self.shared.enter(Phase::Quiet);
            self.until("all nodes agree", checks::agree);
            self.until("the logs are written", checks::written);
            self.until("the watchers have caught up", checks::watchers_caught_up);
        }
        checks::at_the_end(&self.shared);
    }

    /// Makes all nodes members again.
    fn restore_membership(&mut self) {
        let wanted = self.shared.nodes();
        let deadline = self.sim.elapsed() + LIMIT;
        let mut next_request = self.sim.elapsed();
        while self.sim.elapsed() < deadline {
            self.step();
            if self.shared.up().iter().filter(|(_, node, _)| node.raft_status().voters == wanted).count()
                == wanted.len()
            {
                return;
            }
            if self.sim.elapsed() >= next_request {
                next_request += Duration::from_secs(1);
                for id in self.shared.nodes() {
                    self.shared.order(id, Order::Members(wanted.iter().copied().collect()));
                }
            }
        }
        let waiting_for = "all nodes are members".to_owned();
        self.shared.invariants.violate(Violation::Stuck { waiting_for });
    }
}
