//! `blixard vm explain`.

use blixard_api::v1::node_verdict::{Merit, Verdict};
use blixard_api::v1::{Event, ExplainVmResponse, NodeVerdict, VmStatus};

use super::daemon::{Daemon, Script};

fn explained() -> ExplainVmResponse {
    let merit = Merit {
        points: 15,
        preference: 20,
        affinity: 10,
        anti_affinity: -20,
        replicas: 0,
        history: 5,
        free_memory_mib: 512,
        has_closure: true,
    };
    let verdict = |node, name: &str, verdict| NodeVerdict { node, name: name.to_owned(), verdict };
    let asked = Event {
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
        asked: Some(asked),
        ..ExplainVmResponse::default()
    }
}

fn daemon() -> Daemon {
    Daemon::start(Script { explained: explained(), ..Script::default() })
}

#[tokio::test]
async fn explain_lists_each_node_with_reasons() {
    let daemon = daemon();
    insta::assert_snapshot!(daemon.blixard("vm explain shop/web").await, @"
    shop/web is pending and not on any host.
    Last change: desired-set: running, by uid 1000 on b, at 2023-11-14T22:13:20Z (revision 40)
    Pending because: no eligible node: c is lost
    Best node now: b

    NODE            SCORE   FREE MEMORY   REASON
    b               15      512 MiB       preferred labels (+20), affinity (+10), anti-affinity (-20), ran there last (+5), has the closure
    d               -50     0 MiB         failed there before (-50)
    c               -       -             not eligible: is lost
    of-the-future   -       -             unknown
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.calls(), @"explain shop/web");
}

#[tokio::test]
async fn explain_shows_penalty_for_other_replicas() {
    let merit = Merit { replicas: -10, points: -10, ..Merit::default() };
    let verdicts = vec![NodeVerdict { node: 2, name: "b".to_owned(), verdict: Some(Verdict::Merit(merit)) }];
    let daemon = Daemon::start(Script {
        explained: ExplainVmResponse { verdicts, ..explained() },
        ..Script::default()
    });
    let output = daemon.blixard("vm explain shop/web").await.to_string();
    assert!(output.contains("other replicas (-10)"), "{output}");
}

#[tokio::test]
async fn explain_json_has_scores_and_last_change() {
    insta::assert_snapshot!(daemon().blixard("vm explain shop/web -o json").await, @r#"
    {
      "vm": "shop/web",
      "status": "pending",
      "node": null,
      "waitingOn": "no eligible node: c is lost",
      "best": "b",
      "nodes": [
        {
          "node": "b",
          "nodeId": 2,
          "refusal": null,
          "score": {
            "points": 15,
            "preference": 20,
            "affinity": 10,
            "antiAffinity": -20,
            "replicas": 0,
            "history": 5,
            "freeMemoryMib": 512,
            "hasClosure": true
          }
        },
        {
          "node": "d",
          "nodeId": 4,
          "refusal": null,
          "score": {
            "points": -50,
            "preference": 0,
            "affinity": 0,
            "antiAffinity": 0,
            "replicas": 0,
            "history": -50,
            "freeMemoryMib": 0,
            "hasClosure": false
          }
        },
        {
          "node": "c",
          "nodeId": 3,
          "refusal": "is\nlost",
          "score": null
        },
        {
          "node": "of-the-future",
          "nodeId": 9,
          "refusal": null,
          "score": null
        }
      ],
      "lastChange": {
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
    Last change: desired-set: running, by uid 1000 on b, at 2023-11-14T22:13:20Z (revision 40)
    Best node now: none is eligible

    NODE            SCORE   FREE MEMORY   REASON
    b               15      512 MiB       preferred labels (+20), affinity (+10), anti-affinity (-20), ran there last (+5), has the closure
    d               -50     0 MiB         failed there before (-50)
    c               -       -             not eligible: is lost
    of-the-future   -       -             unknown
    --- exit 0
    ");
}
