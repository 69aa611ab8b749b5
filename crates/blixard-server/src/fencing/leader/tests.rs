//! Tests the lease manager against the lease rules in docs/design/fencing.md.

pub(crate) mod bench;

use std::assert_matches;
use std::sync::Arc;

use blixard_core::fencing::state::timings::Profile;
use blixard_core::model::command::{Command, FenceCommand};
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{Presence, Role};
use blixard_core::ports::consensus::ProposeError;
use blixard_model::NodeId;

use super::*;
use crate::tests::register;
use bench::{Bench, HERE, HOST, OPEN, ProposalResult, heartbeat, settle};

const L: u64 = 6000;
const W: u64 = 7500;
const TICK: u64 = 250;

fn lost(term: u64) -> Command {
    let stamp = LeaderStamp { incarnation: Incarnation(1), term };
    Command::Fence(FenceCommand::NodeLost { node: NodeId(HOST), stamp })
}

fn back(term: u64) -> Command {
    let stamp = LeaderStamp { incarnation: Incarnation(1), term };
    Command::Fence(FenceCommand::NodeBack { node: NodeId(HOST), stamp })
}

fn lease(answer: &Answer) -> Option<u64> {
    answer.as_ref().expect("a grant").lease_ms
}

fn denied(answer: Answer) -> GrantDenied {
    match answer {
        Err(NotGranted::GrantDenied(why)) => why,
        other => panic!("not denied: {other:?}"),
    }
}

#[tokio::test(start_paused = true)]
async fn grant_needs_round_begun_after_receipt() {
    let bench = Bench::leading().await;
    let first = bench.ask(HOST).await;
    // This heartbeat arrives while the round is in flight.
    let mut second = bench.ask(OPEN).await;
    bench.log.end_round(Ok(())).await;
    assert_eq!(lease(&first.answer().await.unwrap()), Some(L));
    assert!(second.waits().await, "the heartbeat was served by a round that began before it arrived");
    bench.log.end_round(Ok(())).await;
    assert_eq!(lease(&second.answer().await.unwrap()), Some(L));
}

#[tokio::test(start_paused = true)]
async fn one_round_serves_all_waiting_heartbeats() {
    let bench = Bench::leading().await;
    let before = bench.log.rounds_begun();
    let mut asked = vec![bench.ask(HOST).await];
    for node in [OPEN, HOST, OPEN, HOST] {
        asked.push(bench.ask(node).await);
    }
    bench.log.end_round(Ok(())).await;
    bench.log.end_round(Ok(())).await;
    for asked in asked {
        assert_eq!(lease(&asked.answer().await.unwrap()), Some(L));
    }
    assert_eq!(bench.log.rounds_begun() - before, 2, "one round for the first heartbeat, one for the rest");
}

#[tokio::test(start_paused = true)]
async fn large_cluster_collects_heartbeats_between_rounds() {
    let bench = Bench::leading().await;
    for number in 100..500 {
        bench.log.append(register(number, Role::Host));
    }
    assert_eq!(lease(&bench.granted(HOST).await), Some(L));
    let before = bench.log.rounds_begun();
    let asked = [bench.ask(OPEN).await, bench.ask(HOST).await];
    assert_eq!(bench.log.rounds_begun(), before);
    tokio::time::advance(Duration::from_millis(11)).await;
    bench.log.end_round(Ok(())).await;
    for asked in asked {
        assert_eq!(lease(&asked.answer().await.unwrap()), Some(L));
    }
    assert_eq!(bench.log.rounds_begun(), before + 1);
}

#[tokio::test(start_paused = true)]
async fn failed_round_grants_nothing() {
    let bench = Bench::leading().await;
    let asked = bench.ask(HOST).await;
    bench.log.end_round(Err(LinearizeError::NoQuorum)).await;
    let answer = asked.answer().await.unwrap();
    assert_matches!(answer, Err(NotGranted::NoRound(LinearizeError::NoQuorum)));
}

#[tokio::test(start_paused = true)]
async fn failed_first_round_is_retried_at_next_tick() {
    let bench = Bench::elected(None);
    bench.log.end_round(Err(LinearizeError::NotLeader { leader: None })).await;
    assert_eq!(bench.log.rounds_begun(), 1, "an immediate retry would spin");
    bench.pass(TICK).await;
    assert_eq!(bench.log.rounds_begun(), 2);
}

#[tokio::test(start_paused = true)]
async fn round_spanning_term_change_grants_nothing() {
    for leader in [None, Some(7), Some(1)] {
        let bench = Bench::leading().await;
        let asked = bench.ask(HOST).await;
        // Even if this server leads again, another server may have led in between.
        bench.log.led_by(leader, 3).await;
        bench.log.end_round(Ok(())).await;
        let answer = asked.answer().await.unwrap();
        assert_matches!(answer, Err(NotGranted::NoRound(LinearizeError::NotLeader { .. })));
    }
}

#[tokio::test(start_paused = true)]
async fn grant_includes_entries_applied_during_round() {
    let bench = Bench::leading().await;
    let asked = bench.ask(HOST).await;
    bench.log.append(Command::Fence(FenceCommand::SetLeaseTimings { timings: Profile::Fast.timings() }));
    let applied = bench.server.state.read(|state| state.applied.revision());
    bench.log.end_round(Ok(())).await;
    let granting = asked.answer().await.unwrap().unwrap();
    assert_eq!((granting.revision, granting.lease_ms), (applied, Some(2000)));
    assert_eq!((granting.term, granting.pace.heartbeat_ms), (1, 300));
}

#[tokio::test(start_paused = true)]
async fn follower_rejects_heartbeat_without_round() {
    let bench = Bench::leading().await;
    let before = bench.log.rounds_begun();
    bench.log.led_by(Some(7), 2).await;
    let answer = bench.ask(HOST).await.answer().await.unwrap();
    let expected = LinearizeError::NotLeader { leader: Some(NodeId(7)) };
    assert_matches!(&answer, Err(NotGranted::NoRound(error)) if *error == expected);
    assert_eq!(bench.log.rounds_begun(), before);
}

#[tokio::test(start_paused = true)]
async fn host_is_declared_lost_after_heartbeat_timeout() {
    let bench = Bench::leading().await;
    bench.pass(2000).await;
    let asked = bench.ask(HOST).await;
    // The timeout counts from the receipt, not from the end of the round.
    bench.pass(1000).await;
    bench.log.end_round(Ok(())).await;
    assert!(asked.answer().await.unwrap().is_ok());
    bench.pass(W - 1000).await;
    assert_eq!(bench.log.commands(), [], "W has not elapsed");
    bench.pass(2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
}

#[tokio::test(start_paused = true)]
async fn unanswered_heartbeat_does_not_reset_timeout() {
    let bench = Bench::leading().await;
    bench.pass(W - 1000).await;
    let asked = bench.ask(HOST).await;
    bench.log.end_round(Err(LinearizeError::NoQuorum)).await;
    assert!(asked.answer().await.unwrap().is_err());
    bench.pass(1000 + 2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
}

#[tokio::test(start_paused = true)]
async fn timeout_starts_after_first_round_of_term() {
    let bench = Bench::elected(None);
    // The term's first entry is not applied yet, so the state may be stale.
    bench.pass(3 * W).await;
    assert_eq!(bench.log.commands(), []);
    bench.log.end_round(Ok(())).await;
    bench.pass(W).await;
    assert_eq!(bench.log.commands(), []);
    bench.pass(2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
}

#[tokio::test(start_paused = true)]
async fn reelection_resets_heartbeat_timeouts() {
    let bench = Bench::leading().await;
    bench.pass(W - 500).await;
    bench.log.led_by(Some(7), 2).await;
    bench.pass(TICK).await;
    bench.log.led_by(Some(1), 3).await;
    bench.pass(TICK).await;
    bench.log.end_round(Ok(())).await;
    bench.pass(W).await;
    assert_eq!(bench.log.commands(), []);
    bench.pass(2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(3)]);
}

#[tokio::test(start_paused = true)]
async fn unobserved_term_change_resets_heartbeat_timeouts() {
    let bench = Bench::leading().await;
    bench.pass(W - 500).await;
    bench.log.led_by(Some(1), 3).await;
    bench.pass(2 * TICK).await;
    bench.log.end_round(Ok(())).await;
    bench.pass(W).await;
    assert_eq!(bench.log.commands(), []);
    bench.pass(2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(3)]);
}

#[tokio::test(start_paused = true)]
async fn leader_stall_resets_heartbeat_timeouts() {
    let bench = Bench::leading().await;
    bench.pass(1000).await;
    tokio::time::advance(Duration::from_millis(3 * W)).await;
    bench.pass(W - TICK).await;
    assert_eq!(bench.log.commands(), []);
    bench.pass(3 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
}

#[tokio::test(start_paused = true)]
async fn grants_are_denied_while_node_lost_is_pending() {
    let bench = Bench::leading().await;
    let release = bench.log.hold_next();
    bench.pass(W + 2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
    let why = denied(bench.granted(HOST).await);
    assert_eq!(why, GrantDenied::DeclaringLost { node: NodeId(HOST) });
    assert!(bench.granted(OPEN).await.is_ok(), "other hosts still receive grants");
    release.send(()).unwrap();
    settle().await;
    let presence = bench.server.state.read(|state| state.nodes[&NodeId(HOST)].presence);
    assert_eq!(presence, Presence::Lost);
    let _never = bench.log.hold_next();
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::Lost { node: NodeId(HOST) });
}

#[tokio::test(start_paused = true)]
async fn unknown_outcome_is_retried_with_same_request_id() {
    let bench = Bench::leading().await;
    bench.log.next_result(ProposalResult::Failed(ProposeError::OutcomeUnknown));
    bench.log.next_result(ProposalResult::Failed(ProposeError::OutcomeUnknown));
    bench.pass(W + 2 * TICK).await;
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::DeclaringLost { node: NodeId(HOST) });
    bench.pass(1000).await;
    let proposed = bench.log.proposed();
    let requests: std::collections::BTreeSet<_> = proposed.iter().map(|(request, _)| *request).collect();
    assert_eq!((proposed.len(), requests.len()), (3, 1), "{proposed:?}");
    let _never = bench.log.hold_next();
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::Lost { node: NodeId(HOST) });
}

#[tokio::test(start_paused = true)]
async fn proposal_is_retried_after_too_many_calls() {
    let bench = Bench::leading().await;
    bench.log.next_result(ProposalResult::Outcome(Err(Rejection::TooManyCalls)));
    bench.log.next_result(ProposalResult::Outcome(Err(Rejection::TooManyCalls)));
    bench.pass(W + 2 * TICK).await;
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::DeclaringLost { node: NodeId(HOST) });
    bench.pass(1000).await;
    let presence = bench.server.state.read(|state| state.nodes[&NodeId(HOST)].presence);
    assert_eq!(presence, Presence::Lost);
}

#[tokio::test(start_paused = true)]
async fn node_lost_is_never_forwarded() {
    let bench = Bench::leading().await;
    bench.pass(W + 2 * TICK).await;
    assert_eq!((bench.log.commands(), bench.elsewhere.commands()), (vec![lost(1)], vec![]));
}

#[tokio::test(start_paused = true)]
async fn lost_host_gets_grants_after_node_back() {
    let bench = Bench::leading().await;
    bench.pass(W + 2 * TICK).await;
    let release = bench.log.hold_next();
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::Lost { node: NodeId(HOST) });
    assert_eq!(bench.log.commands(), [lost(1), back(1)]);
    assert_eq!(denied(bench.granted(HOST).await), GrantDenied::Lost { node: NodeId(HOST) });
    assert_eq!(bench.log.commands(), [lost(1), back(1)], "it is proposed once");
    release.send(()).unwrap();
    settle().await;
    assert_eq!(lease(&bench.granted(HOST).await), Some(L));
}

#[tokio::test(start_paused = true)]
async fn reported_lease_proposes_fence_armed() {
    let bench = Bench::leading().await;
    let held = bench.server.state.read(|state| state.fencing.since.unwrap());
    let asked = bench.ask_with(Heartbeat { fenced_by: Some(held), ..heartbeat(OPEN) }).await;
    bench.log.end_round(Ok(())).await;
    assert!(asked.answer().await.unwrap().is_ok());
    let node = NodeId(OPEN);
    let daemon = bench::daemon(OPEN);
    assert_eq!(bench.log.commands(), [Command::Fence(FenceCommand::FenceArmed { node, daemon, held })]);
}

/// Advances time with a slewed clock.
async fn pass_slewed(bench: &Bench, ms: u64) {
    for _ in 0..ms / TICK {
        bench.clock.slew(100);
        bench.pass(TICK).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slewed_leader_transfers_instead_of_declaring_hosts_lost() {
    let bench = Bench::leading().await;
    bench.log.voted_by(&[HERE.0, 7, 8]);
    bench.pass(3000).await;
    pass_slewed(&bench, 2000).await;
    assert_eq!(bench.members.handed_to(), [NodeId(7)], "not at every tick");
    assert_eq!(lease(&bench.granted(HOST).await), Some(L));
    pass_slewed(&bench, 2 * W).await;
    assert_eq!(bench.members.handed_to(), [NodeId(7), NodeId(8)]);
    assert_eq!(bench.log.commands(), []);
}

#[tokio::test(start_paused = true)]
async fn leader_elected_while_slewed_delays_transfer() {
    let bench = Bench::elected(None);
    bench.log.led_by(Some(7), 1).await;
    pass_slewed(&bench, 3000).await;
    bench.log.led_by(Some(1), 2).await;
    pass_slewed(&bench, 2 * TICK).await;
    bench.log.end_round(Ok(())).await;
    assert_eq!(lease(&bench.granted(HOST).await), Some(L));
    pass_slewed(&bench, 5000).await;
    assert_eq!(bench.members.handed_to(), [], "leadership would rotate if all clocks were slewed");
    pass_slewed(&bench, 6000).await;
    assert_eq!(bench.members.handed_to(), [NodeId(7)]);
    assert_eq!(bench.log.commands(), []);
}

#[tokio::test(start_paused = true)]
async fn timing_change_commits_after_old_leases_expire() {
    let bench = Bench::elected(Some(Profile::Fast.timings()));
    bench.log.end_round(Ok(())).await;
    bench.pass(2 * TICK).await;
    let set = Command::Fence(FenceCommand::SetLeaseTimings { timings: Profile::Fast.timings() });
    assert_eq!(bench.log.commands(), std::slice::from_ref(&set));
    assert_eq!(lease(&bench.granted(HOST).await), Some(2000));
    // A host may still hold a six-second lease that was granted just before the change.
    bench.pass(W - 500).await;
    assert_eq!(bench.log.commands(), std::slice::from_ref(&set));
    bench.pass(2000).await;
    let stamp = LeaderStamp { incarnation: Incarnation(1), term: 1 };
    let settles = |command: &Command| match command {
        Command::Fence(FenceCommand::CommitLeaseTimings { stamp: by, since }) => *by == stamp && since.0 > 0,
        _ => false,
    };
    assert!(bench.log.commands().iter().any(settles), "{:?}", bench.log.commands());
}

#[tokio::test(start_paused = true)]
async fn heartbeat_timeout_restarts_when_quorum_returns() {
    let bench = Bench::leading().await;
    bench.pass_without_quorum(20_000).await;
    bench.log.end_round(Ok(())).await;
    bench.pass(W - TICK).await;
    assert_eq!(bench.log.commands(), []);
    bench.pass(2 * TICK).await;
    assert_eq!(bench.log.commands(), [lost(1)]);
}
