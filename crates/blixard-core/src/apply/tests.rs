//! Every command and every rejection, and the set-up that the tests of all subjects share. [`safety`] checks the
//! invariants over random sequences.

mod event_history;
mod safety;

use blixard_model::definition::{Interface, InterfaceKind};
use blixard_model::{ClusterId, Epoch, GenerationNumber, NodeId, RequestId, Revision};

use crate::cluster::state::version::SUPPORTED_VERSIONS;
use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{
    Cluster, daemon, definition, delete, deploy, desired, facts, place, register, report, report_of, session,
    spec, starting, vm,
};
use crate::model::command::{Command, Deploy, Outcome, TakeOver, VmDefinition};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Desired, HealthStatus, REQUESTS_KEPT_MS, REQUESTS_MAX, Resource, Role, Shortage, VmReport,
};
use crate::time::UnixMillis;

/// Hosts 1 and 2, server 3, and host 4 without a session. There is a VM in each lifecycle stage, and `big`, which fits
/// nowhere.
pub(crate) fn scene() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.ok(register(3, &[Role::Server]));
    cluster.ok(session(3, 1, facts(1000)));
    cluster.ok(register(4, &[Role::Host]));
    cluster.deploy("idle", "a", spec(100));
    cluster.deploy("halted", "a", spec(100));
    cluster.ok(desired("halted", Desired::Stopped));
    cluster.deploy("placed", "a", spec(100));
    cluster.ok(place("placed", 1, 1));
    cluster.deploy("going", "a", spec(100));
    cluster.ok(place("going", 1, 1));
    cluster.ok(delete("going"));
    cluster.deploy("big", "a", spec(1001));
    cluster
}

impl Cluster {
    /// What a host must do with a VM that is assigned to it.
    #[track_caller]
    pub(crate) fn intent_on(&self, node: u64, name: &str) -> Intent {
        assignments_of(&self.state, NodeId(node)).assignments[&vm(name)].intent.clone()
    }

    /// The placements that the leader would propose at this time.
    pub(crate) fn placement_commands(&self, now: UnixMillis) -> Vec<Command> {
        let placements = crate::scheduler::plan(&self.state, now).placements.into_iter();
        placements.map(|next| Command::Place { vm: next.vm, node: next.node, epoch: next.epoch }).collect()
    }
}

/// The contents of the command that deploys these VMs, for tests that change them.
pub(crate) fn deploy_of(vms: Vec<VmDefinition>) -> Deploy {
    let Command::Deploy(command) = deploy(vms) else { unreachable!() };
    command
}

pub(crate) fn no_answer() -> HealthStatus {
    HealthStatus::Unhealthy { reason: "no answer".into() }
}

pub(crate) fn host_failure(generation: u64, reason: &str) -> VmReport {
    VmReport::HostFailed { generation: GenerationNumber(generation), reason: reason.into() }
}

pub(crate) fn tap_interface(id: &str, mac: &str) -> Interface {
    Interface {
        kind: InterfaceKind::Tap,
        id: id.to_owned(),
        mac: mac.to_owned(),
        bridge: None,
        multi_queue: false,
        macvtap: None,
    }
}

/// The state without the two fields that even a rejected command changes.
pub(crate) fn without_log_fields(mut state: ClusterState) -> ClusterState {
    state.applied = ClusterState::default().applied;
    state.requests = ClusterState::default().requests;
    state
}

/// Asserts that the command is rejected with `expected` and changes nothing, also when it is repeated.
#[track_caller]
pub(crate) fn check(command: Command, expected: &Rejection) {
    let mut cluster = scene();
    let before = without_log_fields(cluster.state.clone());
    let request = RequestId([9; 16]);
    for command in [command.clone(), command] {
        let shown = format!("{command:?}");
        let refused = cluster.apply_as(request, command);
        assert_eq!(refused.as_ref(), Err(expected), "{shown}");
        assert_eq!(without_log_fields(cluster.state.clone()), before, "{shown}");
        assert_eq!(cluster.state.applied.index, cluster.index);
    }
    assert_eq!(cluster.state.requests.outcome(request), Some(&Err(expected.clone())));
}

fn other_source(take_over: TakeOver) -> Command {
    let source = "git+https://example.org/others".parse().unwrap();
    Command::Deploy(Deploy { source, take_over, ..deploy_of(vec![definition("idle", "b", spec(100))]) })
}

pub(crate) fn no_room_on_n1(name: &str, shortage: Shortage) -> Rejection {
    Rejection::InsufficientCapacity { vm: vm(name), node: NodeId(1), name: Some("n1".to_owned()), shortage }
}

#[test]
fn unknown_vm_is_rejected() {
    let unknown = Rejection::UnknownVm { vm: vm("ghost") };
    check(place("ghost", 1, 1), &unknown);
    check(report(1, "ghost", 1, VmReport::Stopped), &unknown);
    check(desired("ghost", Desired::Running), &unknown);
    check(delete("ghost"), &unknown);
}

#[test]
fn unknown_node_is_rejected() {
    let unknown = Rejection::UnknownNode { node: NodeId(9) };
    check(place("idle", 9, 1), &unknown);
    check(session(9, 1, facts(1)), &unknown);
    check(report(9, "placed", 1, VmReport::Stopped), &unknown);
}

#[test]
fn placement_needs_host_capacity_and_wanted_vm() {
    check(place("idle", 3, 1), &Rejection::NotAHost { node: NodeId(3) });
    check(place("idle", 4, 1), &Rejection::NotAHost { node: NodeId(4) });
    check(place("halted", 1, 1), &Rejection::NotWanted { vm: vm("halted") });
    let shortage = Shortage { resource: Resource::MemoryMib, needed: 1001, free: 800 };
    check(place("big", 1, 1), &no_room_on_n1("big", shortage));
}

#[test]
fn placed_vm_cannot_be_placed_again() {
    for name in ["placed", "going"] {
        for (node, epoch) in [(1, 1), (1, 2), (2, 1), (2, 2), (9, 2)] {
            let still = Rejection::StillPlaced { vm: vm(name), host: NodeId(1), epoch: Epoch(1) };
            check(place(name, node, epoch), &still);
        }
    }
}

#[test]
fn placement_must_use_next_epoch() {
    for epoch in [0, 2, 3, u64::MAX] {
        let other = Rejection::OtherEpoch { vm: vm("idle"), node: NodeId(1), epoch: Epoch(epoch) };
        check(place("idle", 1, epoch), &other);
    }
}

#[test]
fn report_needs_current_daemon_host_and_epoch() {
    for vm_report in [VmReport::Stopped, starting(1)] {
        let stale = |node| Rejection::StaleSession { node: NodeId(node) };
        check(report_of(1, daemon(1, 2), "placed", 1, vm_report.clone()), &stale(1));
        check(report_of(2, daemon(1, 1), "placed", 1, vm_report.clone()), &stale(2));
        check(report_of(4, daemon(4, 1), "placed", 1, vm_report.clone()), &stale(4));
        for (name, node, epoch) in [("placed", 1, 0), ("placed", 1, 2), ("placed", 2, 1), ("idle", 1, 0)] {
            let other = Rejection::OtherEpoch { vm: vm(name), node: NodeId(node), epoch: Epoch(epoch) };
            check(report(node, name, epoch, vm_report.clone()), &other);
        }
    }
}

#[test]
fn vm_being_deleted_rejects_changes() {
    let going = Rejection::BeingDeleted { vm: vm("going") };
    check(desired("going", Desired::Running), &going);
    check(desired("going", Desired::Stopped), &going);
    check(deploy(vec![definition("going", "b", spec(1))]), &going);
}

#[test]
fn deployment_is_atomic() {
    check(deploy(vec![]), &Rejection::EmptyDeployment);
    let new = || definition("new", "b", spec(1));
    let twice = Rejection::NamedTwice { vm: vm("new") };
    check(deploy(vec![new(), new()]), &twice);
    let going = Rejection::BeingDeleted { vm: vm("going") };
    check(deploy(vec![new(), definition("idle", "b", spec(1)), definition("going", "b", spec(1))]), &going);
}

#[test]
fn vm_of_other_source_needs_take_over() {
    let refused = Rejection::OtherSource {
        vm: vm("idle"),
        owner: crate::fixture::SOURCE.parse().unwrap(),
        source_id: "git+https://example.org/others".parse().unwrap(),
    };
    check(other_source(TakeOver::Refuse), &refused);
    let mut cluster = scene();
    cluster.ok(other_source(TakeOver::Allow));
    assert_eq!(cluster.vm("idle").source.as_str(), "git+https://example.org/others");
    assert_eq!(cluster.vm("placed").source.as_str(), crate::fixture::SOURCE);
}

#[test]
fn cluster_is_initialised_first_and_once() {
    let init = |byte| Command::InitCluster {
        cluster: ClusterId([byte; 16]),
        machine_version: SUPPORTED_VERSIONS.newest,
    };
    check(init(2), &Rejection::AlreadyInitialised);
    check(init(1), &Rejection::AlreadyInitialised);
    for command in [
        register(1, &[Role::Host]),
        session(1, 1, facts(1)),
        deploy(vec![]),
        place("idle", 1, 1),
        delete("idle"),
    ] {
        assert_eq!(Cluster::default().apply(command), Err(Rejection::NotInitialised));
    }
    assert_eq!(scene().state.incarnation().0, 1);
}

#[test]
fn node_names_are_unique() {
    let Command::RegisterNode { name, .. } = register(1, &[]) else { unreachable!() };
    let other = NodeId(1);
    let named = Command::RegisterNode { node: NodeId(2), name: name.clone(), roles: [].into() };
    check(named, &Rejection::NameTaken { name, other });
}

#[test]
fn registering_node_again_keeps_session() {
    let mut cluster = scene();
    let before = cluster.state.nodes[&NodeId(1)].clone();
    assert_eq!(cluster.ok(register(1, &[Role::Host])), Outcome::Unchanged);
    cluster.ok(register(1, &[Role::Host, Role::Server]));
    let after = &cluster.state.nodes[&NodeId(1)];
    assert_eq!(after.session, before.session);
    assert_eq!(after.roles, [Role::Host, Role::Server].into());
    assert_eq!(cluster.state.node_by_name(&before.name).map(|(id, _)| id), Some(NodeId(1)));
}

#[test]
fn opening_same_session_is_idempotent() {
    let mut cluster = scene();
    assert_eq!(cluster.ok(session(1, 1, facts(1000))), Outcome::Unchanged);
    let opened = cluster.state.nodes[&NodeId(1)].session.as_ref().unwrap().opened;
    let changed = cluster.ok(session(1, 2, facts(1000)));
    let revision = Revision(cluster.index);
    assert!(revision > opened);
    assert_eq!(changed, Outcome::Changed { revision });
    assert_eq!(cluster.state.nodes[&NodeId(1)].session.as_ref().unwrap().opened, revision);
}

#[test]
fn replaced_daemon_cannot_reopen_session() {
    let mut cluster = scene();
    cluster.ok(session(1, 2, facts(1000)));
    // A duplicate of the first daemon's `OpenSession` arrives late, and so does its last report.
    let stale = Err(Rejection::StaleSession { node: NodeId(1) });
    assert_eq!(cluster.apply(session(1, 1, facts(1000))), stale);
    assert_eq!(cluster.apply(report(1, "placed", 1, VmReport::Stopped)), stale);
    cluster.ok(report_of(1, daemon(1, 2), "placed", 1, VmReport::Stopped));
}

#[test]
fn repeated_request_applies_once_with_same_outcome() {
    let request = RequestId([9; 16]);
    let grown = || deploy(vec![definition("idle", "b", spec(200))]);
    let calls = [
        grown(),
        place("idle", 1, 1),
        report(1, "placed", 1, VmReport::Stopped),
        desired("idle", Desired::Stopped),
        delete("idle"),
        session(1, 2, facts(1000)),
        register(5, &[Role::Host]),
    ];
    for command in calls {
        let mut cluster = scene();
        let first = cluster.apply_as(request, command.clone());
        assert!(first.is_ok(), "{command:?}");
        let once = without_log_fields(cluster.state.clone());
        // The repetition must not undo a later change.
        cluster.deploy("later", "b", spec(1));
        let later = cluster.state.vms[&vm("later")].clone();
        assert_eq!(cluster.apply_as(request, command.clone()), first, "{command:?}");
        // The request ID alone identifies the request, even with a different command.
        assert_eq!(cluster.apply_as(request, delete("later")), first);
        assert_eq!(cluster.state.vms.remove(&vm("later")), Some(later));
        assert_eq!(cluster.state.vms, once.vms, "{command:?}");
        assert_eq!(cluster.state.nodes, once.nodes, "{command:?}");
    }
}

#[test]
fn rate_limited_request_succeeds_on_retry() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let call = RequestId([9; 16]);
    for number in 0..REQUESTS_MAX as u64 {
        let other = RequestId((u128::from(number) | 1 << 100).to_be_bytes());
        cluster.state.requests.remember(other, Ok(Outcome::Unchanged));
    }
    cluster.at = UnixMillis(cluster.at.0 + REQUESTS_KEPT_MS / 2);
    let command = || deploy(vec![definition("web", "a", spec(100))]);
    assert_eq!(cluster.apply_as(call, command()), Err(Rejection::TooManyCalls));
    assert!(cluster.state.vms.is_empty());
    // The other outcomes have expired by then. A stored rejection would not have.
    cluster.at = UnixMillis(cluster.at.0 + REQUESTS_KEPT_MS / 2 + 10_001);
    assert!(cluster.apply_as(call, command()).is_ok());
}
