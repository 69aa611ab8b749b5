use std::assert_matches;

use blixard_model::Revision;
use blixard_model::definition::RunnerFacts;

use super::*;
use crate::apply::tests::deploy_of;
use crate::deploy::tests::validated;
use crate::fixture::{
    Cluster, SOURCE, definition, delete, desired, place, report, running, spec, starting, vm,
};
use crate::model::{Files, HealthStatus, SourceId};

fn previewed(cluster: &Cluster, source: &str, vms: Vec<ValidatedVm>) -> Result<Vec<VmPreview>, Rejection> {
    without(cluster, &[].into(), source, vms)
}

fn without(
    cluster: &Cluster,
    removed: &BTreeSet<VmId>,
    source: &str,
    vms: Vec<ValidatedVm>,
) -> Result<Vec<VmPreview>, Rejection> {
    let before = cluster.state.clone();
    let source: SourceId = source.parse().unwrap();
    let options = DryRunOptions { take_over: TakeOver::Refuse, removed, rollout: &DeployRollout::default() };
    let previews = preview(&cluster.state, &source, options, vms, UnixMillis(0));
    assert_eq!(cluster.state, before);
    previews
}

/// Compares one line per VM.
#[track_caller]
fn check(cluster: &Cluster, vms: Vec<ValidatedVm>, expected: &[&str]) {
    let line = |VmPreview { vm, change, before, after, action, .. }| {
        let before = before.map_or("-".to_owned(), |number| number.to_string());
        format!("{vm} {change:?} {before}>{after} {action:?}")
    };
    let lines: Vec<String> = previewed(cluster, SOURCE, vms).unwrap().into_iter().map(line).collect();
    assert_eq!(lines, expected);
}

/// One host with 1000 MiB, on which generation 1 of `web` (runner `a`) is healthy.
fn with_web() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    cluster.ok(report(1, "web", 1, starting(1)));
    cluster.ok(report(1, "web", 1, running(1, HealthStatus::Healthy)));
    cluster
}

/// The VMs that a flake without configurations no longer lists.
fn names_left(
    cluster: &Cluster,
    asked: (&SourceId, Option<Principal>),
    listed: &BTreeSet<VmId>,
) -> Vec<VmId> {
    unlisted(&cluster.state, asked.0, asked.1, listed, Some(&[])).into_iter().map(|(vm, _)| vm).collect()
}

#[test]
fn unchanged_vm_stays_and_changed_vm_restarts() {
    let cluster = with_web();
    check(
        &cluster,
        vec![validated("web", "a", spec(100))],
        &["default/web Unchanged 1>1 Unchanged(NodeId(1))"],
    );
    check(&cluster, vec![validated("web", "b", spec(100))], &["default/web Changed 1>2 Restarts(NodeId(1))"]);
    check(&cluster, vec![validated("web", "a", spec(200))], &["default/web Changed 1>2 Restarts(NodeId(1))"]);
}

#[test]
fn pruned_vm_frees_capacity() {
    let cluster = with_web();
    let vms = || vec![validated("db", "a", spec(950))];
    let waits = &previewed(&cluster, SOURCE, vms()).unwrap()[0].action;
    assert_matches!(waits, PlannedAction::Waits(Some(_)));
    let placed = &without(&cluster, &[vm("web")].into(), SOURCE, vms()).unwrap()[0].action;
    assert_eq!(*placed, PlannedAction::Placed(NodeId(1)));
}

#[test]
fn new_vm_is_placed_or_waits_with_reason() {
    let vms = vec![validated("db", "a", spec(500)), validated("huge", "a", spec(5000))];
    let previews = previewed(&with_web(), SOURCE, vms).unwrap();
    assert_eq!((previews[0].before, previews[0].change), (None, VmChange::Added));
    assert_eq!(previews[0].action, PlannedAction::Placed(NodeId(1)));
    let PlannedAction::Waits(Some(waiting)) = &previews[1].action else { panic!("{previews:?}") };
    assert!(waiting.to_string().contains("needs 5000 MiB of memory"), "{waiting}");
}

#[test]
fn stopped_vm_stays_stopped() {
    let mut cluster = with_web();
    cluster.ok(desired("web", Desired::Stopped));
    check(&cluster, vec![validated("web", "b", spec(100))], &["default/web Changed 1>2 Stopped"]);
}

#[test]
fn dry_run_reports_rejections() {
    let cluster = with_web();
    let of_other = previewed(&cluster, "path:/other", vec![validated("web", "a", spec(100))]);
    assert_matches!(of_other, Err(Rejection::OtherSource { .. }));
    let grown = previewed(&cluster, SOURCE, vec![validated("web", "a", spec(5000))]);
    assert_matches!(grown, Err(Rejection::NoPlace { .. }));
}

#[test]
fn unlisted_excludes_other_flakes_and_deleted_vms() {
    let mut cluster = with_web();
    for name in ["db", "old", "gone"] {
        cluster.deploy(name, "a", spec(100));
    }
    cluster.ok(place("gone", 1, 1));
    cluster.ok(delete("gone"));
    let listed = [vm("web"), vm("db")].into();
    let left = |source: &str, configurations: Option<&[String]>| {
        unlisted(&cluster.state, &source.parse::<SourceId>().unwrap(), None, &listed, configurations)
    };
    assert_eq!(left(SOURCE, Some(&[])), [(vm("old"), Absence::Gone)]);
    assert_eq!(left(SOURCE, Some(&["old".to_owned()])), [(vm("old"), Absence::Configuration)]);
    assert_eq!(left(SOURCE, None), [(vm("old"), Absence::Unknown)]);
    assert_eq!(left("path:/elsewhere", Some(&[])), []);
}

#[test]
fn same_path_on_another_node_is_another_flake() {
    let user = |node: u64| Some(Principal::User { node: NodeId(node), uid: 0 });
    let path = "git+file:///etc/nixos";
    let (local, remote): (SourceId, SourceId) = (path.parse().unwrap(), SOURCE.parse().unwrap());
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.by = user(1);
    cluster.deploy("db", "a", spec(100));
    let web = deploy_of(vec![definition("web", "a", spec(100))]);
    cluster.ok(Command::Deploy(Deploy { source: local.clone(), ..web }));
    let left = |source: &SourceId, by| names_left(&cluster, (source, by), &BTreeSet::new());
    assert_eq!(left(&local, user(1)), [vm("web")]);
    assert_eq!(left(&local, user(2)), []);
    assert_eq!(left(&remote, user(2)), [vm("db")], "a URL means the same on every node");
    let replaced = |by, runner: &str, source: &SourceId| {
        check_machine(&cluster.state, source, by, &[validated("web", runner, spec(100))])
    };
    replaced(user(1), "b", &local).unwrap();
    replaced(user(2), "a", &local).unwrap();
    replaced(user(2), "b", &remote).unwrap();
    let refused = replaced(user(2), "b", &local).unwrap_err().to_string();
    assert_eq!(refused, format!("VM default/web is defined by {path} on n1, not by {path} on n2"));
    // A node that has left the cluster is ignored.
    cluster.state.nodes.remove(&NodeId(1));
    check_machine(&cluster.state, &local, user(2), &[validated("web", "b", spec(100))]).unwrap();
    assert_eq!(names_left(&cluster, (&local, user(2)), &BTreeSet::new()), [vm("web")]);
}

#[test]
fn take_over_of_local_flake_works_without_changes() {
    let user = |node: u64| Some(Principal::User { node: NodeId(node), uid: 0 });
    let local: SourceId = "git+file:///etc/nixos".parse().unwrap();
    let deployed = |source: &SourceId, take_over| {
        let web = deploy_of(vec![definition("web", "a", spec(100))]);
        Command::Deploy(Deploy { source: source.clone(), take_over, ..web })
    };
    let replaced = |cluster: &Cluster, by| {
        check_machine(&cluster.state, &local, by, &[validated("web", "b", spec(100))])
    };
    // From another flake, or from the same path on another node.
    for before in [SOURCE.parse().unwrap(), local.clone()] {
        let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
        cluster.by = user(1);
        cluster.ok(deployed(&before, TakeOver::Refuse));
        cluster.by = user(2);
        cluster.ok(deployed(&local, TakeOver::Allow));
        assert_eq!(cluster.vm("web").generations.len(), 1);
        replaced(&cluster, user(2)).unwrap();
        replaced(&cluster, user(1)).unwrap_err();
        assert_eq!(names_left(&cluster, (&local, user(2)), &BTreeSet::new()), [vm("web")]);
        // Deploying the same VM from the first node again changes nothing.
        cluster.by = user(1);
        cluster.ok(deployed(&local, TakeOver::Refuse));
        replaced(&cluster, user(2)).unwrap();
    }
}

#[test]
fn prune_spares_vm_deployed_concurrently() {
    let mut cluster = with_web();
    cluster.deploy("old", "a", spec(100));
    let looked_at = Revision(cluster.index);
    cluster.deploy("new", "a", spec(100));
    // An identical deployment adds no generation.
    cluster.deploy("old", "a", spec(100));
    let source: SourceId = SOURCE.parse().unwrap();
    let left = names_left(&cluster, (&source, None), &[vm("web")].into());
    assert_eq!(left, [vm("new"), vm("old")]);
    let mut remove = |name: &str| {
        let source = Some(source.clone());
        let base_revision = Some(looked_at);
        cluster.apply(Command::DeleteVm { vm: vm(name), files: Files::Keep, source, base_revision })
    };
    assert_matches!(remove("new"), Err(Rejection::DeployedMeanwhile { .. }));
    remove("old").unwrap();
    assert!(cluster.state.vms.contains_key(&vm("new")) && !cluster.state.vms.contains_key(&vm("old")));
}

#[test]
fn prune_spares_vm_taken_over_by_another_flake() {
    let mut cluster = with_web();
    let left = |source: &str| Command::DeleteVm {
        vm: vm("web"),
        files: Files::Keep,
        source: Some(source.parse().unwrap()),
        base_revision: None,
    };
    let refused = cluster.apply(left("path:/elsewhere")).unwrap_err();
    assert_matches!(refused, Rejection::OtherSource { .. }, "{refused}");
    cluster.ok(left(SOURCE));
}

#[test]
fn guest_of_a_host_is_kept_while_the_host_is_a_configuration() {
    let mut cluster = with_web();
    let runner = RunnerFacts { declared_in: Some("server".to_owned()), ..RunnerFacts::default() };
    cluster.deploy("wiki", "a", blixard_model::Definition { runner, ..spec(100) });
    let left = |configuration: &str| {
        let source = SOURCE.parse::<SourceId>().unwrap();
        let listed = [vm("web")].into();
        unlisted(&cluster.state, &source, None, &listed, Some(&[configuration.to_owned()]))
    };
    assert_eq!(left("server"), [(vm("wiki"), Absence::Configuration)]);
    assert_eq!(left("laptop"), [(vm("wiki"), Absence::Gone)]);
}

#[test]
fn vm_is_kept_while_a_configuration_maps_to_its_name() {
    let mut cluster = with_web();
    cluster.deploy("x86-64", "a", spec(100));
    let source = SOURCE.parse::<SourceId>().unwrap();
    let listed = [vm("web")].into();
    let left = unlisted(&cluster.state, &source, None, &listed, Some(&["x86_64".to_owned()]));
    assert_eq!(left, [(vm("x86-64"), Absence::Configuration)]);
}

#[test]
fn unpruned_vm_of_other_node_is_reported() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    let on = |node| Some(Principal::Node { node: NodeId(node) });
    cluster.by = on(1);
    cluster.deploy("api", "a", spec(100));
    let source: SourceId = "path:/root/infra".parse().unwrap();
    cluster.state.vms.get_mut(&vm("api")).unwrap().source = source.clone();
    let skipped =
        |node, listed: &BTreeSet<VmId>| deployed_elsewhere(&cluster.state, &source, on(node), listed);
    assert_eq!(skipped(2, &[].into()), [(vm("api"), NodeId(1))]);
    assert_eq!(skipped(1, &[].into()), []);
    assert_eq!(skipped(2, &[vm("api")].into()), []);
}
