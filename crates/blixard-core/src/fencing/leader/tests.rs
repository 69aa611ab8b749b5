//! Grants and lost hosts on the leader, one lease rule at a time.

mod outages;

use std::assert_matches;

use blixard_model::{Epoch, Incarnation, NodeId, Revision};

use super::*;
use crate::fencing::state::timings::{LeaseTimings, Profile};
use crate::fixture::{
    Cluster, begin_incarnation, daemon, facts, keep_spec, place, register, session, spec, vm,
};
use crate::model::command::Command;
use crate::model::rejection::Rejection;
use crate::model::{Role, Run, Unplaced};

const W: u64 = 7500;

impl LeaderLeases {
    /// Breaks lease rule R5 on purpose: the timeouts of all hosts run from before the election.
    pub(crate) fn skip_grace(&mut self, state: &ClusterState) {
        self.from = BootMillis(0);
        self.watched = state.nodes.keys().map(|&node| (node, BootMillis(0))).collect();
    }
}

fn stamp(term: u64) -> LeaderStamp {
    LeaderStamp { incarnation: Incarnation(1), term }
}

fn heartbeat(node: u64) -> Heartbeat {
    Heartbeat {
        node: NodeId(node),
        boot: "boot".to_owned(),
        daemon: daemon(node, 1),
        n: 1,
        running: Vec::new(),
        holds: None,
        fenced_by: None,
        stopping: false,
        voids_earlier: false,
    }
}

fn fence(command: FenceCommand) -> Command {
    Command::Fence(command)
}

fn lost(node: u64) -> FenceCommand {
    FenceCommand::NodeLost { node: NodeId(node), stamp: stamp(1) }
}

fn armed(node: u64, held: u64) -> Command {
    let (node, daemon, held) = (NodeId(node), daemon(node, 1), Revision(held));
    fence(FenceCommand::FenceArmed { node, daemon, held })
}

fn set_timings(timings: LeaseTimings) -> Command {
    fence(FenceCommand::SetLeaseTimings { timings })
}

/// The leader of term 1, elected at time 0.
fn first_leader() -> LeaderLeases {
    LeaderLeases::begin(stamp(1), BootMillis(0))
}

/// Two hosts that both hold leases, with `web` on the first.
fn two_hosts() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.ok(armed(1, 1000));
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster
}

/// Ticks every 250 ms and returns the duties of the last tick.
fn tick_until(leases: &mut LeaderLeases, cluster: &Cluster, from: u64, until: u64) -> Vec<Duty> {
    let mut duties = Vec::new();
    for now in (from..=until).step_by(250) {
        leases.quorum_confirmed(BootMillis(now));
        duties = leases.tick(&cluster.state, BootMillis(now));
    }
    duties
}

#[test]
fn host_is_lost_only_after_heartbeat_timeout() {
    let cluster = two_hosts();
    let mut leases = first_leader();
    let state = &cluster.state;
    assert_eq!(leases.grant(state, &heartbeat(1), BootMillis(1000), stamp(1)), Ok(Some(6000)));
    assert_eq!(leases.grant(state, &heartbeat(2), BootMillis(9000), stamp(1)), Ok(Some(6000)));
    assert_eq!(tick_until(&mut leases, &cluster, 0, 1000 + W), []);
    assert_eq!(leases.tick(state, BootMillis(1001 + W)), [lost(1)]);
    assert_eq!(leases.tick(state, BootMillis(1251 + W)), [], "it is proposed once");
}

#[test]
fn new_leader_restarts_heartbeat_timeouts() {
    let cluster = two_hosts();
    let mut leases = LeaderLeases::begin(stamp(1), BootMillis(50_000));
    assert_eq!(tick_until(&mut leases, &cluster, 50_000, 50_000 + W), []);
    assert_eq!(leases.tick(&cluster.state, BootMillis(50_001 + W)), [lost(1), lost(2)]);
}

#[test]
fn stalled_leader_restarts_heartbeat_timeouts() {
    let cluster = two_hosts();
    let mut leases = first_leader();
    tick_until(&mut leases, &cluster, 0, 1000);
    assert_eq!(tick_until(&mut leases, &cluster, 21_000, 21_000 + W), []);
    assert_eq!(leases.tick(&cluster.state, BootMillis(21_001 + W)).len(), 2);
}

#[test]
fn no_grants_while_node_lost_is_pending() {
    let cluster = two_hosts();
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, W + 250).len(), 2);
    let ask =
        |leases: &mut LeaderLeases| leases.grant(&cluster.state, &heartbeat(1), BootMillis(8000), stamp(1));
    assert_eq!(ask(&mut leases), Err(GrantDenied::DeclaringLost { node: NodeId(1) }));
    leases.node_lost_resolved(NodeId(1));
    assert_eq!(ask(&mut leases), Ok(Some(6000)));
}

#[test]
fn lost_host_gets_no_grant_before_node_back() {
    let mut cluster = two_hosts();
    cluster.ok(fence(lost(1)));
    assert_eq!(cluster.vm("web").run, Run::Unplaced { why: Unplaced::Lost { node: NodeId(1) } });
    let mut leases = first_leader();
    let ask = |leases: &mut LeaderLeases, cluster: &Cluster| {
        leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1))
    };
    assert_eq!(ask(&mut leases, &cluster), Err(GrantDenied::Lost { node: NodeId(1) }));
    let back = leases.heard(&cluster.state, &heartbeat(1)).unwrap();
    cluster.ok(fence(back));
    assert_eq!(ask(&mut leases, &cluster), Ok(Some(6000)));
}

#[test]
fn only_daemon_with_open_session_gets_grants() {
    let mut cluster = two_hosts();
    cluster.ok(session(1, 2, facts(1000)));
    let mut leases = first_leader();
    let asked = leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1));
    assert_eq!(asked, Err(GrantDenied::StaleSession { node: NodeId(1) }));
    let other = leases.grant(&cluster.state, &heartbeat(2), BootMillis(1), stamp(2));
    assert_eq!(other, Err(GrantDenied::Deposed { term: 2 }));
}

#[test]
fn single_host_has_no_deadline_or_timeout() {
    let cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut leases = first_leader();
    assert_eq!(leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1)), Ok(None));
    assert_eq!(tick_until(&mut leases, &cluster, 0, 100_000), []);
}

#[test]
fn second_host_waits_until_first_is_fenced() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "a", spec(100));
    cluster.deploy("db", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.add_host(2, facts(1000));
    let refused = cluster.apply(place("db", 2, 1)).unwrap_err();
    assert_eq!(refused, Rejection::BesideUnfenced { node: NodeId(2), other: NodeId(1) });
    // An unfenced host cannot time out.
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, 20_000), [], "the last tick proposes nothing");
    let early = FenceCommand::NodeLost { node: NodeId(1), stamp: stamp(1) };
    assert_eq!(cluster.apply(fence(early)), Err(Rejection::NoDeadline { node: NodeId(1) }));
    // Only a grant made since leases began arms the fence.
    let since = cluster.state.fencing.since.unwrap().0;
    assert!(cluster.apply(armed(1, since - 1)).is_err());
    let mut beat = heartbeat(1);
    beat.fenced_by = Some(Revision(since));
    let duty = leases.heard(&cluster.state, &beat).unwrap();
    cluster.ok(fence(duty));
    cluster.ok(place("db", 2, 1));
}

#[test]
fn decision_from_other_term_or_incarnation_is_rejected() {
    let mut cluster = two_hosts();
    for (incarnation, term) in [(1, 2), (2, 1)] {
        let stamp = LeaderStamp { incarnation: Incarnation(incarnation), term };
        let lost = FenceCommand::NodeLost { node: NodeId(1), stamp };
        assert_eq!(cluster.apply(fence(lost)), Err(Rejection::OtherLeadership { term }));
    }
}

#[test]
fn declared_lost_host_still_waits_for_timeout() {
    let mut cluster = two_hosts();

    cluster.deploy("kept", "a", keep_spec(100));
    cluster.ok(place("kept", 1, 1));
    cluster.ok(fence(FenceCommand::DeclareLost { node: NodeId(1) }));
    assert_eq!(cluster.vm("kept").run, Run::Unplaced { why: Unplaced::Lost { node: NodeId(1) } });
    assert_eq!(cluster.vm("web").run.host(), Some(NodeId(1)), "a fenced VM waits for the lease to expire");
    let mut leases = first_leader();
    let asked = leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1));
    assert_eq!(asked, Err(GrantDenied::DeclaredLost { node: NodeId(1) }));
    assert!(tick_until(&mut leases, &cluster, 0, W + 250).contains(&lost(1)));
}

#[test]
fn keep_generation_pins_vm_despite_later_generation() {
    let mut cluster = two_hosts();

    cluster.deploy("web", "a", keep_spec(100));
    cluster.deploy("web", "b", spec(100));
    cluster.ok(fence(lost(1)));
    assert_eq!(cluster.vm("web").run.host(), Some(NodeId(1)), "the `keep` generation may still run");
    // The lease has expired, so only the operator's confirmation is missing.
    cluster.ok(fence(FenceCommand::DeclareLost { node: NodeId(1) }));
    assert_eq!(cluster.vm("web").run, Run::Unplaced { why: Unplaced::Lost { node: NodeId(1) } });
}

#[test]
fn declare_lost_waits_if_any_generation_is_fenced() {
    for (first, second) in [(keep_spec(100), spec(100)), (spec(100), keep_spec(100))] {
        let mut cluster = two_hosts();
        cluster.deploy("both", "a", first);
        cluster.ok(place("both", 1, 1));
        cluster.deploy("both", "b", second);
        cluster.ok(fence(FenceCommand::DeclareLost { node: NodeId(1) }));
        assert_eq!(cluster.vm("both").run.host(), Some(NodeId(1)), "its lease may not have expired");
        cluster.ok(fence(lost(1)));
        assert_eq!(cluster.vm("both").run, Run::Unplaced { why: Unplaced::Lost { node: NodeId(1) } });
    }
}

#[test]
fn longest_timeout_applies_until_old_leases_expire() {
    let mut cluster = two_hosts();
    let timings = LeaseTimings { heartbeat_timeout_ms: 2800, ..Profile::Fast.timings() };
    cluster.ok(set_timings(timings));
    assert_eq!(cluster.apply(set_timings(LeaseTimings::default())), Err(Rejection::TimingChangePending));
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, W), [], "the previous timeout still applies");
    let duties = leases.tick(&cluster.state, BootMillis(W + 250));
    let since = cluster.state.fencing.pending_change_since;
    let commit = FenceCommand::CommitLeaseTimings { stamp: stamp(1), since };
    assert_eq!(duties, [commit.clone(), lost(1), lost(2)]);
    cluster.ok(fence(commit));
    assert_eq!(cluster.state.fencing.heartbeat_timeout_ms(), 2800);
    let unsafe_timings = LeaseTimings { heartbeat_timeout_ms: 2000, ..timings };
    assert_matches!(cluster.apply(set_timings(unsafe_timings)), Err(Rejection::LeaseTimings { .. }));
}

#[test]
fn consecutive_timing_changes_each_wait() {
    let mut cluster = two_hosts();

    cluster.ok(set_timings(Profile::Fast.timings()));
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, W), []);
    let since = cluster.state.fencing.pending_change_since;
    let commit = fence(FenceCommand::CommitLeaseTimings { stamp: stamp(1), since });
    cluster.ok(commit.clone());
    // There is no tick in between, and the commit of the first change arrives again late.
    cluster.ok(set_timings(LeaseTimings::default()));
    assert_eq!(tick_until(&mut leases, &cluster, W, W), [], "the second change is still pending");
    assert_eq!(cluster.apply(commit), Ok(crate::model::command::Outcome::Unchanged));
    assert!(cluster.state.fencing.pending_change.is_some());
}

#[test]
fn timings_apply_immediately_before_second_host() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(set_timings(Profile::Fast.timings()));
    assert_eq!(
        (cluster.state.fencing.pending_change, cluster.state.fencing.heartbeat_timeout_ms()),
        (None, 2800)
    );
    cluster.add_host(2, facts(1000));
    // No lease was ever granted with the default timings, so the leader uses the new timeout.
    let since = cluster.state.fencing.since.unwrap().0;
    cluster.ok(armed(1, since));
    let mut leases = first_leader();
    assert_eq!(tick_until(&mut leases, &cluster, 0, 2750), []);
    assert_eq!(tick_until(&mut leases, &cluster, 3000, 3000), [lost(1), lost(2)]);
}

#[test]
fn timing_change_waits_for_lease_of_last_host() {
    let mut cluster = two_hosts();
    cluster.ok(register(2, &[Role::Server]));
    assert_eq!(cluster.state.fencing.since, None, "one host is left");
    cluster.ok(set_timings(Profile::Fast.timings()));
    assert_eq!(cluster.state.fencing.heartbeat_timeout_ms(), W);
}

#[test]
fn restored_cluster_waits_for_leases_missing_from_backup() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(begin_incarnation(2, None));
    cluster.ok(set_timings(Profile::Fast.timings()));
    assert_eq!(cluster.state.fencing.heartbeat_timeout_ms(), W);
}

#[test]
fn quarantine_uses_longest_timeout_ever_set() {
    let mut cluster = two_hosts();
    let long = LeaseTimings { heartbeat_timeout_ms: 90_000, ..LeaseTimings::default() };
    for timings in [long, Profile::Fast.timings()] {
        cluster.ok(set_timings(timings));
        let since = cluster.state.fencing.pending_change_since;
        cluster.ok(fence(FenceCommand::CommitLeaseTimings { stamp: stamp(1), since }));
    }
    assert_eq!(cluster.state.fencing.heartbeat_timeout_ms(), 2800);
    assert_eq!(cluster.state.fencing.quarantine_ms(), 90_000);
}

#[test]
fn new_incarnation_waits_for_quarantine_and_skips_epochs() {
    let mut cluster = two_hosts();
    cluster.ok(begin_incarnation(2, None));
    assert_eq!(cluster.vm("web").run.host(), None);
    let epoch = cluster.vm("web").last_epoch.next();
    assert!(epoch > Epoch(1 << 24));
    cluster.ok(session(2, 2, facts(1000)));
    let again = || Command::Place { vm: vm("web"), node: NodeId(2), epoch };
    assert_eq!(cluster.apply(again()), Err(Rejection::Quarantine));
    let stamp = LeaderStamp { incarnation: Incarnation(2), term: 1 };
    let mut leases = LeaderLeases::begin(stamp, BootMillis(0));
    assert_eq!(tick_until(&mut leases, &cluster, 0, W), []);
    let duties = leases.tick(&cluster.state, BootMillis(W + 250));
    assert!(duties.contains(&FenceCommand::EndQuarantine { stamp }));
    cluster.ok(fence(FenceCommand::EndQuarantine { stamp }));
    cluster.ok(again());
    let over = begin_incarnation(1, None);
    assert_eq!(cluster.apply(over), Err(Rejection::OtherIncarnation { incarnation: Incarnation(1) }));
}

#[test]
fn untrusted_clock_grants_but_declares_no_host_lost() {
    let cluster = two_hosts();
    let mut leases = first_leader();
    leases.set_trust(Trust::Off);
    let asked = leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1));
    assert_eq!(asked, Ok(Some(6000)));
    assert_eq!(tick_until(&mut leases, &cluster, 0, 3 * W), []);
    leases.set_trust(Trust::Steady);
    assert_eq!(tick_until(&mut leases, &cluster, 3 * W + 250, 4 * W), []);
    assert_eq!(leases.tick(&cluster.state, BootMillis(4 * W + 1)), [lost(1), lost(2)]);
}

#[test]
fn untrusted_clock_ends_no_wait() {
    let mut cluster = two_hosts();
    cluster.ok(set_timings(Profile::Fast.timings()));
    let mut leases = first_leader();
    leases.set_trust(Trust::Off);
    assert_eq!(tick_until(&mut leases, &cluster, 0, 3 * W), []);
    let stamp = LeaderStamp { incarnation: Incarnation(2), term: 1 };
    cluster.ok(begin_incarnation(2, None));
    let mut leases = LeaderLeases::begin(stamp, BootMillis(0));
    leases.set_trust(Trust::Off);
    assert_eq!(tick_until(&mut leases, &cluster, 0, 3 * W), []);
}

#[test]
fn single_host_gets_grants_with_untrusted_clock() {
    let cluster = Cluster::with_hosts(&[(1, 1000)]);
    let mut leases = first_leader();
    leases.set_trust(Trust::Off);
    assert_eq!(leases.grant(&cluster.state, &heartbeat(1), BootMillis(1), stamp(1)), Ok(None));
}
