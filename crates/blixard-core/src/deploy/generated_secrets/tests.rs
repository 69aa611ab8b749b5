use blixard_model::{ClusterId, Definition, Sha256Hash};
use serde_json::json;

use super::*;
use crate::deploy::tests::parsed;
use crate::fixture::{Cluster, delete, place, policy, vm};
use crate::model::command::{Command, Outcome, SecretCommand, ValueCommand};

const KEY: Sha256Hash = Sha256Hash([1; 32]);

fn id() -> SecretId {
    "key".parse().unwrap()
}

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(Command::Secret(SecretCommand::AdoptKey { fingerprint: KEY }));
    cluster
}

fn app_with(secrets: &[&str], generated: &serde_json::Value) -> ValidatedVm {
    let definition = Definition::parse(&json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 },
        "volumes": [{ "name": "data", "image": "data.img", "sizeMib": 8 }],
        "secrets": secrets, "generatedSecrets": generated,
    }))
    .unwrap();
    parsed("app", "app", definition)
}

fn app(is_replaceable: bool) -> ValidatedVm {
    app_with(&["key"], &json!({ "key": { "replaceable": is_replaceable } }))
}

fn create(ciphertext: &str, generated: Generated) -> Command {
    let ciphertext = ciphertext.to_owned();
    Command::Secret(SecretCommand::Change(ValueCommand::Create { id: id(), ciphertext, key: KEY, generated }))
}

fn planned(cluster: &Cluster, app: ValidatedVm) -> Result<Vec<Generated>, SecretRejection> {
    Ok(plan(&cluster.state, &[app], &DeployData::default(), &BTreeSet::new())?.0.into_values().collect())
}

fn backup(cluster: Option<ClusterId>, taken: UnixMillis) -> ListedBackup {
    ListedBackup { id: "0123abcd".to_owned(), taken, vm: Some(vm("app")), cluster, ..ListedBackup::default() }
}

#[test]
fn concurrent_deployments_yield_one_value() {
    let mut cluster = cluster();
    assert_eq!(planned(&cluster, app(false)), Ok(vec![Generated::BeforeData]));
    cluster.ok(create("first", Generated::BeforeData));
    assert_eq!(cluster.ok(create("second", Generated::BeforeData)), Outcome::Unchanged);
    assert_eq!(cluster.state.secrets.values[&id()].ciphertext, "first");
    assert_eq!(planned(&cluster, app(false)), Ok(vec![]));
}

#[test]
fn vm_with_volumes_is_warned_while_the_cluster_has_no_backup() {
    let is_warning = |app| {
        plan(&cluster().state, &[app], &DeployData::default(), &BTreeSet::new()).unwrap().1[0].is_warning
    };
    assert!(is_warning(app(false)));
    assert!(!is_warning(app(true)));
}

#[test]
fn running_vm_can_gain_a_secret() {
    let mut cluster = cluster();
    cluster.deploy("app", "a", app_with(&[], &json!({})).spec);
    cluster.ok(place("app", 1, 1));
    assert_eq!(planned(&cluster, app(false)), Ok(vec![Generated::AfterData]));
}

#[test]
fn volumes_without_their_vm_get_only_a_replaceable_value() {
    let mut cluster = cluster();
    cluster.deploy("app", "a", app_with(&[], &json!({})).spec);
    cluster.ok(place("app", 1, 1));
    cluster.ok(delete("app"));
    cluster.state.vms.clear();
    assert_eq!(planned(&cluster, app(false)), Err(SecretRejection::EarlierData { vm: vm("app"), id: id() }));
    assert_eq!(planned(&cluster, app(true)), Ok(vec![Generated::Replaceable]));
}

#[test]
fn backups_of_another_cluster_prevent_a_new_value() {
    let data = DeployData { foreign_backups: [(vm("app"), UnixMillis(1))].into(), ..DeployData::default() };
    assert!(plan(&cluster().state, &[app(false)], &data, &BTreeSet::new()).is_err());
    assert!(plan(&cluster().state, &[app(true)], &data, &BTreeSet::new()).is_ok());
}

#[test]
fn password_of_a_repository_is_never_generated() {
    let mut cluster = cluster();
    cluster.ok(Command::Secret(SecretCommand::Set { id: id(), ciphertext: "typed".to_owned() }));
    cluster
        .ok(policy(r#"{"backupRepositories": {"default": {"local": {"url": "/srv/r", "secret": "key"}}}}"#));
    cluster.state.secrets.values.clear();
    assert_eq!(planned(&cluster, app(true)), Ok(vec![]));
}

#[test]
fn restore_of_data_from_before_the_value_waits_until_the_secret_is_set() {
    for (generated, refuses_older, refuses_foreign) in [
        (Generated::BeforeData, true, true),
        (Generated::AfterData, false, true),
        (Generated::Replaceable, false, false),
    ] {
        let mut cluster = cluster();
        cluster.ok(create("value", generated));
        cluster.deploy("app", "a", app(false).spec);
        let ours = cluster.state.identity.map(|identity| identity.cluster);
        let at = UnixMillis(1000);
        let secret = cluster.state.secrets.values.get_mut(&id()).unwrap();
        secret.origin.as_mut().unwrap().at = at;
        // As after a change that was reverted.
        secret.at = UnixMillis(5000);
        let backups =
            [backup(ours, at), backup(ours, UnixMillis(999)), backup(Some(ClusterId([99; 16])), at)];
        let refused = |cluster: &Cluster| {
            backups.each_ref().map(|backup| check_restore(&cluster.state, &vm("app"), backup, &[]).is_err())
        };
        assert_eq!(refused(&cluster), [false, refuses_older, refuses_foreign], "{generated:?}");
        cluster.ok(Command::Secret(SecretCommand::Set { id: id(), ciphertext: "value".to_owned() }));
        assert_eq!(refused(&cluster), [false; 3], "{generated:?}");
    }
}

#[test]
fn restore_without_the_vm_checks_the_secrets_that_no_vm_receives() {
    let mut cluster = cluster();
    cluster.ok(create("value", Generated::BeforeData));
    let foreign = backup(Some(ClusterId([99; 16])), UnixMillis(1));
    assert!(check_restore(&cluster.state, &vm("app"), &foreign, &[]).is_err());
    cluster.deploy("other", "a", app(false).spec);
    assert_eq!(check_restore(&cluster.state, &vm("app"), &foreign, &[]), Ok(()));
}
