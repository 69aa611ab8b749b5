//! Models the host agent of `blixard-host` and the service manager: heartbeats, grants, the lease watchdog, starts,
//! stops and reports.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use blixard_model::lease_watchdog::{self, Until};
use blixard_model::{DaemonId, Epoch, GenerationNumber, VmId};

use super::Flaw;
use super::cluster::{FaultLevel, MACHINES, Model, SECOND, node_id};
use super::event::{Event, Message, Order, Outcome, Step};
use super::machine::{Guest, Process, Watchdog};
use crate::fencing::assignment::{AssignmentSet, Intent};
use crate::fencing::grant::{Grant, GrantGate, Heartbeat, LeaseDeadline};
use crate::model::command::Command;
use crate::model::{HealthStatus, VmReport};
use crate::time::BootMillis;

const AGENT_EVERY: u64 = SECOND / 5;
const REPORT_AGAIN_AFTER: u64 = 2 * SECOND;

/// The lease under which a VM may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ready {
    /// The lease watchdog does not have the deadline yet.
    NotYet,
    /// This is the only host, and it was never fenced.
    Leaseless,
    /// Under this lease.
    Lease(u64),
}

#[derive(Debug)]
pub(super) struct Agent {
    pub(super) id: DaemonId,
    gate: GrantGate,
    /// Set once the lease watchdog has the deadline of the newest grant.
    ready: Ready,
    /// VMs with an order in flight, and whether that order is a start without a lease.
    busy: BTreeMap<VmId, bool>,
    started: BTreeMap<VmId, Epoch>,
    ended: BTreeMap<VmId, Epoch>,
    reported: BTreeMap<VmId, (Epoch, VmReport, u64)>,
    sequence: u64,
    pub(super) server: usize,
    unanswered: u32,
    /// Whether the daemon is about to stop, and requests an extended lease.
    pub(super) stopping: bool,
    voids_earlier: bool,
    pub(super) pushed: Option<Rc<AssignmentSet>>,
}

impl Agent {
    pub(super) fn new(id: DaemonId, server: usize) -> Self {
        Self {
            id,
            gate: GrantGate::default(),
            ready: Ready::NotYet,
            busy: BTreeMap::new(),
            started: BTreeMap::new(),
            ended: BTreeMap::new(),
            reported: BTreeMap::new(),
            sequence: 0,
            server,
            unanswered: 0,
            stopping: false,
            voids_earlier: false,
            pushed: None,
        }
    }

    /// Whether the current grant has no deadline.
    pub(super) fn is_endless(&self) -> bool {
        self.gate.term() == LeaseDeadline::Endless
    }
}

impl Model {
    pub(super) fn agent(&mut self, node: usize) -> &mut Agent {
        &mut self.machines[node].daemon.as_mut().unwrap().agent
    }

    /// Reads the clock, builds a heartbeat, and sends it after a delay.
    pub(super) fn write_heartbeat(&mut self, node: usize, every_ms: u64) {
        let now = self.clock(node);
        let bound = self.machines[node].bound;
        let agent = self.agent(node);
        let leased = matches!(agent.ready, Ready::Lease(_));
        let fenced = bound && leased && !agent.busy.values().any(|&unleased| unleased);
        let until = matches!(agent.gate.term(), LeaseDeadline::Until(_));
        let holds = agent.gate.holds();
        let heartbeat = Heartbeat {
            node: node_id(node),
            boot: String::new(),
            daemon: agent.id,
            n: agent.gate.next_heartbeat(now),
            running: Vec::new(),
            holds,
            fenced_by: if fenced && until { holds.map(|(_, revision)| revision) } else { None },
            stopping: agent.stopping,
            voids_earlier: agent.voids_earlier,
        };
        let delay = self.task();
        self.step(node, delay, Step::SendHeartbeat(heartbeat.into()));
        // Until the first grant, heartbeats are sent more often.
        let every_ms = if holds.is_some() { every_ms } else { every_ms.min(300) };
        self.step(node, every_ms * 1000, Step::HeartbeatTimer);
    }

    pub(super) fn send_heartbeat(&mut self, node: usize, heartbeat: Rc<Heartbeat>) {
        // The chosen machine may not be a server.
        let other =
            self.rng.pick(if self.fault_level == FaultLevel::Budget { MACHINES - 1 } else { MACHINES });
        let agent = self.agent(node);
        agent.unanswered += 1;
        if agent.unanswered > 1 {
            (agent.server, agent.unanswered) = (other, 1);
        }
        let server = agent.server;
        self.send(node, server, Message::Heartbeat(heartbeat));
    }

    pub(super) fn take_grant(&mut self, node: usize, from: usize, daemon: DaemonId, grant: &Grant) {
        let now = self.clock(node);
        let agent = self.agent(node);
        if agent.id != daemon {
            return;
        }
        (agent.server, agent.unanswered) = (from, 0);
        let before = agent.gate.term();
        let Ok(term) = agent.gate.take(grant.clone(), now) else { return };
        agent.pushed = None;
        if (before == LeaseDeadline::Endless) != (term == LeaseDeadline::Endless) {
            agent.ready = Ready::NotYet;
        }
        let delay = self.task();
        self.step(node, delay, Step::Feed { term, lease_ms: grant.lease_ms.unwrap_or_default() });
    }

    /// Sends the deadline to the lease watchdog. Starts the watchdog if there is none, and binds existing VMs to it. A
    /// host that is the only one again has a watchdog without a deadline, or none.
    pub(super) fn feed(&mut self, node: usize, term: LeaseDeadline, lease_ms: u64) {
        let now = self.clock(node);
        let era = self.fresh();
        if (self.agent(node).gate.term() == LeaseDeadline::Endless) != (term == LeaseDeadline::Endless) {
            return;
        }
        let relative = self.flaw == Some(Flaw::RelativeFeed);
        let machine = &mut self.machines[node];
        let LeaseDeadline::Until(until) = term else {
            machine.bound = machine.watchdog.is_some();
            if let Some(watchdog) = &mut machine.watchdog {
                watchdog.deadline = None;
            }
            let ready = machine.watchdog.map_or(Ready::Leaseless, |watchdog| Ready::Lease(watchdog.era));
            self.agent(node).ready = ready;
            return;
        };
        let until = if relative { BootMillis(now.0 + lease_ms) } else { until };
        if until <= now {
            return;
        }
        let serial = machine.daemon.as_ref().map(|daemon| daemon.serial);
        let daemon = if Self::can_shorten(node) { serial } else { None };
        let watchdog = machine.watchdog.get_or_insert(Watchdog { era, deadline: Some(until), daemon });
        let held = watchdog.deadline.map_or(Until::Endless, |deadline| Until::At(deadline.0));
        let order = lease_watchdog::Order { until: held, daemon: watchdog.daemon }
            .and_then(lease_watchdog::Order { until: Until::At(until.0), daemon });
        let Until::At(until) = order.until else { return };
        let until = BootMillis(until);
        let era = watchdog.era;
        (watchdog.deadline, watchdog.daemon) = (Some(until), order.daemon);
        machine.bound = true;
        let when = machine.clock.when(until);
        let boot = machine.boot;
        self.agent(node).ready = Ready::Lease(era);
        self.agent(node).voids_earlier = daemon.is_some() || self.flaw == Some(Flaw::UnconfirmedShortening);
        self.at(when, Event::Lapse { node, boot, era });
    }

    pub(super) fn lapse(&mut self, node: usize, era: u64) {
        let now = self.clock(node);
        let machine = &self.machines[node];
        let Some(watchdog) = machine.watchdog.filter(|watchdog| watchdog.era == era) else { return };
        if watchdog.holds(now) {
            let Some(deadline) = watchdog.deadline else { return };
            let when = machine.clock.when(deadline).max(self.now + 1);
            let boot = machine.boot;
            return self.at(when, Event::Lapse { node, boot, era });
        }
        self.note("lapse");
        self.log_trace(|| format!("the lease of {} expires", node + 1));
        self.end_watchdog(node);
    }

    /// The lease watchdog has exited, for any reason. All fenced VMs are killed within G.
    pub(super) fn end_watchdog(&mut self, node: usize) {
        if self.machines[node].watchdog.take().is_none() {
            return;
        }
        for vm in self.stopping.clone() {
            let machine = &self.machines[node];
            let is_unfenced = |run: &Process| machine.unfenced.contains(&(vm.clone(), run.epoch));
            if machine.processes.get(&vm).is_some_and(is_unfenced) {
                continue;
            }
            let latency =
                if self.rng.one_in(2) { self.grace_ms * 1000 } else { self.rng.below(self.grace_ms * 1000) };
            self.kill(node, &vm, self.now + latency);
        }
    }

    fn kill(&mut self, node: usize, vm: &VmId, when: u64) {
        let machine = &mut self.machines[node];
        let boot = machine.boot;
        let Some(process) = machine.processes.get_mut(vm) else { return };
        let when = process.dies_at.map_or(when, |at| at.min(when));
        process.dies_at = Some(when);
        let serial = process.serial;
        self.at(when, Event::Death { node, boot, vm: vm.clone(), serial });
    }

    /// Compares the assignments with the running processes, and takes the next step for each VM.
    pub(super) fn agent_timer(&mut self, node: usize) {
        self.step(node, AGENT_EVERY, Step::AgentTimer);
        let agent = self.agent(node);
        let pushed = agent.pushed.clone();
        let Some(held) = pushed.as_deref().or(agent.gate.assignments()).cloned() else { return };
        if self.exceptions == super::outage::Exceptions::Moves {
            self.work_on_moves(node, &held);
        }
        let names: BTreeSet<VmId> =
            held.assignments.keys().chain(self.machines[node].processes.keys()).cloned().collect();
        for vm in names {
            if !self.agent(node).busy.contains_key(&vm) {
                self.plan(node, &held, vm);
            }
        }
    }

    fn plan(&mut self, node: usize, held: &AssignmentSet, vm: VmId) {
        let blind = self.flaw == Some(Flaw::StoppedFromUnitState);
        let process = self.machines[node].processes.get(&vm).filter(|run| !blind || run.dies_at.is_none());
        let epoch = process.map(|process| process.epoch);
        let is_reserved = process.is_some_and(|process| process.guest == Guest::Reserved);
        let now = self.clock(node);
        let daemon = self.machines[node].daemon.as_ref().unwrap().serial;
        let over = self.machines[node].over.get(&vm).copied();
        let agent = self.agent(node);
        let ended = agent.ended.get(&vm).copied();
        let Some(assignment) = held.assignments.get(&vm) else {
            if let Some(epoch) = epoch {
                self.order(node, false, Order::Stop { vm, epoch, daemon });
            }
            return;
        };
        let wanted = assignment.epoch;
        match (&assignment.intent, epoch) {
            (Intent::Receive(_), Some(epoch)) if epoch == wanted => {
                self.report(node, vm, wanted, VmReport::Starting { generation: GenerationNumber(1) });
            }
            (Intent::Run(_), Some(epoch)) if epoch == wanted && is_reserved => {
                if agent.gate.may_start(now) {
                    self.order(node, false, Order::Activate { vm, epoch, daemon });
                }
            }
            (Intent::Run(_), Some(epoch)) if epoch == wanted && ended != Some(wanted) => {
                let generation = GenerationNumber(1);
                let health = HealthStatus::Healthy;
                self.report(node, vm, wanted, VmReport::Running { generation, health });
            }
            (_, Some(epoch)) => self.order(node, false, Order::Stop { vm, epoch, daemon }),
            (_, None) if ended == Some(wanted) => self.report(node, vm, wanted, VmReport::Stopped),
            (Intent::Stop | Intent::Kill, None) => self.end_epoch(node, &vm, wanted),
            // The VM was fenced or has exited, which ends the epoch.
            (Intent::Run(_) | Intent::Receive(_), None) if agent.started.get(&vm) == Some(&wanted) => {
                self.end_epoch(node, &vm, wanted);
            }
            // A previous daemon ended this epoch.
            (Intent::Run(_) | Intent::Receive(_), None) if over.is_some_and(|over| wanted <= over) => {
                self.end_epoch(node, &vm, wanted);
            }
            (Intent::Run(run) | Intent::Receive(run), None) => {
                let granted = agent.gate.may_start(now) || agent.pushed.is_some();
                let era = match agent.ready {
                    Ready::Lease(era) => Some(era),
                    Ready::Leaseless => None,
                    Ready::NotYet => return,
                };
                if granted {
                    if self.runs_unfenced(vm.name().as_str(), &run.spec) {
                        self.machines[node].unfenced.insert((vm.clone(), wanted));
                    }
                    let is_reserved = matches!(assignment.intent, Intent::Receive(_));
                    let start = Order::Start { vm, epoch: wanted, era, daemon, is_reserved };
                    self.order(node, era.is_none(), start);
                }
            }
            // In the model, all nodes have the same version.
            (Intent::Unreadable(_), None) => {}
        }
    }

    /// Writes the epoch tombstone. A process that has already started is seen by the next poll, before anything is
    /// reported.
    fn end_epoch(&mut self, node: usize, vm: &VmId, epoch: Epoch) {
        if self.flaw != Some(Flaw::EpochsStayOpen) {
            let over = self.machines[node].over.entry(vm.clone()).or_insert(epoch);
            *over = epoch.max(*over);
        }
        self.agent(node).ended.insert(vm.clone(), epoch);
    }

    fn order(&mut self, node: usize, unleased: bool, order: Order) {
        let (Order::Start { vm, .. } | Order::Activate { vm, .. } | Order::Stop { vm, .. }) = &order;
        self.agent(node).busy.insert(vm.clone(), unleased);
        let delay = self.task();
        self.step(node, delay, Step::Order(order));
    }

    pub(super) fn report(&mut self, node: usize, vm: VmId, epoch: Epoch, report: VmReport) {
        let now = self.now;
        let agent = self.agent(node);
        let known = agent.reported.get(&vm).is_some_and(|(at, reported, when)| {
            (*at, reported) == (epoch, &report) && now < when + REPORT_AGAIN_AFTER
        });
        if known {
            return;
        }
        agent.sequence += 1;
        agent.reported.insert(vm.clone(), (epoch, report.clone(), now));
        let daemon = agent.id;
        let sequence = agent.sequence;
        let server = agent.server;
        let command = Command::Report { node: node_id(node), daemon, sequence, vm, epoch, report };
        let envelope = self.envelope(command);
        self.send(node, server, Message::Propose(envelope.into()));
    }

    /// The service manager executes an order.
    pub(super) fn carry_out(&mut self, node: usize, order: Order) {
        match order {
            Order::Activate { vm, epoch, daemon } => {
                if self.machines[node].processes.get(&vm).is_some_and(|run| run.guest == Guest::Reserved) {
                    self.note("activated");
                    self.resume(node, &vm, epoch);
                }
                self.tell(node, daemon, Step::Done { vm, order: Outcome::Started(epoch) });
            }
            Order::Start { vm, epoch, era, daemon, is_reserved } => {
                let guest = if is_reserved { Guest::Reserved } else { Guest::Executes };
                let machine = &self.machines[node];
                let closed = machine.is_over(&vm, epoch) || machine.processes.contains_key(&vm);
                let started = self.may_execute(node, era) && !closed;
                if started {
                    let serial = self.fresh();
                    self.log_trace(|| format!("{vm} starts on {} at {epoch}", node + 1));
                    let process = Process { epoch, serial, dies_at: None, guest };
                    self.machines[node].processes.insert(vm.clone(), process);
                    self.note("start");
                    self.check(&vm);
                }
                let order = if started { Outcome::Started(epoch) } else { Outcome::NotStarted };
                self.tell(node, daemon, Step::Done { vm, order });
            }
            Order::Stop { ref vm, epoch, daemon } => {
                let process = self.machines[node].processes.get(vm).copied();
                let blind = self.flaw == Some(Flaw::StoppedFromUnitState);
                if process.is_none() || (blind && process.is_some_and(|process| process.dies_at.is_some())) {
                    let done = Step::Done { vm: vm.clone(), order: Outcome::Gone(epoch) };
                    return self.tell(node, daemon, done);
                }
                if process.is_some_and(|process| process.dies_at.is_none()) {
                    let latency = self.rng.spread(4 * SECOND);
                    self.kill(node, vm, self.now + latency);
                }
                let boot = self.machines[node].boot;
                self.at(self.now + 20_000, Event::Systemd { node, boot, order });
            }
        }
    }

    /// Whether a start that was ordered under this lease may still execute.
    fn may_execute(&self, node: usize, era: Option<u64>) -> bool {
        let machine = &self.machines[node];
        let Some(era) = era else { return !machine.bound };
        let across = self.flaw == Some(Flaw::StartAcrossLeases);
        let same = |watchdog: &Watchdog| watchdog.era == era || across;
        machine.watchdog.is_some_and(|watchdog| same(&watchdog) && watchdog.holds(self.clock(node)))
    }

    fn tell(&mut self, node: usize, daemon: u64, step: Step) {
        let delay = self.task();
        self.at(self.now + delay, Event::Daemon { node, daemon, step });
    }

    pub(super) fn done(&mut self, node: usize, vm: VmId, outcome: &Outcome) {
        let agent = self.agent(node);
        agent.busy.remove(&vm);
        let granted = agent.gate.assignments().and_then(|held| Some(held.assignments.get(&vm)?.epoch));
        match *outcome {
            Outcome::Started(epoch) => drop(agent.started.insert(vm, epoch)),
            // An epoch that is not assigned needs no report.
            Outcome::Gone(epoch) if granted != Some(epoch) => drop(agent.ended.insert(vm, epoch)),
            Outcome::Gone(epoch) => self.end_epoch(node, &vm, epoch),
            Outcome::NotStarted => {}
        }
    }
}
