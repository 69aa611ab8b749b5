//! The sources that a client sends, and the plan that it gets back.

use std::collections::BTreeSet;

use blixard_api::v1::{self, DiffKind, Fate, VmChange};
use blixard_convert::{closure_diff, locked_source, offered_source, planned_vms};
use blixard_core::deploy::closure_diff::{Change, ClosureDiff, PackageChange, UnitChange};
use blixard_core::deploy::dry_run::{DryRunOptions, preview_built};
use blixard_core::model::command::{DeployRollout, TakeOver};
use blixard_core::model::{HealthStatus, SourceId};
use blixard_model::{Sha256Hash, StorePath};

use crate::fixture::{Cluster, SOURCE, definition, place, report, running, spec, store_path, vm};

#[test]
fn plan_names_the_host_or_the_reason_to_wait() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    for name in ["same", "changed"] {
        cluster.deploy(name, "a", spec(100));
        cluster.ok(place(name, 1, 1));
        cluster.ok(report(1, name, 1, running(1, HealthStatus::Healthy)));
    }
    let vms = [("same", 100), ("changed", 200), ("new", 100), ("huge", 5000)];
    let vms = vms.map(|(name, mib)| definition(name, "a", spec(mib))).into();
    let (removed, rollout) = (BTreeSet::new(), DeployRollout::default());
    let options = DryRunOptions { take_over: TakeOver::Refuse, removed: &removed, rollout: &rollout };
    let source: SourceId = SOURCE.parse().unwrap();
    let previews = preview_built(&cluster.state, &source, options, vms, cluster.at).unwrap();

    let plan = planned_vms(&cluster.state, &previews, &[vm("new")].into());
    let rows: Vec<_> =
        plan.iter().map(|vm| (vm.change(), vm.fate(), vm.node.as_str(), vm.generation, vm.builds)).collect();
    assert_eq!(
        rows,
        [
            (VmChange::Unchanged, Fate::Stays, "n1", 1, false),
            (VmChange::Changed, Fate::Restarts, "n1", 2, false),
            (VmChange::Added, Fate::Placed, "n1", 1, true),
            (VmChange::Added, Fate::Waits, "", 1, false),
        ]
    );
    let memory = v1::SpecChange {
        needs_no_restart: false,
        key: "resources.memoryMib".into(),
        before: "100".into(),
        after: "200".into(),
    };
    assert_eq!(plan[1].spec_changes, [memory]);
    assert!(plan[3].detail.starts_with("no eligible node: n1"), "{}", plan[3].detail);
}

#[test]
fn closure_diff_tells_no_changes_from_no_comparison() {
    let diff = |packages, units| {
        closure_diff(ClosureDiff { size_before: None, size: 9, packages, rebuilt: 0, units, note: None })
    };
    let compared = |diff: v1::ClosureDiff| (diff.packages_compared, diff.units_compared);
    assert_eq!(compared(diff(Some(Vec::new()), None)), (true, false));
    assert_eq!(compared(diff(None, Some(Vec::new()))), (false, true));

    let nginx = PackageChange {
        name: "nginx".into(),
        change: Change::Changed,
        versions_before: vec!["1.26".into()],
        versions: vec!["1.28".into()],
        size_before: 3,
        size: 4,
    };
    let units =
        [Change::Added, Change::Removed].map(|change| UnitChange { name: "a.service".into(), change });
    let diff = diff(Some(vec![nginx]), Some(units.into()));
    assert_eq!(
        (diff.packages[0].change(), diff.packages[0].versions[0].as_str()),
        (DiffKind::Changed, "1.28")
    );
    let kinds: Vec<_> = diff.units.iter().map(v1::UnitChange::change).collect();
    assert_eq!(kinds, [DiffKind::Added, DiffKind::Removed]);
}

#[test]
fn malformed_source_is_rejected_with_its_field() {
    let valid = || v1::FlakeSource {
        path: store_path("source").to_string(),
        nar_hash: Sha256Hash::of(b"source").to_string(),
        subdir: "infra/vms".into(),
        rev: Some("a".repeat(40)),
        ..Default::default()
    };
    assert_eq!(locked_source(&valid()).unwrap().subdir, "infra/vms");
    let field = |source| locked_source(&source).unwrap_err().field;
    for subdir in ["..", "a/../..", "/etc", "a//b", "a\nb"] {
        assert_eq!(
            field(v1::FlakeSource { subdir: subdir.into(), ..valid() }),
            "source.subdir",
            "{subdir:?}"
        );
    }
    assert_eq!(field(v1::FlakeSource { rev: Some("main".into()), ..valid() }), "source.rev");
    let mut dirty = valid();
    dirty.git.get_or_insert_default().dirty_rev = valid().rev;
    assert_eq!(field(dirty), "source.git.dirty_rev");
}

#[test]
fn offered_path_must_follow_from_its_hash() {
    let hash = Sha256Hash::of(b"source");
    let offer = |path: StorePath| {
        offered_source(&v1::OfferedSource { path: path.to_string(), nar_hash: hash.to_string() })
    };
    assert_eq!(offer(StorePath::of_source(hash).unwrap()).unwrap().nar_hash(), hash);
    let status = tonic::Status::from(offer(store_path("source")).unwrap_err());
    assert_eq!(status.code(), tonic::Code::InvalidArgument);
    assert!(status.message().starts_with("offer.path: "), "{status}");
}
