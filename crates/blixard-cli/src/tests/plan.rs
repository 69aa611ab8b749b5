//! `blixard plan`, `deploy --plan` and `vm diff`.

use blixard_api::v1::deploy_event::{Event, Planned};
use blixard_api::v1::{
    ClosureDiff, DiffKind, DiffResponse, Fate, PackageChange, PlannedVm, SpecChange, UnitChange, VmChange,
};

use super::Run;
use super::daemon::Daemon;
use super::deploy::{event, finished};
use super::nix::FakeNix;

fn memory() -> Vec<SpecChange> {
    vec![SpecChange {
        needs_no_restart: false,
        key: "resources.memoryMib".into(),
        before: "512".into(),
        after: "768".into(),
    }]
}

fn closure() -> ClosureDiff {
    let package = |name: &str, change: DiffKind, before: &[&str], size_before| PackageChange {
        name: name.to_owned(),
        change: change.into(),
        versions_before: before.iter().copied().map(str::to_owned).collect(),
        versions: vec!["1.1".to_owned()],
        size_before,
        size: 2048,
    };
    ClosureDiff {
        size_before: Some(1 << 20),
        size: 2 << 20,
        packages_compared: true,
        packages: vec![
            package("jq", DiffKind::Added, &[], 0),
            package("nginx", DiffKind::Changed, &["1.0"], 3072),
        ],
        rebuilt: 2,
        units_compared: true,
        units: vec![UnitChange { name: "\u{1b}[2Jnginx.service".into(), change: DiffKind::Changed.into() }],
        note: String::new(),
    }
}

/// Returns the result of a command, and the daemon's calls.
async fn run(words: &str) -> (Run, String) {
    let vm = PlannedVm {
        vm: "shop/web".into(),
        change: VmChange::Changed.into(),
        generation_before: Some(7),
        generation: 8,
        fate: Fate::Restarts.into(),
        node: "a".into(),
        spec_changes: memory(),
        warnings: vec!["no automatic rollback to generation 7: the volumes differ".into()],
        closure: Some(closure()),
        ..PlannedVm::default()
    };
    let planned = Planned { vms: vec![vm], id: "0123456789abcdef".into() };
    let daemon = Daemon::sending(vec![event(Event::Planned(planned)), finished(true)]);
    (daemon.with_nix(&FakeNix::new(), words).await, daemon.calls())
}

pub(super) fn diff(from: u64, to: u64) -> DiffResponse {
    let note = "the old closure is not on the builder".to_owned();
    let closure = Some(ClosureDiff { size_before: Some(2048), size: 1024, note, ..ClosureDiff::default() });
    DiffResponse { vm: "shop/web".into(), from, to, spec_changes: memory(), closure }
}

#[tokio::test]
async fn plan_prints_changes_and_id() {
    let (ran, calls) = run("plan").await;
    assert!(calls.ends_with("\nplan"), "{calls}");
    let expected = "\
shop/web: changed, generation 7 -> 8, restarts on a
  resources.memoryMib: 512 -> 768
  package jq: added 1.1 (+2.0 KiB)
  package nginx: 1.0 -> 1.1 (-1.0 KiB)
  rebuilt with the same version: 2 packages
  unit nginx.service: changed
  closure: 1.0 MiB -> 2.0 MiB (+1.0 MiB)
  warning: no automatic rollback to generation 7: the volumes differ
to apply exactly this plan, run `blixard deploy --plan 0123456789abcdef` with the same arguments
";
    assert_eq!((ran.code, ran.out.as_str()), (0, expected));
}

#[tokio::test]
async fn older_daemon_does_not_deploy_instead_of_plan() {
    let (ran, calls) = run("deploy --plan 0123456789ABCDEF").await;
    assert!(calls.ends_with("\napply plan 0123456789abcdef") && !calls.contains("deploy"), "{calls}");
    assert!(ran.code != 0 && ran.err.contains("may have different versions"), "{ran}");
}

#[tokio::test]
async fn diff_reports_missing_closure() {
    insta::assert_snapshot!(run("vm diff shop/web 3 5").await.0, @"
    shop/web: generation 3 -> 5
      resources.memoryMib: 512 -> 768
      closure: 2.0 KiB -> 1.0 KiB (-1.0 KiB)
      note: the old closure is not on the builder
    --- exit 0
    ");
    assert!(run("vm diff shop/web --json").await.0.json()["closure"]["packages"].is_null());
}
