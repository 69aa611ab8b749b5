//! `blixard cluster …`, `blixard node remove`, `blixard events` and `blixard watch`.

use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{Compacted, Event, MemberReport, MemberRole, MemberStatus, RemoveNodeResponse};
use blixard_api::v1::{StatusResponse, StorageUse, WatchResponse};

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
async fn token_create_prints_only_token() {
    let daemon = Daemon::start(Script::default());
    let made = daemon.blixard("cluster token create --ttl 10m --role server --role builder").await;
    insta::assert_snapshot!(made, @"
    blixard1.x
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"token [1, 3] for 600000 ms, id of 16 bytes");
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
    let removed = RemoveNodeResponse { gone: true, ..RemoveNodeResponse::default() };
    let daemon = Daemon::start(Script { removed, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("node remove n3").await, @"
    n3: removed
    --- stderr
    waiting up to 1m for n3 to leave the cluster
    --- exit 0
    ");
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
async fn events_print_one_line_each_and_report_compaction() {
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
    insta::assert_snapshot!(daemon.calls(), @"
    watch after Some(6) of 1 known only true
    watch after None of 0 known only false
    ");
    let forgotten =
        WatchResponse { answer: Some(Answer::Compacted(Compacted { oldest: 40 })), incarnation: 1 };
    let daemon = Daemon::start(Script { watched: vec![forgotten], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("watch --since 6").await, @"
    --- stderr
    error: events up to revision 40 have been compacted
    hint: get the current state with `blixard vm list`, then continue with `--after 40`
    --- exit 6
    ");
    insta::assert_snapshot!(daemon.blixard("watch --since 900").await, @"
    --- stderr
    error: revision 900 does not exist: it is in the future, or was lost in a recovery
    hint: get the current state with `blixard vm list`, then continue with `--after 40`
    --- exit 6
    ");
}

#[tokio::test]
async fn revisions_include_incarnation_after_recovery() {
    let watched = events().into_iter().map(|response| WatchResponse { incarnation: 2, ..response }).collect();
    let daemon = Daemon::start(Script { watched, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("events --after 2/6").await, @"
    2/7 2023-11-14T22:13:20Z placed shop/web node a epoch 2
    2/8 2023-11-14T22:13:20Z failed shop/web node a epoch 2: exit 1 (by root on a)
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"watch after Some(6) of 2 known only true");
    let ended = WatchResponse { answer: Some(Answer::Compacted(Compacted { oldest: 4 })), incarnation: 2 };
    let daemon = Daemon::start(Script { watched: vec![ended], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("watch --after 6").await, @"
    --- stderr
    error: the cluster was recovered after revision 6, so later events may be lost
    hint: get the current state with `blixard vm list`, then continue with `--after 2/4`
    --- exit 6
    ");
}

#[tokio::test]
async fn list_position_is_accepted_by_after() {
    let daemon = Daemon::start(Script { recoveries: 1, ..Script::default() });
    let listed = daemon.blixard("vm list -o json").await;
    insta::assert_snapshot!(listed, @r#"
    {
      "vms": [],
      "revision": 42,
      "incarnation": 2,
      "after": "2/42"
    }
    --- exit 0
    "#);
    let listed: serde_json::Value = serde_json::from_str(&listed.out).unwrap();
    let after = listed["after"].as_str().unwrap();
    assert_eq!(daemon.blixard(&format!("events --after {after}")).await.code, 0);
    insta::assert_snapshot!(daemon.calls(), @r#"
    list ""
    watch after Some(42) of 2 known only true
    "#);
}

#[tokio::test]
async fn events_are_filtered_by_vm_and_node() {
    let event = |revision, vm: &str, node: u64| {
        let (at_ms, kind, node_name) = (0, "placed".to_owned(), if node == 1 { "a" } else { "" }.to_owned());
        let placed = Event {
            revision,
            at_ms,
            kind,
            vm: vm.to_owned(),
            node: Some(node),
            node_name,
            ..Event::default()
        };
        WatchResponse { answer: Some(Answer::Event(placed)), incarnation: 1 }
    };
    let all = WatchResponse { answer: Some(Answer::CaughtUp(3)), incarnation: 1 };
    let watched = vec![event(1, "shop/web", 1), event(2, "default/web", 1), event(3, "shop/web", 2), all];
    let daemon = Daemon::start(Script { watched, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("events --vm shop/web").await, @"
    1 1970-01-01T00:00:00Z placed shop/web node a
    3 1970-01-01T00:00:00Z placed shop/web node #2
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("watch --node a").await, @"
    1 1970-01-01T00:00:00Z placed shop/web node a
    2 1970-01-01T00:00:00Z placed default/web node a
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("watch --node 2 --vm shop/web").await, @"
    3 1970-01-01T00:00:00Z placed shop/web node #2
    --- exit 0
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
async fn events_since_filters_by_time() {
    let daemon = Daemon::start(Script { watched: events(), ..Script::default() });
    for (since, lines) in [("1h", 0), ("3years", 2), ("2023-11-14T22:13:20Z", 2), ("2023-11-14T22:13:21Z", 0)]
    {
        assert_eq!(
            daemon.blixard(&format!("events --since {since}")).await.out.lines().count(),
            lines,
            "{since}"
        );
    }
    daemon.blixard("events -f --since 120").await;
    assert!(daemon.calls().ends_with("watch after Some(120) of 1 known only false"));
}

#[tokio::test]
async fn unknown_node_in_filter_exits_with_5() {
    let daemon =
        Daemon::start(Script { watched: events(), nodes: super::node::nodes(), ..Script::default() });
    for command in ["events", "watch", "vm list"] {
        assert_eq!(daemon.blixard(&format!("{command} --node nope")).await.code, 5, "{command}");
        assert_eq!(daemon.blixard(&format!("{command} --node witness")).await.code, 0, "{command}");
    }
}
