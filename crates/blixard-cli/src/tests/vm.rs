//! `vm list`, `show`, `history` and `explain` with brief states, and with values from other versions.

use blixard_api::v1::node_verdict::{Merit, Verdict};
use blixard_api::v1::{
    ClosureRef, Desired, ExplainVmResponse, Generation, GenerationOutcome, NodeVerdict, Vm, VmStatus,
};
use serde_json::json;

use super::NOW_MS;
use super::daemon::{Daemon, Script};

pub(super) fn vm(name: &str, status: VmStatus) -> Vm {
    Vm {
        vm: name.to_owned(),
        status: status.into(),
        desired: Desired::Running.into(),
        node: "a".to_owned(),
        epoch: 3,
        generation: 2,
        running_generation: Some(2),
        source: "git+file:///home/me/infra".to_owned(),
        spec: r#"{"schema":1,"resources":{"vcpus":1,"memoryMib":256},"stopTimeoutMs":30000}"#.to_owned(),
        ..Vm::default()
    }
}

pub(super) fn generation(number: u64) -> Generation {
    Generation {
        number,
        closure: Some(ClosureRef {
            root: format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfz{number}-microvm-run"),
            nar_hash: vec![7; 32].into(),
            closure_digest: vec![8; 31].into(),
            path_count: 1500,
            nar_size: 1_130_000_000,
        }),
        drv: "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-microvm-run.drv".to_owned(),
        deployment_id: "ab".repeat(16),
        at_ms: 1_763_930_000_000 + number * 3_600_000,
        outcome: GenerationOutcome::Healthy.into(),
        deployment_number: number + 10,
        commit: "cd".repeat(20),
        by: "root on alpha".to_owned(),
    }
}

pub(super) fn shop() -> Script {
    let waiting = Vm {
        node: String::new(),
        running_generation: None,
        reason: "no host has room:\n  a: 100 MiB free".to_owned(),
        ..vm("shop/web", VmStatus::Pending)
    };
    let updating = Vm { generation: 12, ..vm("shop/db", VmStatus::Starting) };
    let newer = Vm { status: 99, ..vm("shop/of-the-future", VmStatus::Healthy) };
    Script {
        vms: vec![vm("default/hello", VmStatus::Healthy), waiting, updating, newer],
        ..Script::default()
    }
}

#[tokio::test]
async fn vm_list_prints_table() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm list").await, @"
    NAME                 STATUS     NODE   GENERATION   VCPUS   MEMORY    REASON
    default/hello        healthy    a      2            1       256 MiB
    shop/web             pending    -      2            1       256 MiB   no host has room: a: 100 MiB free
    shop/db              starting   a      2 -> 12      1       256 MiB
    shop/of-the-future   unknown    a      2            1       256 MiB
    --- exit 0
    ");
}

#[tokio::test]
async fn pending_vm_is_not_listed_on_last_node() {
    let vms = vec![vm("shop/web", VmStatus::Pending), vm("shop/db", VmStatus::Stopped)];
    let daemon = Daemon::start(Script { vms, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm list --node a").await, @"
    NAME      STATUS    NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/db   stopped   a      2            1       256 MiB
    --- exit 0
    ");
}

#[tokio::test]
async fn missing_and_invalid_values_are_null_or_unknown() {
    let vms = vec![Vm { vm: "default/bare".to_owned(), generations: vec![generation(1)], ..Vm::default() }];
    let listed = Daemon::start(Script { vms, ..Script::default() }).blixard("vm list --json").await.json();
    for (pointer, expected) in [
        ("/status", json!("unknown")),
        ("/desired", json!("unknown")),
        ("/node", json!(null)),
        ("/runningGeneration", json!(null)),
        ("/startedAtMs", json!(null)),
        ("/noStandbyReason", json!(null)),
        ("/spec", json!(null)),
        ("/generations/0/closure/closureDigest", json!(null)),
        ("/generations/0/commit", json!("cd".repeat(20))),
    ] {
        assert_eq!(listed["vms"][0].pointer(pointer), Some(&expected), "{pointer}");
    }
}

#[tokio::test]
async fn show_has_optional_fields() {
    let mut script = shop();
    script.vms[0].started_at_ms = NOW_MS - 90_000;
    script.vms[0].spec = json!({ "interfaces": [{ "kind": "user" }] }).to_string();
    script.vms.push(Vm { exit_status: Some(7), ..vm("shop/job", VmStatus::Failed) });
    let daemon = Daemon::start(script);
    for (name, expected) in [
        ("shop/web", "Reason:       no host has room:\n                  a: 100 MiB free\n"),
        ("shop/web", "Health check: -\n"),
        ("hello", "Started:      2025-11-23T23:58:30Z (1m ago)\n"),
        ("hello", "Outbound:     all\n"),
        ("shop/job", "Exit status:  7\n"),
    ] {
        let shown = daemon.blixard(&format!("vm show {name}")).await.out;
        assert!(shown.contains(expected), "{shown}");
    }
}

#[tokio::test]
async fn history_tells_the_target_from_the_running_generation() {
    let generations = vec![
        Generation {
            number: 1,
            at_ms: 86_400_000,
            outcome: GenerationOutcome::Failed.into(),
            ..Generation::default()
        },
        Generation { closure: None, ..generation(2) },
        Generation { closure: None, outcome: GenerationOutcome::Unproven.into(), ..generation(3) },
    ];
    let vms = vec![Vm { generation: 3, generations, ..vm("default/hello", VmStatus::Starting) }];
    insta::assert_snapshot!(Daemon::start(Script { vms, ..Script::default() }).blixard("vm history hello").await, @"
    GENERATION   STATE               DEPLOYED               BY              DEPLOYMENT   RUNNER   OUTCOME    COMMIT
    3            target              2025-11-23T23:33:20Z   root on alpha   13           -        unproven   cdcdcdcd
    2            running, outdated   2025-11-23T22:33:20Z   root on alpha   12           -        healthy    cdcdcdcd
    1            -                   1970-01-02T00:00:00Z   -               -            -        failed     -
    --- exit 0
    ");
}

#[tokio::test]
async fn explain_names_each_part_of_a_score() {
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
    let penalized = Merit { points: -60, replicas: -10, history: -50, ..Merit::default() };
    let verdict = |node, name: &str, verdict| NodeVerdict { node, name: name.to_owned(), verdict };
    let explained = ExplainVmResponse {
        vm: "shop/web".to_owned(),
        status: VmStatus::Pending.into(),
        waiting_on: "no eligible node: c is lost".to_owned(),
        verdicts: vec![
            verdict(2, "b", Some(Verdict::Merit(merit))),
            verdict(4, "d", Some(Verdict::Merit(penalized))),
            verdict(3, "c", Some(Verdict::Refusal("is\nlost".to_owned()))),
            verdict(9, "of-the-future", None),
        ],
        ..ExplainVmResponse::default()
    };
    let daemon = Daemon::start(Script { explained, ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm explain shop/web").await, @"
    shop/web is pending and not on any host.
    Pending because: no eligible node: c is lost
    Best node now: none is eligible

    NODE            SCORE   FREE MEMORY   REASON
    b               15      512 MiB       preferred labels (+20), affinity (+10), anti-affinity (-20), ran there last (+5), has the closure
    d               -60     0 MiB         other replicas (-10), failed there before (-50)
    c               -       -             not eligible: is lost
    of-the-future   -       -             unknown
    --- exit 0
    ");
    let json = daemon.blixard("vm explain shop/web --json").await.json();
    let score = json!({
        "points": 15, "preference": 20, "affinity": 10, "antiAffinity": -20, "replicas": 0, "history": 5,
        "freeMemoryMib": 512, "hasClosure": true,
    });
    assert_eq!(json["waitingOn"], "no eligible node: c is lost");
    assert_eq!(json["nodes"][0]["score"], score);
    assert_eq!(json["nodes"][2], json!({ "node": "c", "nodeId": 3, "refusal": "is\nlost", "score": null }));
}
