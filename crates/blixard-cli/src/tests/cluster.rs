//! `cluster`, `events`, `gc` and `rebalance` with unreachable nodes, unfinished work and compacted events.

use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{
    CollectGarbageResponse, Compacted, Event, ForgottenGeneration, HostShare, MemberReport, MemberRole,
    MemberStatus, RebalanceResponse, RemoveNodeResponse, StatusResponse, StorageUse, TokenInfo, VmMove,
    WatchResponse,
};

use super::daemon::{Daemon, Script};

fn status() -> StatusResponse {
    let storage = StorageUse { log_bytes: 5 << 20, free_bytes: 9 << 30, ..StorageUse::default() };
    let report = |applied_index| MemberReport {
        version: "0.1.0".to_owned(),
        term: 4,
        applied_index,
        snapshot_index: Some(100),
        storage: Some(storage),
        digest: vec![0xcd; 32].into(),
        ..MemberReport::default()
    };
    let member = |node: u64, role: MemberRole, report| MemberStatus {
        node,
        name: format!("n{node}"),
        address: format!("n{node}:7440"),
        role: role.into(),
        report,
        ..MemberStatus::default()
    };
    let gone = MemberStatus {
        unreachable: "no answer\nwithin 2 s".to_owned(),
        ..member(3, MemberRole::Learner, None)
    };
    StatusResponse {
        cluster_id: "0123456789abcdef".repeat(2),
        node_name: "n1".to_owned(),
        term: 4,
        leader: Some(2),
        leader_name: "n2".to_owned(),
        authority: vec![0xab; 32].into(),
        members: vec![
            member(1, MemberRole::Voter, Some(report(110))),
            member(2, MemberRole::Voter, Some(report(120))),
            gone,
        ],
        ..StatusResponse::default()
    }
}

fn events() -> Vec<WatchResponse> {
    let placed = Event {
        revision: 7,
        at_ms: 1_700_000_000_000,
        kind: "placed".to_owned(),
        vm: "shop/web".to_owned(),
        node: Some(1),
        node_name: "a".to_owned(),
        epoch: Some(2),
        ..Event::default()
    };
    let failed = Event {
        revision: 8,
        kind: "failed".to_owned(),
        detail: "exit\n1".to_owned(),
        by: "root on a".to_owned(),
        ..placed.clone()
    };
    [Answer::Event(placed), Answer::Event(failed), Answer::CaughtUp(9)]
        .map(|answer| WatchResponse { answer: Some(answer), incarnation: 1 })
        .to_vec()
}

#[tokio::test]
async fn unreachable_server_is_shown_with_reason() {
    let daemon = Daemon::start(Script { status: status(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("cluster status --digest").await, @"
    Cluster 0123456789abcdef0123456789abcdef, term 4, leader: n2
    CA fingerprint abababababababababababababababababababababababababababababababab

    NAME   ROLE      ADDRESS   APPLIED   LAG   SNAPSHOT   LOG     FREE       STATE
    n1     voter     n1:7440   110       10    100        5 MiB   9216 MiB   ok cdcdcdcdcdcd
    n2     leader    n2:7440   120       0     100        5 MiB   9216 MiB   ok cdcdcdcdcdcd
    n3     learner   n3:7440   -         -     -          -       -          unreachable: no answer within 2 s
    --- exit 0
    ");
}

#[tokio::test]
async fn unfinished_removal_fails_with_reason() {
    let waiting_on = "too few of the other servers answer".to_owned();
    let removed = RemoveNodeResponse { waiting_on, ..RemoveNodeResponse::default() };
    let daemon = Daemon::start(Script { removed, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node remove n3").await, @"
    n3: leaving
    --- stderr
    waiting up to 1m for n3 to leave the cluster
    error: node n3 has not been removed yet: too few of the other servers answer
    --- exit 8
    ");
}

#[tokio::test]
async fn events_print_one_line_each() {
    let daemon = Daemon::start(Script { watched: events(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("events --after 6").await, @"
    7 2023-11-14T22:13:20Z placed shop/web node a epoch 2
    8 2023-11-14T22:13:20Z failed shop/web node a epoch 2: exit 1 (by root on a)
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("watch -o json").await, @r#"
    {"after":"7","incarnation":1,"revision":7,"atMs":1700000000000,"event":"placed","vm":"shop/web","node":"a","nodeId":1,"epoch":2,"generation":null,"detail":null,"by":null}
    {"after":"8","incarnation":1,"revision":8,"atMs":1700000000000,"event":"failed","vm":"shop/web","node":"a","nodeId":1,"epoch":2,"generation":null,"detail":"exit\n1","by":"root on a"}
    --- exit 0
    "#);
    daemon.blixard("events -f --since 120").await;
    insta::assert_snapshot!(daemon.calls(), @"
    watch after Some(6) of 1 known only true
    watch after None of 0 known only false
    watch after Some(120) of 1 known only false
    ");
}

#[tokio::test]
async fn compacted_events_name_the_revision_to_continue_with() {
    let forgotten =
        WatchResponse { answer: Some(Answer::Compacted(Compacted { oldest: 40 })), incarnation: 1 };
    let daemon = Daemon::start(Script { watched: vec![forgotten], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("watch --since 6").await, @"
    --- stderr
    error: events up to revision 40 have been compacted
    hint: get the current state with `blixard vm list`, then continue with `--after 40`
    --- exit 6
    ");
}

#[tokio::test]
async fn incomplete_revision_is_not_printed() {
    let event = |revision: u64, vm: &str| {
        let event = Event { revision, kind: "deleted".to_owned(), vm: vm.to_owned(), ..Event::default() };
        WatchResponse { answer: Some(Answer::Event(event)), incarnation: 1 }
    };
    let watched = vec![event(1, "shop/a"), event(1, "shop/b"), event(2, "shop/c")];
    let daemon = Daemon::start(Script { watched, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("watch").await, @"
    1 1970-01-01T00:00:00Z deleted shop/a
    1 1970-01-01T00:00:00Z deleted shop/b
    --- exit 0
    ");
}

#[tokio::test]
async fn bootstrap_server_is_shown_with_its_name() {
    let mut status = StatusResponse { node: 1, ..status() };
    status.members.truncate(1);
    (status.members[0].name, status.members[0].address) = (String::new(), String::new());
    let ran = Daemon::start(Script { status, ..Script::default() }).blixard("cluster status").await;
    assert!(ran.out.contains("\nn1     voter   - "), "{ran}");
}

#[tokio::test]
async fn event_of_a_removed_node_is_found_by_its_id() {
    let mut watched = events();
    if let Some(Answer::Event(event)) = &mut watched[0].answer {
        event.node = Some(2);
        event.node_name.clear();
    }
    let ran = Daemon::start(Script { watched, ..Script::default() }).blixard("watch --node 2").await;
    assert_eq!(ran.out, "7 2023-11-14T22:13:20Z placed shop/web node #2 epoch 2\n");
}

#[tokio::test]
async fn failover_pause_and_resume_warn_about_unreachable_hosts() {
    let daemon = Daemon::start(Script::default());
    insta::assert_snapshot!(daemon.blixard("cluster failover pause").await, @"
    failover paused until `blixard cluster failover resume`
    --- stderr
    warning: n3: the pause is not confirmed, so the lease may still expire
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("cluster failover resume").await, @"
    failover resumed
    --- stderr
    warning: n3: no automatic failover until a new lease deadline is confirmed
    --- exit 0
    ");
}

#[tokio::test]
async fn gc_accepts_large_response() {
    // 5 MiB exceeds gRPC's default message limit.
    let root = "x".repeat(1 << 10);
    let one = ForgottenGeneration { vm: "shop/web".to_owned(), generation: 1, root, nar_size: 0 };
    let collected =
        CollectGarbageResponse { forgotten: vec![one; 5 << 10], ..CollectGarbageResponse::default() };
    let daemon = Daemon::start(Script { collected, ..Script::default() });
    let ran = daemon.blixard("gc --keep 1").await;
    assert!(ran.out.contains("and 5119 more like it"), "{}{}", ran.out, ran.err);
    assert_eq!(ran.code, 0, "{}", ran.err);
}

#[tokio::test]
async fn unfinished_rebalance_fails_only_if_it_waits() {
    let rebalanced = RebalanceResponse {
        moves: vec![VmMove {
            vm: "shop/web".to_owned(),
            from: "a".to_owned(),
            to: "b".to_owned(),
            because: "constraint does\nnot match".to_owned(),
        }],
        hosts: vec![HostShare { node: "a".to_owned(), now: 900, then: 454 }],
        unfinished: 1,
        ..RebalanceResponse::default()
    };
    let daemon = Daemon::start(Script { rebalanced, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("rebalance --max-parallel 2").await, @"
    VM         FROM   TO   REASON
    shop/web   a      b    constraint does not match

    NODE   MEMORY BEFORE   AFTER
    a      90 %            45 %
    --- stderr
    waiting up to 30m for the moved VMs to become healthy
    error: 1 of 1 move did not finish
    hint: the rebalance continues when they are healthy; cancel it with `blixard rebalance --stop`
    --- exit 8
    ");
    for flag in ["--no-wait", "--stop"] {
        let ran = daemon.blixard(&format!("rebalance {flag}")).await;
        assert_eq!((ran.code, ran.err.as_str()), (0, ""), "{flag}");
    }
    insta::assert_snapshot!(daemon.calls(), @"
    rebalance dry false stop false, 2 at a time, wait 1800000 ms, id of 16 bytes
    rebalance dry false stop false, 1 at a time, wait 0 ms, id of 16 bytes
    rebalance dry false stop true, 1 at a time, wait 0 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn moves_in_progress_are_not_called_balanced() {
    let rebalanced = RebalanceResponse { under_way: 3, ..RebalanceResponse::default() };
    let daemon = Daemon::start(Script { rebalanced, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("rebalance --dry-run").await, @"
    nothing else to move; earlier moves in progress: 3
    --- exit 0
    ");
}

#[tokio::test]
async fn used_join_token_is_not_listed_as_expired() {
    let tokens = vec![TokenInfo { expired: true, used_by: "b".to_owned(), ..TokenInfo::default() }];
    let listed =
        Daemon::start(Script { tokens, ..Script::default() }).blixard("cluster token list").await.out;
    assert!(listed.contains(" used ") && !listed.contains("expired"), "{listed}");
}
