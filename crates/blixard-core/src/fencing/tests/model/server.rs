//! Models the servers: elections, quorum rounds, grants, the leader's duties, and applying the log.

use std::collections::BTreeMap;
use std::rc::Rc;

use blixard_model::{Incarnation, NodeId, Revision};

use super::Flaw;
use super::cluster::{FaultLevel, MACHINES, Model, SECOND, hello, node_id, node_index, shown};
use super::event::{Event, Message, Step};
use super::outage::{self, Exceptions};
use super::raft::{Output, Payload, Raft, RaftMessage};
use crate::fencing::assignment::{AssignmentSet, assignments_of};
use crate::fencing::grant::{Grant, GrantContent, Heartbeat, HostTimings};
use crate::fencing::{GrantDenied, LeaderLeases};
use crate::model::command::{Command, Envelope, FenceCommand};
use crate::model::{ClusterState, Fence, LeaderStamp};
use crate::scheduler::{self, PlacementDecision};
use crate::time::BootMillis;

const RAFT_EVERY: u64 = SECOND / 10;

/// The leader's volatile state.
#[derive(Debug)]
pub(super) struct Leading {
    pub(super) leases: LeaderLeases,
    waiting: Vec<(u64, Rc<Heartbeat>, BootMillis)>,
    /// The newest quorum round that has succeeded.
    confirmed: u64,
    granted: BTreeMap<NodeId, ((Incarnation, Revision), AssignmentSet)>,
}

impl Model {
    pub(super) fn raft(&mut self, node: usize) -> &mut Raft {
        &mut self.machines[node].daemon.as_mut().unwrap().raft
    }

    pub(super) fn arm_election(&mut self, node: usize) {
        let raft = self.raft(node);
        raft.armed += 1;
        let armed = raft.armed;
        let delay = self.rng.range(300_000, 600_000);
        self.step(node, delay, Step::ElectionTimeout { armed });
    }

    pub(super) fn daemon_step(&mut self, node: usize, step: Step) {
        match step {
            Step::RaftTick => {
                let machine = &self.machines[node];
                let raft = &machine.daemon.as_ref().unwrap().raft;
                // Quorum rounds are repeated too, because replies may have been lost.
                let mut sent = Vec::new();
                let disk = &machine.disk;
                if raft.leads() {
                    sent = raft.broadcast(node, disk);
                    sent.extend(raft.ask(node, disk));
                }
                self.send_raft(node, sent);
                self.step(node, RAFT_EVERY, Step::RaftTick);
            }
            Step::ElectionTimeout { armed } => {
                if self.raft(node).armed == armed {
                    let machine = &mut self.machines[node];
                    let raft = &mut machine.daemon.as_mut().unwrap().raft;
                    let output = raft.campaign(node, &mut machine.disk);
                    self.follow_up(node, output);
                    self.arm_election(node);
                }
            }
            Step::LeaderTick => self.leader_tick(node),
            Step::HeartbeatTimer => {
                let every_ms = self.raft(node).state.fencing.timings.heartbeat_ms;
                self.write_heartbeat(node, every_ms);
            }
            Step::AgentTimer => self.agent_timer(node),
            Step::Exit { down } => self.restart_daemon(node, down),
            Step::SendHeartbeat(heartbeat) => self.send_heartbeat(node, heartbeat),
            Step::Assemble { heartbeat, received, stamp } => {
                self.assemble(node, &heartbeat, received, stamp);
            }
            Step::SendGrant { node: to, daemon, grant } => {
                self.send(node, node_index(to), Message::Grant { from: node, daemon, grant });
            }
            Step::Propose(envelope) => self.propose(node, envelope),
            Step::Feed { term, lease_ms } => self.feed(node, term, lease_ms),
            Step::Order(order) => {
                let boot = self.machines[node].boot;
                let delay = self.task();
                self.at(self.now + delay, Event::Systemd { node, boot, order });
            }
            Step::Done { vm, order } => self.done(node, vm, &order),
        }
    }

    pub(super) fn deliver(&mut self, to: usize, message: Message) {
        match message {
            Message::Raft { lineage, from, message } => {
                let machine = &mut self.machines[to];
                // A server that does not know of its removal would start elections indefinitely.
                let removed = matches!(message, RaftMessage::Vote { .. })
                    && self.fault_level != FaultLevel::Chaos
                    && !machine.disk.voters().contains(&from);
                if machine.disk.base.lineage != lineage || removed {
                    return;
                }
                let raft = &mut machine.daemon.as_mut().unwrap().raft;
                let output = raft.receive(to, &mut machine.disk, from, message);
                self.follow_up(to, output);
            }
            Message::Heartbeat(heartbeat) => self.hear(to, heartbeat),
            Message::Grant { from, daemon, grant } => self.take_grant(to, from, daemon, &grant),
            Message::Propose(envelope) => self.propose(to, envelope),
            Message::Pushed(set) => self.agent(to).pushed = Some(set),
            Message::Replaced { daemon } => {
                if self.agent(to).id == daemon {
                    self.restart_daemon(to, SECOND);
                }
            }
        }
    }

    fn send_raft(&mut self, node: usize, sent: Vec<(usize, RaftMessage)>) {
        let lineage = self.machines[node].disk.base.lineage;
        for (to, mut message) in sent {
            // A follower may learn late what is committed, or what is appended.
            if let RaftMessage::Append { commit, .. } = &mut message
                && self.fault_level == FaultLevel::Chaos
            {
                if self.entries_wait(node) {
                    continue;
                }
                if !self.rng.one_in(self.commit_notice) {
                    *commit = 0;
                }
            }
            self.send(node, to, Message::Raft { lineage, from: node, message });
        }
    }

    fn entries_wait(&self, node: usize) -> bool {
        self.machines[node].daemon.as_ref().is_some_and(|daemon| daemon.entries_wait_until > self.now)
    }

    /// Handles the effects of a message or timeout: sends replies, applies entries, and starts or ends a leadership.
    fn follow_up(&mut self, node: usize, output: Output) {
        if output.elected && self.late_entries && self.rng.one_in(2) {
            let until = self.now + self.rng.range(SECOND, 20 * SECOND);
            self.machines[node].daemon.as_mut().unwrap().entries_wait_until = until;
        }
        self.send_raft(node, output.send);
        if output.heard_leader {
            self.arm_election(node);
        }
        if output.elected {
            self.note("elected");
            self.log_trace(|| format!("{} leads term {}", node + 1, self.machines[node].disk.term));
        }
        self.apply(node);
        let machine = &self.machines[node];
        let daemon = machine.daemon.as_ref().unwrap();
        let established = match self.flaw {
            Some(Flaw::GrantBeforeFirstEntry) => daemon.raft.leads(),
            _ => daemon.raft.established(&machine.disk),
        };
        let stamp = LeaderStamp { incarnation: daemon.raft.state.incarnation(), term: machine.disk.term };
        if !established {
            self.machines[node].daemon.as_mut().unwrap().leading = None;
            return;
        }
        let known = daemon.leading.as_ref().is_some_and(|leading| leading.leases.stamp() == stamp);
        if !known {
            let mut leases = LeaderLeases::begin(stamp, self.clock(node));
            if self.flaw == Some(Flaw::NoGraceAtElection) {
                leases.skip_grace(&self.raft(node).state);
            }
            let leading = Leading { leases, waiting: Vec::new(), confirmed: 0, granted: BTreeMap::new() };
            self.machines[node].daemon.as_mut().unwrap().leading = Some(leading);
        }
        self.confirm(node);
    }

    /// Applies the committed entries. An injected flaw may alter them.
    fn apply(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        let mut placed = false;
        let mut declared_unarmed = Vec::new();
        for (position, entry) in daemon.raft.unapplied(&machine.disk) {
            let state = &mut daemon.raft.state;
            let Payload::Command(envelope) = &entry.payload else {
                state.applied = position;
                continue;
            };
            let mut envelope = Envelope::clone(envelope);
            if let (Some(Flaw::LostInAnyTerm), Command::Fence(FenceCommand::NodeLost { stamp, .. })) =
                (self.flaw, &mut envelope.command)
            {
                *stamp = LeaderStamp { incarnation: state.incarnation(), term: position.term };
            }
            if let Command::Fence(FenceCommand::DeclareLost { node }) = envelope.command
                && state.nodes.get(&node).is_some_and(|host| host.fence == Fence::Open)
            {
                declared_unarmed.push(node_index(node));
            }
            let outcome = state.apply(&envelope, position);
            outage::inject(self.flaw, &envelope.command, state);
            if let Some(leading) = &mut daemon.leading
                && let Command::Fence(FenceCommand::NodeLost { node, .. }) = envelope.command
            {
                leading.leases.node_lost_resolved(node);
            }
            placed |= outcome.is_ok() && matches!(envelope.command, Command::Place { .. });
            if outcome.is_ok() && daemon.leading.is_some() {
                let what = match envelope.command {
                    Command::Fence(FenceCommand::NodeLost { .. }) => "lost",
                    Command::Fence(FenceCommand::NodeBack { .. }) => "back",
                    Command::Fence(FenceCommand::FenceArmed { .. }) => "armed",
                    Command::Fence(FenceCommand::CommitLeaseTimings { .. }) => "settled",
                    Command::Fence(FenceCommand::EndQuarantine { .. }) => "quarantine over",
                    Command::Fence(FenceCommand::ConfirmPause { .. }) => "pause confirmed",
                    Command::Fence(FenceCommand::EndExtension { .. }) => "extension over",
                    Command::Place { .. } => "placed",
                    _ => "applied",
                };
                *self.seen.entry(what).or_default() += 1;
                if self.trace {
                    eprintln!("{} {position} {:?}", shown(self.now), envelope.command);
                }
            }
        }
        for host in declared_unarmed {
            self.confirm_unarmed_host_is_off(host);
        }
        if placed && self.flaw == Some(Flaw::Pushed) && self.raft(node).leads() {
            for to in 0..MACHINES {
                let set = assignments_of(&self.raft(node).state, node_id(to));
                self.send(node, to, Message::Pushed(set.into()));
            }
        }
    }

    /// Records when a heartbeat was received, and then starts a quorum round.
    fn hear(&mut self, node: usize, heartbeat: Rc<Heartbeat>) {
        let received = self.clock(node);
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        let Some(leading) = &mut daemon.leading else {
            if let Some(leader) = daemon.raft.leader.filter(|&leader| leader != node) {
                self.send(node, leader, Message::Heartbeat(heartbeat));
            }
            return;
        };
        let stamp = leading.leases.stamp();
        let duty = leading.leases.heard(&daemon.raft.state, &heartbeat);
        let skips_duty = heartbeat.stopping && self.flaw == Some(Flaw::UncommittedExtension);
        if self.flaw == Some(Flaw::LeaderLease) {
            let delay = self.task();
            self.step(node, delay, Step::Assemble { heartbeat: Rc::clone(&heartbeat), received, stamp });
        } else {
            let round = daemon.raft.begin_round(node);
            leading.waiting.push((round, Rc::clone(&heartbeat), received));
            let sent = daemon.raft.ask(node, &machine.disk);
            self.send_raft(node, sent);
            self.confirm(node);
        }
        if !skips_duty && let Some(duty) = duty {
            self.propose_soon(node, Command::Fence(duty));
        }
    }

    /// Schedules a grant, after a random delay, for each heartbeat whose quorum round has finished.
    fn confirm(&mut self, node: usize) {
        let now = self.clock(node);
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        let confirmed = daemon.raft.confirmed(&machine.disk);
        let Some(leading) = &mut daemon.leading else { return };
        let stamp = leading.leases.stamp();
        if std::mem::replace(&mut leading.confirmed, confirmed) < confirmed {
            leading.leases.quorum_confirmed(now);
        }
        let ready: Vec<_> = leading.waiting.extract_if(.., |(round, ..)| *round <= confirmed).collect();
        for (_, heartbeat, received) in ready {
            let delay = self.task();
            self.step(node, delay, Step::Assemble { heartbeat, received, stamp });
        }
    }

    fn assemble(&mut self, node: usize, heartbeat: &Heartbeat, received: BootMillis, stamp: LeaderStamp) {
        let daemon = self.machines[node].daemon.as_mut().unwrap();
        let (Some(leading), state) = (&mut daemon.leading, &daemon.raft.state) else { return };
        let to = heartbeat.node;
        let lease_ms = match leading.leases.grant(state, heartbeat, received, stamp) {
            Ok(Some(_)) if heartbeat.stopping && self.flaw == Some(Flaw::UncommittedExtension) => {
                Some(state.restart_lease_ms(to))
            }
            Ok(lease_ms) => lease_ms,
            Err(GrantDenied::StaleSession { .. }) => {
                let daemon = heartbeat.daemon;
                if state.nodes.get(&to).is_some_and(|host| host.replaced.contains(&daemon)) {
                    return self.send(node, node_index(to), Message::Replaced { daemon });
                }
                let hello = hello(node_index(to), daemon, self.exceptions.facts());
                return self.propose_soon(node, hello);
            }
            Err(_) => return,
        };
        let set = assignments_of(state, to);
        let incarnation = state.incarnation();
        let revision = state.applied.revision();
        let held =
            leading.granted.get(&to).filter(|(stamp, last)| heartbeat.holds == Some(*stamp) && *last == set);
        let content = if held.is_some() { GrantContent::Unchanged } else { GrantContent::Whole(set.clone()) };
        leading.granted.insert(to, ((incarnation, revision), set));
        let term = stamp.term;
        let pace = HostTimings::of(&state.fencing.timings);
        let grant = Grant { n: heartbeat.n, term, incarnation, revision, lease_ms, pace, content };
        let daemon = heartbeat.daemon;
        let delay = self.task();
        self.step(node, delay, Step::SendGrant { node: to, daemon, grant: grant.into() });
    }

    /// Starts a quorum round if no heartbeat has caused one recently. A run with a flaw and no exceptions always assumes
    /// a quorum, like a leader of the first release. That declares more hosts lost, which exposes the flaw sooner.
    fn check_quorum(&mut self, node: usize, now: BootMillis) {
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        let Some(leading) = &mut daemon.leading else { return };
        if self.flaw.is_some() && self.exceptions == Exceptions::None {
            leading.leases.quorum_confirmed(now);
        } else if leading.leases.needs_quorum_round(&daemon.raft.state, now) {
            daemon.raft.begin_round(node);
            let sent = daemon.raft.ask(node, &machine.disk);
            self.send_raft(node, sent);
            self.confirm(node);
        }
    }

    fn leader_tick(&mut self, node: usize) {
        let now = self.clock(node);
        let wall = self.wall();
        self.check_quorum(node, now);
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        let tick_ms = daemon.raft.state.fencing.timings.tick_ms;
        let mut commands = Vec::new();
        if let Some(leading) = &mut daemon.leading {
            let state = &daemon.raft.state;
            for duty in leading.leases.tick(state, now) {
                if let (Some(Flaw::GrantWhileDeclaringLost), FenceCommand::NodeLost { node, .. }) =
                    (self.flaw, &duty)
                {
                    leading.leases.node_lost_resolved(*node);
                }
                commands.push(Command::Fence(duty));
            }
            if daemon.raft.may_change_voters(&machine.disk) {
                commands.extend(placements(state, wall));
            }
        }
        for command in commands {
            if matches!(command, Command::Fence(FenceCommand::NodeLost { .. })) {
                self.note("timed out");
            }
            self.propose_soon(node, command);
        }
        self.step(node, tick_ms * 1000, Step::LeaderTick);
    }

    /// Proposes after a random delay, because anything can happen between a decision and its proposal.
    pub(super) fn propose_soon(&mut self, node: usize, command: Command) {
        let envelope = self.envelope(command);
        let delay = self.task();
        self.step(node, delay, Step::Propose(envelope.into()));
    }

    /// Appends on the leader, and forwards to the leader elsewhere.
    fn propose(&mut self, node: usize, envelope: Rc<Envelope>) {
        let machine = &mut self.machines[node];
        let daemon = machine.daemon.as_mut().unwrap();
        if !daemon.raft.leads() {
            if let Some(leader) = daemon.raft.leader.filter(|&leader| leader != node) {
                self.send(node, leader, Message::Propose(envelope));
            }
            return;
        }
        daemon.raft.append(node, &mut machine.disk, Payload::Command(envelope));
        let sent = daemon.raft.broadcast(node, &machine.disk);
        self.follow_up(node, Output { send: sent, ..Output::default() });
    }
}

/// Hides `last_host` from the scheduler. Its preference for the last host is irrelevant to the lease rules, and it
/// would mask the violation that these runs look for: one VM on two hosts.
fn placements(state: &ClusterState, wall: crate::time::UnixMillis) -> Vec<Command> {
    let mut state = state.clone();
    state.vms.values_mut().for_each(|vm| vm.last_host = None);
    let plan = scheduler::plan(&state, wall);
    let place = |PlacementDecision { vm, node, epoch }| Command::Place { vm, node, epoch };
    plan.placements.into_iter().map(place).collect()
}
