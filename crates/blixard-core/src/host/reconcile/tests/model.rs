//! A model of hosts that follow the plan and servers that apply their reports, with delayed, lost and duplicated
//! messages. The hosts behave like `blixard-host`, and the servers use the real state machine.
//!
//! Safety: a VM has a process only on the host where it is placed. Liveness after healing: every VM that should run
//! runs its target generation at its epoch, and nothing else runs.

mod host;

use blixard_model::{DaemonId, NodeId, RequestId};
use proptest::prelude::*;

use self::host::Host;
use super::super::*;
use crate::fencing::assignment::assignments_of;
use crate::fixture::{Cluster, daemon, definition, delete, deploy, desired, facts, place, session, spec, vm};
use crate::model::command::Command;
use crate::model::{Desired, HealthStatus, Phase, Run};
use crate::ports::units::UnitState;
use crate::scheduler;
use crate::time::UnixMillis;

const VMS: [&str; 2] = ["web", "db"];

#[derive(Debug, Clone)]
enum Event {
    Deploy { vm: usize, runner: usize },
    Desire { vm: usize, desired: Desired },
    Delete { vm: usize },
    Place { vm: usize, host: usize },
    SendGrant { host: usize },
    TakeGrant { host: usize },
    Observe { host: usize },
    Plan { host: usize },
    Finish { host: usize, vm: usize, good: bool },
    Deliver { at: usize, answered: bool, again: bool },
    Lose { at: usize },
    HangUp { host: usize },
    RestartDaemon { host: usize, done: bool },
    UnitEnds { host: usize, vm: usize, how: usize },
    Tick { ms: u64 },
}

fn events() -> impl Strategy<Value = Event> {
    let vm = 0..VMS.len();
    let host = 0..2_usize;
    let wanted = prop_oneof![Just(Desired::Running), Just(Desired::Stopped)];
    let at = 0..6_usize;
    prop_oneof![
        2 => (vm.clone(), 0..3_usize).prop_map(|(vm, runner)| Event::Deploy { vm, runner }),
        3 => (vm.clone(), wanted).prop_map(|(vm, desired)| Event::Desire { vm, desired }),
        1 => vm.clone().prop_map(|vm| Event::Delete { vm }),
        5 => (vm.clone(), host.clone()).prop_map(|(vm, host)| Event::Place { vm, host }),
        5 => host.clone().prop_map(|host| Event::SendGrant { host }),
        5 => host.clone().prop_map(|host| Event::TakeGrant { host }),
        6 => host.clone().prop_map(|host| Event::Observe { host }),
        8 => host.clone().prop_map(|host| Event::Plan { host }),
        8 => (host.clone(), vm.clone(), prop::bool::weighted(0.8))
            .prop_map(|(host, vm, good)| Event::Finish { host, vm, good }),
        6 => (at.clone(), any::<bool>(), prop::bool::weighted(0.2))
            .prop_map(|(at, answered, again)| Event::Deliver { at, answered, again }),
        1 => at.prop_map(|at| Event::Lose { at }),
        1 => host.clone().prop_map(|host| Event::HangUp { host }),
        1 => (host.clone(), any::<bool>()).prop_map(|(host, done)| Event::RestartDaemon { host, done }),
        2 => (host, vm, 0..3_usize).prop_map(|(host, vm, how)| Event::UnitEnds { host, vm, how }),
        1 => (0..5000_u64).prop_map(|ms| Event::Tick { ms }),
    ]
}

/// A message in flight to the servers.
#[derive(Debug, Clone)]
struct Message {
    command: Command,
    request: RequestId,
}

struct Model {
    cluster: Cluster,
    hosts: [Host; 2],
    wire: Vec<Message>,
    sent: u64,
    /// Number of reports sent by all daemons. It only needs to increase for each daemon.
    reported: u64,
    now: u64,
}

impl Model {
    fn new() -> Self {
        let cluster = Cluster::with_hosts(&[(1, 10_000), (2, 10_000)]);
        Self { cluster, hosts: [Host::new(), Host::new()], wire: Vec::new(), sent: 0, reported: 0, now: 0 }
    }

    fn node(host: usize) -> u64 {
        host as u64 + 1
    }

    fn daemon(&self, host: usize) -> DaemonId {
        daemon(Self::node(host), self.hosts[host].starts)
    }

    fn send(&mut self, command: Command) {
        self.sent += 1;
        let request = RequestId((1 << 64 | u128::from(self.sent)).to_be_bytes());
        self.wire.push(Message { command, request });
    }

    fn step(&mut self, event: &Event) {
        match *event {
            Event::Deploy { vm, runner } => {
                let runner = ["a", "b", "c"][runner];
                drop(self.cluster.apply(deploy(vec![definition(VMS[vm], runner, spec(100))])));
            }
            Event::Desire { vm, desired: wanted } => drop(self.cluster.apply(desired(VMS[vm], wanted))),
            Event::Delete { vm } => drop(self.cluster.apply(delete(VMS[vm]))),
            Event::Place { vm: at, host } => {
                if let Some(record) = self.cluster.state.vms.get(&vm(VMS[at])) {
                    let epoch = record.last_epoch.next().0;
                    drop(self.cluster.apply(place(VMS[at], Self::node(host), epoch)));
                }
            }
            Event::SendGrant { host } => self.send_grant(host),
            Event::TakeGrant { host } => self.hosts[host].take_grant(),
            Event::Observe { host } => self.hosts[host].observe(self.now),
            Event::Plan { host } => self.plan(host),
            Event::Finish { host, vm: at, good } => self.hosts[host].finish(&vm(VMS[at]), good, self.now),
            Event::Deliver { at, answered, again } => self.deliver(at, answered, again),
            Event::Lose { at } if at < self.wire.len() => drop(self.wire.remove(at)),
            Event::Lose { .. } => {}
            Event::HangUp { host } => {
                self.hosts[host].hang_up();
                self.hello(host);
            }
            Event::RestartDaemon { host, done } => {
                self.hosts[host].restart(done);
                self.hello(host);
            }
            Event::UnitEnds { host, vm: at, how } => self.hosts[host].unit_ends(&vm(VMS[at]), how),
            Event::Tick { ms } => self.now += ms,
        }
    }

    fn hello(&mut self, host: usize) {
        self.send(session(Self::node(host), self.hosts[host].starts, facts(10_000)));
    }

    /// Builds a grant from the current state, for the daemon with the open session.
    fn send_grant(&mut self, host: usize) {
        let node = NodeId(Self::node(host));
        let session = self.cluster.state.nodes[&node].session.as_ref().unwrap();
        if session.daemon == self.daemon(host) {
            self.hosts[host].mail.push_back(assignments_of(&self.cluster.state, node));
        }
    }

    fn plan(&mut self, host: usize) {
        let daemon = self.daemon(host);
        for (vm, epoch, report) in self.hosts[host].plan(self.now) {
            let node = NodeId(Self::node(host));
            self.reported += 1;
            let sequence = self.reported;
            self.send(Command::Report { node, daemon, sequence, vm, epoch, report });
        }
    }

    /// Delivers the message at this index. Its reply may be lost, and it may be delivered again.
    fn deliver(&mut self, at: usize, answered: bool, again: bool) {
        let Some(Message { command, request }) = self.wire.get(at).cloned() else { return };
        if again {
            // A sender that does not know the outcome proposes it again with a new request ID.
            self.sent += 1;
            self.wire[at].request = RequestId((1 << 64 | u128::from(self.sent)).to_be_bytes());
        } else {
            self.wire.remove(at);
        }
        let accepted = self.cluster.apply_as(request, command.clone()).is_ok();
        if let Command::Report { node, daemon: sender, vm, epoch, report, .. } = command
            && let Some(at) = (0..2).find(|at| NodeId(Self::node(*at)) == node && self.daemon(*at) == sender)
            && answered
            && self.hosts[at].open.get(&vm) == Some(&(epoch, report))
        {
            self.hosts[at].hear(&vm, accepted);
        }
    }

    /// Asserts that a VM has a process only where it is placed.
    fn check(&self) {
        for (at, host) in self.hosts.iter().enumerate() {
            for (vm, unit) in &host.units {
                let runs = !matches!(unit.state, UnitState::Ended { .. });
                let placed = self.cluster.state.vms.get(vm).and_then(|vm| vm.run.host());
                let here = placed == Some(NodeId(Self::node(at)));
                assert!(!runs || here, "{vm} at {:?} runs on {}, placed {placed:?}", unit.epoch, at + 1);
            }
        }
    }

    /// Stops injecting faults, and delivers, executes and acknowledges everything.
    fn heal(&mut self) {
        for host in 0..2 {
            self.hosts[host].hang_up();
            self.hello(host);
        }
        for name in VMS {
            if self.cluster.state.vms.get(&vm(name)).is_some_and(|vm| vm.desired == Desired::Running) {
                drop(self.cluster.apply(desired(name, Desired::Running)));
            }
        }
        for _ in 0..70 {
            while !self.wire.is_empty() {
                self.deliver(0, true, false);
            }
            self.cluster.place_all(scheduler::plan(&self.cluster.state, UnixMillis(u64::MAX)).placements);
            for host in 0..2 {
                self.replace_superseded(host);
                self.send_grant(host);
                while !self.hosts[host].mail.is_empty() {
                    self.step(&Event::TakeGrant { host });
                }
                self.hosts[host].observe(self.now);
                self.plan(host);
                for name in VMS {
                    self.hosts[host].finish(&vm(name), true, self.now);
                }
            }
            self.now += 1000;
            self.check();
        }
    }

    /// A superseded daemon exits and restarts, even if a dead daemon's late session superseded it.
    fn replace_superseded(&mut self, host: usize) {
        let session = self.cluster.state.nodes[&NodeId(Self::node(host))].session.as_ref().unwrap();
        if session.daemon != self.daemon(host) {
            self.hosts[host].restart(true);
            self.hello(host);
        }
    }

    fn check_converged(&self) {
        for (id, record) in &self.cluster.state.vms {
            let Run::Placed { node, epoch, phase } = &record.run else {
                assert!(!record.wanted(), "{id} should run: {:?}", record.run);
                continue;
            };
            let unit = self.hosts[usize::try_from(node.0).unwrap() - 1].units.get(id);
            let unit = unit.unwrap_or_else(|| panic!("{id} has no unit: {:?}", record.run));
            assert!(record.wanted(), "{id} should not run");
            assert_eq!((unit.epoch, unit.generation), (Some(*epoch), Some(record.target)));
            let healthy = Phase::Running { generation: record.target, health: HealthStatus::Healthy };
            assert_eq!(*phase, healthy, "{id}");
        }
        let units = self.hosts.iter().map(|host| host.units.len()).sum::<usize>();
        let wanted = self.cluster.state.vms.values().filter(|vm| vm.wanted()).count();
        assert_eq!(units, wanted, "unassigned units are gone");
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    #[test]
    fn vm_runs_only_where_placed_and_converges(
        events in prop::collection::vec(events(), 1..250),
    ) {
        let mut model = Model::new();
        for name in VMS {
            model.cluster.deploy(name, "a", spec(100));
        }
        for event in &events {
            model.step(event);
            model.check();
        }
        model.heal();
        model.check_converged();
    }
}

#[test]
fn delayed_stop_report_cannot_cause_double_run() {
    let mut model = Model::new();
    model.cluster.deploy("web", "a", spec(100));
    let here = |model: &mut Model| {
        for event in [
            Event::SendGrant { host: 0 },
            Event::TakeGrant { host: 0 },
            Event::Observe { host: 0 },
            Event::Plan { host: 0 },
            Event::Finish { host: 0, vm: 0, good: true },
            Event::Observe { host: 0 },
            Event::Plan { host: 0 },
            Event::Finish { host: 0, vm: 0, good: true },
        ] {
            model.step(&event);
            model.check();
        }
    };
    model.step(&Event::Place { vm: 0, host: 0 });
    model.step(&Event::Desire { vm: 0, desired: Desired::Stopped });
    here(&mut model);
    let is_stop_report =
        |message: &Message| matches!(message.command, Command::Report { report: VmReport::Stopped, .. });
    assert_eq!(model.wire.iter().filter(|message| is_stop_report(message)).count(), 1);
    // The stream breaks while the report is in flight. The same daemon reconnects, and is assigned the VM again.
    model.step(&Event::HangUp { host: 0 });
    model.step(&Event::Desire { vm: 0, desired: Desired::Running });
    here(&mut model);
    // Its new reports are delivered immediately, and the old one last.
    while model.wire.len() > 1 {
        model.deliver(1, true, false);
        here(&mut model);
    }
    while !model.wire.is_empty() {
        model.deliver(0, false, false);
    }
    model.step(&Event::Place { vm: 0, host: 1 });
    model.check();
    assert_eq!(model.cluster.vm("web").run.host(), Some(NodeId(2)));
}
