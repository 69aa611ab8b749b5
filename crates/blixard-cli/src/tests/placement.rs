//! `rebalance` and `cluster preemption`.

use blixard_api::v1::{HostShare, RebalanceResponse, VmMove};

use super::daemon::{Daemon, Script};

fn moves(unfinished: u64) -> Script {
    let one = |vm: &str, because: &str| VmMove {
        vm: vm.to_owned(),
        from: "a".to_owned(),
        to: "b".to_owned(),
        because: because.to_owned(),
    };
    let share = |node: &str, now, then| HostShare { node: node.to_owned(), now, then };
    let rebalanced = RebalanceResponse {
        moves: vec![one("shop/web", "constraint does\nnot match"), one("shop/db", "its host is 90 % full")],
        hosts: vec![share("a", 900, 454), share("b", 0, 450)],
        unfinished,
        under_way: 0,
        revision: 42,
    };
    Script { rebalanced, ..Script::default() }
}

#[tokio::test]
async fn rebalance_dry_run_shows_moves_with_reasons() {
    let daemon = Daemon::start(moves(0));
    insta::assert_snapshot!(daemon.blixard("rebalance --dry-run").await, @"
    VM         FROM   WOULD MOVE TO   REASON
    shop/web   a      b               constraint does not match
    shop/db    a      b               its host is 90 % full

    NODE   MEMORY BEFORE   AFTER
    a      90 %            45 %
    b      0 %             45 %
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("rebalance --dry-run -o json").await, @r#"
    {
      "moves": [
        {
          "vm": "shop/web",
          "from": "a",
          "to": "b",
          "reason": "constraint does\nnot match"
        },
        {
          "vm": "shop/db",
          "from": "a",
          "to": "b",
          "reason": "its host is 90 % full"
        }
      ],
      "hosts": [
        {
          "node": "a",
          "nowPercent": 90.0,
          "thenPercent": 45.4
        },
        {
          "node": "b",
          "nowPercent": 0.0,
          "thenPercent": 45.0
        }
      ],
      "unfinished": 0,
      "underWay": 0
    }
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.calls(), @"
    rebalance dry true stop false, 1 at a time, wait 0 ms, id of 16 bytes
    rebalance dry true stop false, 1 at a time, wait 0 ms, id of 16 bytes
    ");
}

#[tokio::test]
async fn unfinished_rebalance_exits_with_8() {
    let daemon = Daemon::start(moves(1));
    insta::assert_snapshot!(daemon.blixard("rebalance --max-parallel 2").await, @"
    VM         FROM   TO   REASON
    shop/web   a      b    constraint does not match
    shop/db    a      b    its host is 90 % full

    NODE   MEMORY BEFORE   AFTER
    a      90 %            45 %
    b      0 %             45 %
    --- stderr
    waiting up to 30m for the moved VMs to become healthy
    error: 1 of 2 moves have not finished
    hint: the rebalance continues when they are healthy; cancel it with `blixard rebalance --stop`
    --- exit 8
    ");
    insta::assert_snapshot!(daemon.blixard("rebalance --no-wait").await, @"
    VM         FROM   TO   REASON
    shop/web   a      b    constraint does not match
    shop/db    a      b    its host is 90 % full

    NODE   MEMORY BEFORE   AFTER
    a      90 %            45 %
    b      0 %             45 %
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("rebalance --stop").await, @"
    rebalance cancelled; moves in progress will finish
    --- exit 0
    ");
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
async fn preemption_without_argument_shows_setting() {
    let mut script = Script::default();
    script.status.preemption = Some(true);
    let daemon = Daemon::start(script);
    assert_eq!(daemon.blixard("cluster preemption --json").await.json()["on"], true);
    assert_eq!(daemon.calls(), "");
}
