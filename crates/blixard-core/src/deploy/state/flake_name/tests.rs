//! Tests of the ownership of VMs by flakes that have a name.

use std::collections::BTreeSet;

use super::*;
use crate::apply::tests::deploy_of;
use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::dry_run::unlisted;
use crate::fixture::{Cluster, definition, spec, vm};
use crate::model::command::{Command, Deploy, Outcome, TakeOver, VmChange};
use crate::model::rejection::Rejection;

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096)]);
    cluster.state.machine_version = StateMachineVersion::V9;
    cluster
}

fn named(name: &str) -> NamedFlake {
    NamedFlake { name: name.parse().unwrap(), commit: None }
}

fn deployment(source: &str, name: Option<&str>, vms: &[&str]) -> Deploy {
    let vms = vms.iter().map(|vm| definition(vm, "a", spec(64))).collect();

    Deploy { source: source.parse().unwrap(), named: name.map(named), ..deploy_of(vms) }
}

fn apply(
    cluster: &mut Cluster,
    source: &str,
    name: Option<&str>,
    vms: &[&str],
) -> Result<Outcome, Rejection> {
    cluster.apply(Command::Deploy(deployment(source, name, vms)))
}

#[test]
fn names_are_validated() {
    for valid in ["infra", "shop.example.org", "a_b-1", &"a".repeat(64)] {
        assert_eq!(valid.parse::<FlakeName>().unwrap().as_str(), valid);
    }
    for invalid in ["", "Infra", "my infra", "a/b", "é", "a\n", &"a".repeat(65)] {
        assert_eq!(invalid.parse::<FlakeName>(), Err(FlakeNameError), "{invalid:?}");
    }
}

#[test]
fn gaining_a_name_keeps_all_vms_unchanged() {
    let mut cluster = cluster();
    apply(&mut cluster, "path:/a", None, &["web", "db"]).unwrap();
    apply(&mut cluster, "path:/b", Some("infra"), &["web"]).unwrap_err();
    apply(&mut cluster, "path:/a", Some("infra"), &["web"]).unwrap();
    let outcome = apply(&mut cluster, "path:/b", Some("infra"), &["web", "db"]).unwrap();
    let Outcome::Deployed { vms, .. } = outcome else { panic!("{outcome:?}") };
    assert!(vms.iter().all(|deployed| deployed.change == VmChange::Unchanged), "{vms:?}");
    assert_eq!(cluster.vm("db").source.as_str(), "path:/b");
}

#[test]
fn other_name_at_same_path_needs_take_over() {
    let mut cluster = cluster();
    apply(&mut cluster, "path:/ci", Some("infra"), &["web"]).unwrap();
    assert_eq!(
        apply(&mut cluster, "path:/ci", Some("shop"), &["web"]).unwrap_err().to_string(),
        r#"VM default/web is defined by "infra" at path:/ci, not by "shop" at path:/ci"#
    );
    let renamed = Deploy { take_over: TakeOver::Allow, ..deployment("path:/ci", Some("shop"), &["web"]) };
    cluster.ok(Command::Deploy(renamed));
    assert_eq!(cluster.vm("web").named, Some(named("shop")));
}

#[test]
fn flake_without_name_is_identified_by_location() {
    let mut cluster = cluster();
    apply(&mut cluster, "path:/a", Some("infra"), &["web"]).unwrap();
    apply(&mut cluster, "path:/b", None, &["web"]).unwrap_err();
    apply(&mut cluster, "path:/a", None, &["web"]).unwrap();
    assert_eq!(cluster.vm("web").named, None);
}

#[test]
fn pruning_follows_the_name() {
    let mut cluster = cluster();
    apply(&mut cluster, "path:/a", Some("infra"), &["web"]).unwrap();
    apply(&mut cluster, "path:/b", Some("shop"), &["db"]).unwrap();
    let (source, infra): (SourceId, _) = ("path:/b".parse().unwrap(), named("infra"));
    let flake = FlakeIdentity { source: &source, named: Some(&infra) };
    let left = unlisted(&cluster.state, flake, None, &BTreeSet::new(), Some(&[]));
    assert_eq!(left.into_iter().map(|(vm, _)| vm).collect::<Vec<_>>(), [vm("web")]);
}

#[test]
fn same_path_on_other_node_needs_both_names() {
    let mut cluster = cluster();
    apply(&mut cluster, "path:/a", None, &["web"]).unwrap();
    let root_on = |node| Some(Principal::User { node: NodeId(node), uid: 0 });
    let mut web = cluster.vm("web").clone();
    web.generations.values_mut().for_each(|generation| generation.by = root_on(1));
    let source = web.source.clone();
    let infra = named("infra");
    let flake = FlakeIdentity { source: &source, named: Some(&infra) };
    assert!(cluster.state.belongs_to(&web, flake, root_on(1)));
    assert!(!cluster.state.belongs_to(&web, flake, root_on(2)));
    web.named = Some(infra.clone());
    assert!(cluster.state.belongs_to(&web, flake, root_on(2)));
}

#[test]
fn name_is_not_stored_before_version_9() {
    let mut cluster = cluster();
    cluster.state.machine_version = StateMachineVersion::V1;
    apply(&mut cluster, "path:/a", Some("infra"), &["web"]).unwrap();
    assert!(!serde_json::to_string(cluster.vm("web")).unwrap().contains("named"));
}
