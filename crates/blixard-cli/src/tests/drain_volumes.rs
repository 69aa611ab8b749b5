//! `blixard node drain --move-volumes`.

use std::ops::Range;

use blixard_api::v1::{MoveVolumesResponse, NodeState, Operation, RemainingVm, SetAdmissionResponse};
use tonic::Status;

use super::Run;
use super::daemon::{Daemon, Script};
use super::moves::{Moves, failed, moved, moving};

fn leaving(id: u64, vm: &str) -> RemainingVm {
    RemainingVm { vm: vm.to_owned(), operation: Some(moving(id, vm)), ..RemainingVm::default() }
}

fn blocked(vm: &str) -> RemainingVm {
    RemainingVm { vm: vm.to_owned(), operation: None, reason: "no host has room".to_owned(), blocked: true }
}

/// One value for each of these replicas of `shop/db`. Their operations have the IDs from `first_id` on.
fn replicas<T>(indices: Range<u64>, first_id: u64, make: fn(u64, &str) -> T) -> Vec<T> {
    indices.map(|index| make(first_id + index, &format!("shop/db-{index}"))).collect()
}

/// A drain in which each poll finds the next list of VMs.
fn moves(polls: Vec<Vec<RemainingVm>>, operations: Vec<Operation>) -> Moves {
    let moves = Moves { operations, ..Moves::default() };
    let responses = polls.into_iter().map(|vms| MoveVolumesResponse { draining: true, vms });
    moves.drain.lock().extend(responses.map(Ok));
    moves
}

async fn drain(moves: &Moves, flags: &str) -> Run {
    let admitted = SetAdmissionResponse {
        node: "a".to_owned(),
        state: NodeState::Draining.into(),
        ..Default::default()
    };
    let daemon = Daemon::start(Script { admitted, moves: Some(moves.clone()), ..Script::default() });
    daemon.polling(&format!("node drain a --move-volumes {flags}")).await
}

#[tokio::test]
async fn small_drain_prints_each_move_once() {
    let first = vec![leaving(1, "shop/db"), blocked("shop/mail")];
    let polls = vec![first.clone(), first, vec![leaving(2, "shop/mail")], Vec::new()];
    let moves = moves(polls, vec![moved(1, "shop/db"), moved(2, "shop/mail")]);
    insta::assert_snapshot!(drain(&moves, "").await, @"
    a: drained, 0 VMs
    --- stderr
    shop/db: moving from a to b, with a restart
    shop/mail stays for now: no host has room
    shop/db: move 1: copying
    shop/db: moved from a to b, with a restart
    shop/mail: moving from a to b, with a restart
    shop/mail: move 2: copying
    shop/mail: moved from a to b, with a restart
    --- exit 0
    ");
    assert_eq!(*moves.dry_runs.lock(), [false, true, true, true]);
}

/// Each of 14 replicas fails to move once, and then moves.
fn large_drain() -> Moves {
    let polls = vec![
        replicas(0..14, 100, leaving),
        replicas(0..14, 200, leaving),
        replicas(7..14, 200, leaving),
        Vec::new(),
    ];
    moves(polls, [replicas(0..14, 100, failed), replicas(0..14, 200, moved)].concat())
}

#[tokio::test]
async fn large_drain_prints_equal_lines_and_failures_once() {
    insta::assert_snapshot!(drain(&large_drain(), "--max-parallel 14").await, @"
    a: drained, 0 VMs
    --- stderr
    shop/db-0: moving from a to b, with a restart
    leaving out lines like those above; `-o wide` prints all
    move 100 of shop/db-0 has failed: the disk is full
    shop/db-0: moved from a to b, with a restart
    7 of 14 VMs are done
    --- exit 0
    ");
}

#[tokio::test]
async fn wide_drain_prints_every_move_and_failure() {
    let ran = drain(&large_drain(), "-o wide").await;
    let counts = [": moving ", " has failed: ", ": moved "].map(|text| ran.err.matches(text).count());
    assert_eq!(counts, [28, 14, 14], "{ran}");
}

#[tokio::test]
async fn no_wait_lists_the_moves_that_have_begun() {
    let ran = drain(&moves(vec![vec![leaving(1, "shop/db")]], Vec::new()), "--no-wait").await;
    assert_eq!(ran.out, "a: draining, 1 VM\n  shop/db moves from a to b, with a restart\n", "{ran}");
}

#[tokio::test]
async fn drain_stops_when_only_blocked_vms_remain() {
    insta::assert_snapshot!(drain(&moves(vec![vec![blocked("shop/db")]], Vec::new()), "").await, @"
    a: draining, 1 VM
      shop/db stays: no host has room
    --- stderr
    shop/db stays for now: no host has room
    error: 1 VM cannot move away from a
    hint: the drain continues in the background; cancel it with `blixard node uncordon a`
    --- exit 8
    ");
}

#[tokio::test]
async fn drain_with_a_deadline_waits_for_blocked_vms() {
    let mut polls = vec![vec![blocked("shop/db")]; 10];
    polls.push(Vec::new());
    assert_eq!(drain(&moves(polls, Vec::new()), "--deadline 10m").await.code, 0);
}

#[tokio::test]
async fn drain_stops_after_three_failed_moves_of_a_vm() {
    let mut polls: Vec<_> = (1..=4).map(|id| vec![leaving(id, "shop/db")]).collect();
    polls.push(Vec::new());
    let ran = drain(&moves(polls, (1..=4).map(|id| failed(id, "shop/db")).collect()), "").await;
    assert!(ran.code == 8 && ran.err.matches("has failed").count() == 3, "{ran}");
}

#[tokio::test]
async fn drain_outlasts_an_election_but_not_its_cancellation() {
    let moves = moves(vec![vec![blocked("shop/db")]], Vec::new());
    let cancelled = MoveVolumesResponse { draining: false, vms: vec![blocked("shop/db")] };
    moves.drain.lock().extend([Err(Status::unavailable("no leader")), Ok(cancelled)]);
    let ran = drain(&moves, "").await;
    assert!(ran.code == 8 && ran.err.ends_with("the drain of a was cancelled\n"), "{ran}");
}
