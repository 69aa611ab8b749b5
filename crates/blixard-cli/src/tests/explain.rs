//! `blixard vm explain`.

use blixard_proto::v1::node_verdict::{Merit, Verdict};
use blixard_proto::v1::{Event, ExplainVmResponse, NodeVerdict, VmStatus};

use super::daemon::{Daemon, Script};

fn explained() -> ExplainVmResponse {
    let merit = Merit {
        points: 15,
        preference: 20,
        affinity: 10,
        anti_affinity: -20,
        history: 5,
        free_memory_mib: 512,
        has_closure: true,
    };
    let verdict = |node, name: &str, verdict| NodeVerdict { node, name: name.to_owned(), verdict };
    let calls = Event {
        revision: 40,
        at_ms: 1_700_000_000_000,
        kind: "desired-set".to_owned(),
        vm: "shop/web".to_owned(),
        detail: "running".to_owned(),
        by: "uid 1000 on b".to_owned(),
        ..Event::default()
    };
    ExplainVmResponse {
        vm: "shop/web".to_owned(),
        status: VmStatus::Pending.into(),
        waiting_on: "no eligible node: c is lost".to_owned(),
        best: "b".to_owned(),
        verdicts: vec![
            verdict(2, "b", Some(Verdict::Merit(merit))),
            verdict(4, "d", Some(Verdict::Merit(Merit { history: -50, points: -50, ..Merit::default() }))),
            verdict(3, "c", Some(Verdict::Refusal("is\nlost".to_owned()))),
            verdict(9, "of-the-future", None),
        ],
        calls: Some(calls),
        ..ExplainVmResponse::default()
    }
}

#[tokio::test]
async fn explain_lists_each_node_with_reasons() {
    let daemon = Daemon::start(Script { explained: explained(), ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm explain shop/web").await, @"
    shop/web is pending and on no host.
    Asked last: desired-set: running, by uid 1000 on b, at 2023-11-14T22:13:20Z (revision 40)
    It waits: no host will do: c: is lost
    Placed now, it would go to b.

    NODE            POINTS   FREE MEMORY   BECAUSE
    b               15       512 MiB       has labels it prefers (+20), near vms it likes (+10), near vms it avoids (-20), was there last (+5), has its closure
    d               -50      0 MiB         failed there (-50)
    c               -        -             refused: is lost
    of-the-future   -        -             unknown
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"explain shop/web");
    insta::assert_snapshot!(daemon.blixard("vm explain shop/web -o json").await, @r#"
    {
      "vm": "shop/web",
      "status": "pending",
      "node": null,
      "waitingOn": "no host will do: c: is lost",
      "best": "b",
      "nodes": [
        {
          "node": "b",
          "nodeId": 2,
          "refusal": null,
          "merit": {
            "points": 15,
            "preference": 20,
            "affinity": 10,
            "antiAffinity": -20,
            "history": 5,
            "freeMemoryMib": 512,
            "hasClosure": true
          }
        },
        {
          "node": "d",
          "nodeId": 4,
          "refusal": null,
          "merit": {
            "points": -50,
            "preference": 0,
            "affinity": 0,
            "antiAffinity": 0,
            "history": -50,
            "freeMemoryMib": 0,
            "hasClosure": false
          }
        },
        {
          "node": "c",
          "nodeId": 3,
          "refusal": "is\nlost",
          "merit": null
        },
        {
          "node": "of-the-future",
          "nodeId": 9,
          "refusal": null,
          "merit": null
        }
      ],
      "asked": {
        "revision": 40,
        "atMs": 1700000000000,
        "event": "desired-set",
        "vm": "shop/web",
        "node": null,
        "nodeId": null,
        "epoch": null,
        "generation": null,
        "detail": "running",
        "by": "uid 1000 on b"
      }
    }
    --- exit 0
    "#);
}

#[tokio::test]
async fn explain_names_host_of_running_vm() {
    let there = ExplainVmResponse { node: "b".to_owned(), status: VmStatus::Healthy.into(), ..explained() };
    let there = ExplainVmResponse { waiting_on: String::new(), best: String::new(), ..there };
    let daemon = Daemon::start(Script { explained: there, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm explain shop/web").await, @"
    shop/web is healthy on b.
    Asked last: desired-set: running, by uid 1000 on b, at 2023-11-14T22:13:20Z (revision 40)
    Placed now, it would find no host.

    NODE            POINTS   FREE MEMORY   BECAUSE
    b               15       512 MiB       has labels it prefers (+20), near vms it likes (+10), near vms it avoids (-20), was there last (+5), has its closure
    d               -50      0 MiB         failed there (-50)
    c               -        -             refused: is lost
    of-the-future   -        -             unknown
    --- exit 0
    ");
}
