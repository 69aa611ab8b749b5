//! The simulated cluster: machines, a network and an event queue, in true time (microseconds).

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{DaemonId, Definition, LogPosition, NodeId, RequestId, VmId};

use super::Flaw;
use super::agent::Agent;
use super::event::{Event, Message, Step};
use super::machine::{Daemon, Machine, MachineClock};
use super::outage::{Exceptions, PINNED};
use super::raft::{Base, Disk, Raft};
use super::rng::Rng;
use crate::fixture::{Cluster, keep_spec, register, session, spec, vm};
use crate::model::command::{Command, Envelope};
use crate::model::{ClusterState, NodeFacts, Role};
use crate::time::{BootMillis, UnixMillis};

pub(super) const SECOND: u64 = 1_000_000;

/// Number of machines. All are hosts, and all but the last start as servers.
pub(super) const MACHINES: usize = 4;

/// The fenced VMs. At most one machine may execute each.
pub(super) const VMS: [&str; 2] = ["web", "db"];
/// A VM that keeps running in a partition.
pub(super) const KEPT: &str = "kept";

/// Which faults a run injects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultLevel {
    /// All faults.
    Chaos,
    /// Only delays that the lease timings tolerate.
    Budget,
    /// None.
    Calm,
}

#[derive(Debug)]
pub(super) struct Model {
    pub(super) rng: Rng,
    pub(super) now: u64,
    queue: BTreeMap<(u64, u64), Event>,
    count: u64,
    pub(super) machines: Vec<Machine>,
    pub(super) flaw: Option<Flaw>,
    pub(super) fault_level: FaultLevel,
    pub(super) exceptions: Exceptions,
    pub(super) blocked: BTreeSet<(usize, usize)>,
    pub(super) lineage: u64,
    pub(super) backup: ClusterState,
    /// The kernel's actual G: the smallest that any profile of the run allows.
    pub(super) grace_ms: u64,
    /// Bit set of the fault kinds in this run. Each run enables only some, so that it also has calm periods.
    pub(super) faults: u64,
    /// One in this many tasks, or messages, is slow.
    slow_task: u64,
    slow_net: u64,
    /// One in this many appends tells the follower the commit index.
    pub(super) commit_notice: u64,
    /// Whether a new leader's entries may be delayed while its quorum rounds are not. Entries use a separate stream.
    pub(super) late_entries: bool,
    /// The violation that the oracle found.
    pub(super) violation: Option<String>,
    pub(super) stopping: Vec<VmId>,
    pub(super) seen: BTreeMap<&'static str, u64>,
    pub(super) trace: bool,
}

impl Model {
    /// Starts with one host, whose VMs have no deadline. The other hosts join later.
    pub(super) fn new(seed: u64, flaw: Option<Flaw>, fault_level: FaultLevel) -> Self {
        Self::with(Exceptions::of(seed, flaw), seed, flaw, fault_level)
    }

    pub(super) fn with(
        exceptions: Exceptions,
        seed: u64,
        flaw: Option<Flaw>,
        fault_level: FaultLevel,
    ) -> Self {
        let mut cluster = Cluster::with_hosts(&[(1, 10_000)]);
        exceptions.prepare(&mut cluster, flaw);
        let fenced = Definition { live_migration: exceptions == Exceptions::Moves, ..spec(100) };
        for name in VMS {
            cluster.deploy(name, "a", fenced.clone());
        }
        cluster.deploy(KEPT, "a", keep_spec(100));
        let state = cluster.state;
        let base = Base { lineage: 0, state: state.clone(), voters: (0..MACHINES - 1).collect() };
        let mut model = Self {
            rng: Rng::new(seed),
            now: 0,
            queue: BTreeMap::new(),
            count: 0,
            machines: Vec::new(),
            flaw,
            fault_level,
            exceptions,
            blocked: BTreeSet::new(),
            lineage: 0,
            backup: state,
            grace_ms: 500,
            faults: 0,
            slow_task: 80,
            slow_net: 30,
            commit_notice: 4,
            late_entries: false,
            violation: None,
            stopping: VMS.iter().map(|name| vm(name)).collect(),
            seen: BTreeMap::new(),
            trace: false,
        };
        for _ in 0..MACHINES {
            let shows = model.rng.below(1_000_000);
            let rate = model.rate();
            model.machines.push(Machine {
                up: true,
                boot: 0,
                clock: MachineClock::new(0, shows, rate),
                suspended_until: 0,
                disk: Disk::new(base.clone(), 0),
                daemon: None,
                watchdog: None,
                bound: false,
                over: BTreeMap::new(),
                processes: BTreeMap::new(),
                unfenced: BTreeSet::new(),
            });
        }
        for node in 0..MACHINES {
            model.start_daemon(node);
        }
        for node in 1..MACHINES {
            let at = model.rng.range(2, 12) * SECOND;
            let joins = register(node as u64 + 1, &[Role::Host]);
            for again in 0..10 {
                model.propose_at(at + again * 3 * SECOND, 0, joins.clone());
            }
        }
        model.faults = model.rng.next();
        model.slow_task = [12, 80, 400][model.rng.pick(3)];
        model.slow_net = [10, 40, 200][model.rng.pick(3)];
        model.may_be_late(seed);
        if exceptions == Exceptions::All {
            model.faults &= !super::fault::NEED_DEADLINES;
            model.stopping.push(vm(PINNED));
        }
        if fault_level == FaultLevel::Chaos {
            model.at(20 * SECOND, Event::Fault);
        }
        model
    }

    /// In some runs, servers learn late about appended and committed entries. Those runs mostly inject partitions and
    /// daemon crashes. A separate generator decides this, so that it does not change the other runs.
    fn may_be_late(&mut self, seed: u64) {
        let mut rng = Rng::new(!seed);
        if rng.one_in(4) {
            (self.commit_notice, self.late_entries) = ([100, 400][rng.pick(2)], true);
            self.faults &= super::fault::PAUSES;
            self.faults |= super::fault::CUTS_ENDS_AND_ORDERS;
        }
    }

    /// A clock rate within 1 %. Half of all rates are at one of the extremes.
    pub(super) fn rate(&mut self) -> u64 {
        match self.rng.below(4) {
            0 => 990_000,
            1 => 1_010_000,
            _ => self.rng.range(990_000, 1_010_000),
        }
    }

    pub(super) fn at(&mut self, when: u64, event: Event) {
        self.count += 1;
        self.queue.insert((when.max(self.now), self.count), event);
    }

    pub(super) fn note(&mut self, what: &'static str) {
        *self.seen.entry(what).or_default() += 1;
        if self.trace {
            eprintln!("{} {what}", shown(self.now));
        }
    }

    pub(super) fn log_trace(&self, what: impl FnOnce() -> String) {
        if self.trace {
            eprintln!("{} {}", shown(self.now), what());
        }
    }

    /// A random scheduling delay for a task.
    pub(super) fn task(&mut self) -> u64 {
        match self.fault_level {
            FaultLevel::Chaos if self.rng.one_in(self.slow_task) => self.rng.spread(60 * SECOND),
            FaultLevel::Chaos => self.rng.range(10, 2000),
            FaultLevel::Budget if self.rng.one_in(50) => self.rng.spread(100_000),
            FaultLevel::Budget | FaultLevel::Calm => self.rng.range(10, 500),
        }
    }

    pub(super) fn send(&mut self, from: usize, to: usize, message: Message) {
        let storm = self.fault_level == FaultLevel::Chaos;
        if self.blocked.contains(&(from, to)) || (storm && from != to && self.rng.one_in(60)) {
            return;
        }
        let copies = if storm && self.rng.one_in(40) { 2 } else { 1 };
        for message in std::iter::repeat_n(message, copies) {
            let delay = match self.fault_level {
                FaultLevel::Chaos if self.rng.one_in(self.slow_net) => self.rng.spread(30 * SECOND),
                FaultLevel::Chaos => self.rng.range(100, 5000),
                FaultLevel::Budget => self.rng.range(100, 25_000),
                FaultLevel::Calm => self.rng.range(100, 2000),
            };
            self.at(self.now + delay, Event::Deliver { to, message });
        }
    }

    pub(super) fn step(&mut self, node: usize, delay: u64, step: Step) {
        let Some(daemon) = &self.machines[node].daemon else { return };
        let daemon = daemon.serial;
        self.at(self.now + delay, Event::Daemon { node, daemon, step });
    }

    pub(super) fn fresh(&mut self) -> u64 {
        self.count += 1;
        self.count
    }

    pub(super) fn envelope(&mut self, command: Command) -> Envelope {
        let request = RequestId((u128::from(self.fresh()) << 8 | 7).to_be_bytes());
        Envelope { request, at: self.wall(), by: None, command }
    }

    pub(super) fn wall(&self) -> UnixMillis {
        UnixMillis(self.now / 1000)
    }

    /// Schedules an operator's command for server `to` at time `when`.
    pub(super) fn propose_at(&mut self, when: u64, to: usize, command: Command) {
        let envelope = self.envelope(command);
        self.at(when, Event::Deliver { to, message: Message::Propose(envelope.into()) });
    }

    pub(super) fn clock(&self, node: usize) -> BootMillis {
        self.machines[node].clock.at(self.now)
    }

    pub(super) fn start_daemon(&mut self, node: usize) {
        let serial = self.fresh();
        let id = DaemonId((u128::from(serial) << 64 | node as u128).to_be_bytes());
        let machine = &mut self.machines[node];
        machine.daemon = Some(Daemon {
            serial,
            paused_until: 0,
            raft: Raft::new(&machine.disk),
            leading: None,
            entries_wait_until: 0,
            agent: Agent::new(id, node),
        });
        for step in [Step::RaftTick, Step::LeaderTick, Step::HeartbeatTimer, Step::AgentTimer] {
            let delay = self.rng.range(1000, 100_000);
            self.step(node, delay, step);
        }
        self.arm_election(node);
    }

    /// Runs until `end`, or until a VM runs twice.
    pub(super) fn run_until(&mut self, end: u64) {
        while let Some((&key, _)) = self.queue.first_key_value()
            && key.0 <= end
            && self.violation.is_none()
        {
            let Some(event) = self.queue.remove(&key) else { return };
            self.now = key.0;
            self.happen(event);
        }
        if self.violation.is_none() {
            self.now = end;
        }
    }

    fn happen(&mut self, event: Event) {
        match event {
            Event::Deliver { to, message } => {
                if let Some(until) = self.daemon_waits(to) {
                    return self.at(until, Event::Deliver { to, message });
                }
                if self.machines[to].daemon.is_some() {
                    self.deliver(to, message);
                }
            }
            Event::Daemon { node, daemon, step } => {
                if self.machines[node].daemon.as_ref().is_none_or(|running| running.serial != daemon) {
                    return;
                }
                if let Some(until) = self.daemon_waits(node) {
                    return self.at(until, Event::Daemon { node, daemon, step });
                }
                self.daemon_step(node, step);
            }
            Event::Systemd { node, boot, .. }
            | Event::Lapse { node, boot, .. }
            | Event::Death { node, boot, .. }
                if !self.machines[node].up || self.machines[node].boot != boot => {}
            Event::Systemd { node, .. } | Event::Lapse { node, .. } | Event::Death { node, .. }
                if self.machines[node].suspended_until > self.now =>
            {
                self.at(self.machines[node].suspended_until, event);
            }
            Event::Systemd { node, order, .. } => self.carry_out(node, order),
            Event::Lapse { node, era, .. } => self.lapse(node, era),
            Event::Death { node, vm, serial, .. } => {
                let gone = self.machines[node].processes.get(&vm).is_some_and(|process| {
                    process.serial == serial && process.dies_at.is_some_and(|at| at <= self.now)
                });
                if gone {
                    self.machines[node].processes.remove(&vm);
                }
            }
            Event::Suspend { node } => self.suspend(node),
            Event::Resume => {
                for vm in self.stopping.clone() {
                    self.check(&vm);
                }
            }
            Event::PowerOff { node } => self.crash(node),
            Event::Boot { node } => self.boot(node),
            Event::StartDaemon { node, boot } => {
                let machine = &self.machines[node];
                if machine.up && machine.boot == boot && machine.daemon.is_none() {
                    self.start_daemon(node);
                }
            }
            Event::Reconnect { from, to } => {
                self.blocked.remove(&(from, to));
            }
            Event::Fault => self.fault(),
        }
    }

    fn daemon_waits(&mut self, node: usize) -> Option<u64> {
        let machine = &self.machines[node];
        let paused = machine.daemon.as_ref().map_or(0, |daemon| daemon.paused_until);
        let until = machine.suspended_until.max(paused);
        (until > self.now).then_some(until)
    }

    /// The oracle: at most one machine executes a fenced VM.
    pub(super) fn check(&mut self, vm: &VmId) {
        if !self.stopping.contains(vm) {
            return;
        }
        let running: Vec<String> = (0..MACHINES)
            .filter(|&node| self.machines[node].executes(vm, self.now))
            .map(|node| format!("{} at {:?}", node + 1, self.machines[node].processes[vm].epoch))
            .collect();
        if running.len() > 1 {
            let at = shown(self.now);
            self.violation = Some(format!("at {at} s {vm} executes on {}", running.join(" and on ")));
        }
    }

    /// Describes the first VM whose processes do not match its placement, if there is one.
    pub(super) fn unsettled(&self) -> Option<String> {
        let leader = self.machines.iter().filter(|machine| machine.up).find_map(|machine| {
            machine.daemon.as_ref().filter(|daemon| daemon.raft.established(&machine.disk))
        });
        let Some(leader) = leader else { return Some("there is no leader".to_owned()) };
        let state = &leader.raft.state;
        for (id, vm) in &state.vms {
            let runs: Vec<_> = (0..MACHINES)
                .filter_map(|node| Some((node, self.machines[node].processes.get(id)?.epoch)))
                .collect();
            let placed = match vm.run {
                crate::model::Run::Placed { node, epoch, .. } => Some((node_index(node), epoch)),
                crate::model::Run::Unplaced { .. } => None,
            };
            let executes = |(node, _): (usize, _)| self.machines[node].executes(id, self.now);
            let right = if vm.wanted() {
                placed.is_some_and(|at| runs == [at] && executes(at))
            } else {
                runs.is_empty()
            };
            if !right {
                return Some(format!("{id} is {:?}, and runs at {runs:?}", vm.run));
            }
        }
        None
    }

    /// The machine that executes a VM.
    pub(super) fn host_of(&self, name: &str) -> Option<usize> {
        (0..MACHINES).find(|&node| self.machines[node].executes(&vm(name), self.now))
    }
}

/// Formats an instant in seconds.
pub(super) fn shown(now: u64) -> String {
    format!("{:>6}.{:03}", now / SECOND, now % SECOND / 1000)
}

pub(super) fn node_id(node: usize) -> NodeId {
    NodeId(node as u64 + 1)
}

pub(super) fn node_index(node: NodeId) -> usize {
    usize::try_from(node.0).unwrap() - 1
}

pub(super) fn hello(node: usize, daemon: DaemonId, facts: NodeFacts) -> Command {
    let Command::OpenSession { facts, boot, .. } = session(1, 1, facts) else { unreachable!() };
    Command::OpenSession { node: node_id(node), daemon, boot, facts }
}

pub(super) fn next_position(state: &ClusterState) -> LogPosition {
    LogPosition { term: 0, index: state.applied.index + 1 }
}
