//! The lease rules for ordinary outages: the quorum, pauses, extensions, and VMs that outlive their lease.

use blixard_model::definition::{OnPartition, Volume};

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fencing::state::timings::RESTART_LEASE_MS;
use crate::fixture::{forget_volumes, report, starting};
use crate::model::NodeFacts;
use crate::model::command::Outcome;

fn pause(server: Option<u64>) -> Command {
    fence(FenceCommand::PauseFailover { server: server.map(NodeId) })
}

fn resume(server: Option<u64>) -> Command {
    fence(FenceCommand::ResumeFailover { server: server.map(NodeId) })
}

fn revision(cluster: &Cluster) -> Revision {
    cluster.state.applied.revision()
}

#[test]
fn timeouts_advance_only_with_quorum() {
    let cluster = two_hosts();
    let mut leases = first_leader();
    assert!(!leases.needs_quorum_round(&cluster.state, BootMillis(1000)), "heartbeats cause enough rounds");
    assert!(leases.needs_quorum_round(&cluster.state, BootMillis(1500)));
    for now in (0..20_000).step_by(250) {
        assert_eq!(leases.tick(&cluster.state, BootMillis(now)), []);
    }
    assert_eq!(tick_until(&mut leases, &cluster, 20_000, 19_750 + W), []);
    assert_eq!(leases.tick(&cluster.state, BootMillis(20_000 + W)), [lost(1), lost(2)]);
}

#[test]
fn pause_removes_deadlines_and_still_allows_placement() {
    let mut cluster = two_hosts();
    cluster.ok(pause(None));
    let mut leases = first_leader();
    assert_eq!(leases.grant(&cluster.state, &heartbeat(1), BootMillis(0), stamp(1)), Ok(None));
    assert_eq!(tick_until(&mut leases, &cluster, 0, 3 * W), []);
    assert_eq!(cluster.apply(fence(lost(1))), Err(Rejection::NoDeadline { node: NodeId(1) }));
    cluster.ok(register(3, &[Role::Host]));
    assert!(cluster.state.nodes.values().all(|node| node.fence == Fence::Disarmed));
    cluster.deploy("api", "a", spec(100));
    cluster.ok(place("api", 2, 1));
}

#[test]
fn host_confirms_pause_with_grant_from_it() {
    let mut cluster = two_hosts();
    let before = revision(&cluster);
    cluster.ok(pause(None));
    let since = revision(&cluster);
    let leases = first_leader();
    let holding = |held| Heartbeat { holds: Some((Incarnation(1), held)), ..heartbeat(1) };
    assert_eq!(leases.heard(&cluster.state, &holding(before)), None);
    let confirm = leases.heard(&cluster.state, &holding(since)).unwrap();
    cluster.ok(fence(confirm));
    assert_eq!(cluster.state.pause.unwrap().unconfirmed, [NodeId(2)].into());
}

#[test]
fn resume_needs_confirmation_of_new_deadline() {
    let mut cluster = two_hosts();
    let before = revision(&cluster).0;
    cluster.ok(pause(None));
    assert!(cluster.apply(armed(1, before)).is_err());
    cluster.ok(resume(None));
    let resumed = revision(&cluster).0;
    assert!(cluster.apply(armed(1, before)).is_err() && cluster.apply(fence(lost(1))).is_err());
    cluster.ok(armed(1, resumed));
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, W + 250), [lost(1)]);
}

#[test]
fn returning_server_ends_only_its_own_pause() {
    let mut cluster = two_hosts();
    cluster.ok(register(3, &[Role::Server]));
    cluster.ok(pause(Some(3)));
    cluster.ok(pause(None));
    cluster.ok(resume(Some(3)));
    assert_eq!(cluster.state.lease_ms(), None);
    cluster.ok(pause(Some(3)));
    cluster.ok(resume(None));
    assert_eq!(cluster.state.lease_ms(), Some(6000));
    assert_eq!(cluster.apply(resume(Some(3))), Ok(Outcome::Unchanged));
}

#[test]
fn recovery_leaves_vms_of_disarmed_host_placed() {
    let mut cluster = two_hosts();
    cluster.ok(pause(None));
    cluster.ok(begin_incarnation(2, Some(2)));
    assert_eq!(cluster.vm("web").run.host(), Some(NodeId(1)));
    assert!(cluster.state.fencing.quarantine_ms() > RESTART_LEASE_MS + W);
}

#[test]
fn extension_is_committed_first_and_outlasts_restart_and_leader() {
    let mut cluster = two_hosts();
    let facts = NodeFacts { restart_lease_ms: 60_000, ..facts(1000) };
    cluster.ok(session(1, 1, facts.clone()));
    let stopping = Heartbeat { stopping: true, ..heartbeat(1) };
    let mut leases = first_leader();
    assert_eq!(leases.grant(&cluster.state, &stopping, BootMillis(0), stamp(1)), Ok(Some(6000)));
    let extend = leases.heard(&cluster.state, &stopping).unwrap();
    cluster.ok(fence(extend));
    let since = revision(&cluster);
    assert_eq!(leases.grant(&cluster.state, &stopping, BootMillis(0), stamp(1)), Ok(Some(60_000)));
    assert_eq!(leases.grant(&cluster.state, &heartbeat(1), BootMillis(0), stamp(1)), Ok(Some(6000)));

    cluster.ok(session(1, 2, facts));
    assert_eq!(cluster.apply(fence(lost(1))), Err(Rejection::LeaseExtended { node: NodeId(1) }));
    let mut next = LeaderLeases::begin(stamp(1), BootMillis(50_000));
    assert_eq!(tick_until(&mut next, &cluster, 50_000, 111_000 + W), []);
    let end = FenceCommand::EndExtension { node: NodeId(1), since, stamp: stamp(1) };
    assert_eq!(tick_until(&mut next, &cluster, 111_250 + W, 111_250 + W), std::slice::from_ref(&end));
    cluster.ok(fence(end));
    assert_eq!(next.tick(&cluster.state, BootMillis(111_500 + W)), [lost(1)]);
}

#[test]
fn ending_extension_grants_only_ordinary_leases() {
    let mut cluster = two_hosts();
    cluster.ok(session(1, 1, NodeFacts { restart_lease_ms: 10_000, ..facts(1000) }));
    cluster.ok(fence(FenceCommand::ExtendLease { node: NodeId(1), daemon: daemon(1, 1) }));
    let mut leases = first_leader();
    tick_until(&mut leases, &cluster, 0, 20_000);
    let stopping = Heartbeat { stopping: true, ..heartbeat(1) };
    assert_eq!(leases.grant(&cluster.state, &stopping, BootMillis(20_000), stamp(1)), Ok(Some(6000)));
}

/// Two hosts, with `db` on the first, which supports the rules of `version`. Returns the policy that this host is sent.
fn placed(policy: OnPartition, version: StateMachineVersion) -> (Cluster, OnPartition) {
    let mut cluster = two_hosts();
    cluster.ok(session(1, 1, NodeFacts { machine_version: version, ..facts(1000) }));
    let mut spec = spec(100);
    spec.placement.on_partition = policy;
    if policy != OnPartition::Replace {
        spec.disks = vec![Volume::new("data", "data.img", 1)];
    }
    cluster.deploy("db", "a", spec);
    cluster.ok(place("db", 1, 1));
    cluster.ok(report(1, "db", 1, starting(1)));
    let sent = cluster.assigned_run("db", 1).spec.placement.on_partition;
    (cluster, sent)
}

#[test]
fn partition_policy_is_fixed_per_epoch_by_host_version() {
    let old = StateMachineVersion::UNNUMBERED;
    let new = StateMachineVersion::V9;
    for (policy, version, sent, stays_placed) in [
        (OnPartition::Auto, new, OnPartition::Keep, true),
        (OnPartition::Auto, old, OnPartition::Stop, false),
        (OnPartition::Stop, new, OnPartition::Stop, false),
        (OnPartition::Replace, new, OnPartition::Keep, false),
        (OnPartition::Replace, old, OnPartition::Stop, false),
    ] {
        let (mut cluster, actual) = placed(policy, version);
        cluster.ok(fence(lost(1)));
        let outcome = (actual, cluster.vm("db").run.host().is_some());
        assert_eq!(outcome, (sent, stays_placed), "{policy:?} on version {version}");
    }
}

#[test]
fn operator_releases_vm_with_volume_from_lost_host() {
    let forget = || forget_volumes("db", None);
    for release in [forget(), fence(FenceCommand::DeclareLost { node: NodeId(1) })] {
        let (mut cluster, _) = placed(OnPartition::Auto, StateMachineVersion::V9);
        assert!(cluster.apply(forget()).is_err(), "the host is present");
        cluster.ok(fence(lost(1)));
        cluster.ok(release);
        assert_eq!(cluster.vm("db").run.host(), None);
    }
}

#[test]
fn host_version_is_not_recorded_before_version_9() {
    let mut cluster = two_hosts();
    cluster.state.machine_version = StateMachineVersion::V1;
    cluster.ok(session(1, 2, NodeFacts { restart_lease_ms: 60_000, ..facts(1000) }));
    let facts = &cluster.state.nodes[&NodeId(1)].session.as_ref().unwrap().facts;
    assert_eq!((facts.machine_version, facts.restart_lease_ms), (StateMachineVersion::UNNUMBERED, 0));
}
