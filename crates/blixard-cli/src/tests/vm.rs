//! `blixard vm list`, `show` and `history`.

use blixard_api::v1::{ClosureRef, Desired, Generation, GenerationOutcome, Vm, VmStatus};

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
    insta::assert_snapshot!(daemon.calls(), @r#"list """#);
}

#[tokio::test]
async fn vm_list_filters_by_tenant() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm list --tenant shop").await, @"
    NAME                 STATUS     NODE   GENERATION   VCPUS   MEMORY    REASON
    shop/web             pending    -      2            1       256 MiB   no host has room: a: 100 MiB free
    shop/db              starting   a      2 -> 12      1       256 MiB
    shop/of-the-future   unknown    a      2            1       256 MiB
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm list --tenant other").await, @"
    --- stderr
    no VMs
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm list --tenant other -o json").await, @r#"
    {
      "vms": [],
      "revision": 42,
      "incarnation": 1,
      "after": "42"
    }
    --- exit 0
    "#);
    insta::assert_snapshot!(daemon.blixard("vm list --tenant OTHER").await, @r#"
    --- stderr
    error: invalid value 'OTHER' for '--tenant <TENANT>': the tenant name "OTHER" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit

    For more information, try '--help'.
    --- exit 2
    "#);
}

#[tokio::test]
#[expect(clippy::too_many_lines, reason = "one snapshot of the whole JSON")]
async fn vm_list_json_has_all_fields() {
    let hello =
        Vm { generations: vec![generation(1), generation(2)], ..vm("default/hello", VmStatus::Healthy) };
    let bare = Vm { vm: "default/bare".to_owned(), ..Vm::default() };
    let daemon = Daemon::start(Script { vms: vec![hello, bare], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("-o json vm list").await, @r#"
    {
      "vms": [
        {
          "vm": "default/hello",
          "status": "healthy",
          "desired": "running",
          "node": "a",
          "address": null,
          "dnsName": null,
          "ports": [],
          "epoch": 3,
          "generation": 2,
          "runningGeneration": 2,
          "reason": null,
          "source": "git+file:///home/me/infra",
          "startedAtMs": null,
          "finished": false,
          "exitStatus": null,
          "failures": 0,
          "desiredStateRequests": 0,
          "closureOn": [],
          "noStandbyReason": null,
          "generations": [
            {
              "number": 1,
              "deployment": "abababababababababababababababab",
              "deploymentNumber": 11,
              "commit": "cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd",
              "outcome": "healthy",
              "atMs": 1763933600000,
              "by": "root on alpha",
              "drv": "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-microvm-run.drv",
              "closure": {
                "root": "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfz1-microvm-run",
                "narHash": "sha256-BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=",
                "closureDigest": null,
                "pathCount": 1500,
                "narSize": 1130000000
              }
            },
            {
              "number": 2,
              "deployment": "abababababababababababababababab",
              "deploymentNumber": 12,
              "commit": "cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd",
              "outcome": "healthy",
              "atMs": 1763937200000,
              "by": "root on alpha",
              "drv": "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-microvm-run.drv",
              "closure": {
                "root": "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfz2-microvm-run",
                "narHash": "sha256-BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=",
                "closureDigest": null,
                "pathCount": 1500,
                "narSize": 1130000000
              }
            }
          ],
          "spec": {
            "resources": {
              "memoryMib": 256,
              "vcpus": 1
            },
            "schema": 1,
            "stopTimeoutMs": 30000
          }
        },
        {
          "vm": "default/bare",
          "status": "unknown",
          "desired": "unknown",
          "node": null,
          "address": null,
          "dnsName": null,
          "ports": [],
          "epoch": 0,
          "generation": 0,
          "runningGeneration": null,
          "reason": null,
          "source": "",
          "startedAtMs": null,
          "finished": false,
          "exitStatus": null,
          "failures": 0,
          "desiredStateRequests": 0,
          "closureOn": [],
          "noStandbyReason": null,
          "generations": [],
          "spec": null
        }
      ],
      "revision": 42,
      "incarnation": 1,
      "after": "42"
    }
    --- exit 0
    "#);
}

#[tokio::test]
async fn vm_show_lists_generations_newest_first() {
    let hello =
        Vm { generations: vec![generation(1), generation(2)], ..vm("default/hello", VmStatus::Healthy) };
    let daemon = Daemon::start(Script { vms: vec![hello], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm show hello").await, @"
    Name:         default/hello
    Status:       healthy
    Desired:      running
    Node:         a
    Generation:   2
    Deployed:     2025-11-23T22:33:20Z (1h26m ago)
    Deployment:   12
    Resources:    1 vCPU, 256 MiB of memory
    Interfaces:   -
    Volumes:      -
    Health check: -
    Labels:       -
    Epoch:        3
    Failures:     0
    Source:       git+file:///home/me/infra

    GENERATION   DEPLOYED               SIZE       PATHS   RUNNER
    2            2025-11-23T22:33:20Z   1078 MiB   1500    /nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfz2-microvm-run
    1            2025-11-23T21:33:20Z   1078 MiB   1500    /nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfz1-microvm-run
    --- exit 0
    ");
}

#[tokio::test]
async fn vm_name_defaults_to_default_tenant() {
    let daemon = Daemon::start(shop());
    assert_eq!(daemon.blixard("vm show hello").await.out, daemon.blixard("vm show default/hello").await.out);
    insta::assert_snapshot!(daemon.blixard("vm show shop/web").await, @"
    Name:         shop/web
    Status:       pending
    Reason:       no host has room:
                      a: 100 MiB free
    Desired:      running
    Node:         -
    Generation:   2
    Resources:    1 vCPU, 256 MiB of memory
    Interfaces:   -
    Volumes:      -
    Health check: -
    Labels:       -
    Epoch:        3
    Failures:     0
    Source:       git+file:///home/me/infra
    --- exit 0
    ");
    insta::assert_snapshot!(daemon.blixard("vm show web").await, @"
    --- stderr
    error: VM default/web not found
    hint: list the VMs with `blixard vm list`
    hint: did you mean shop/web?
    --- exit 5
    ");
}

#[tokio::test]
async fn invalid_name_fails_before_any_call() {
    let daemon = Daemon::start(shop());
    insta::assert_snapshot!(daemon.blixard("vm show Hello").await, @r#"
    --- stderr
    error: invalid value 'Hello' for '<VM>': the VM name "Hello" must be lower-case letters, digits and `-`, beginning and ending with a letter or digit

    For more information, try '--help'.
    --- exit 2
    "#);
    insta::assert_snapshot!(daemon.blixard("vm stop a/b/c").await, @r#"
    --- stderr
    error: invalid value 'a/b/c' for '[VM]...': "a/b/c" is not a valid VM name: expected `name` or `tenant/name`; each name must be lower-case letters, digits and `-`, beginning and ending with a letter or digit

    For more information, try '--help'.
    --- exit 2
    "#);
    assert_eq!(daemon.calls(), "");
}

#[tokio::test]
async fn history_lists_newest_generation_first() {
    let generation = |number: u64| Generation {
        number,
        deployment_id: format!("{number:032x}"),
        at_ms: number * 86_400_000,
        deployment_number: (number - 1) * 4,
        outcome: match number {
            1 => GenerationOutcome::Failed,
            2 => GenerationOutcome::Healthy,
            _ => GenerationOutcome::Unproven,
        }
        .into(),
        commit: if number > 1 { "cd".repeat(20) } else { String::new() },
        by: if number > 1 { format!("uid {number} on alpha") } else { String::new() },
        ..Generation::default()
    };
    let hello = Vm {
        generation: 3,
        running_generation: Some(2),
        generations: (1..=3).map(generation).collect(),
        ..vm("default/hello", VmStatus::Starting)
    };
    let daemon = Daemon::start(Script { vms: vec![hello], ..Script::default() });
    insta::assert_snapshot!(daemon.blixard("vm history hello").await, @"
    GENERATION   STATE               DEPLOYED               BY               DEPLOYMENT   RUNNER   OUTCOME    COMMIT
    3            target              1970-01-04T00:00:00Z   uid 3 on alpha   8            -        unproven   cdcdcdcd
    2            running, outdated   1970-01-03T00:00:00Z   uid 2 on alpha   4            -        healthy    cdcdcdcd
    1            -                   1970-01-02T00:00:00Z   -                -            -        failed     -
    --- exit 0
    ");
    let json = daemon.blixard("vm history hello -o json").await.out;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&json["generations"][1]["number"], &json["generations"][1]["runs"]),
        (&2.into(), &true.into())
    );
}
