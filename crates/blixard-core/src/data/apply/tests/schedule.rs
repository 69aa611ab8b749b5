//! Repositories, and scheduled backups.

use super::*;
use crate::access::state::Policy;
use crate::schedule::backups::{BackupHealth, health_of, plan};
use crate::time::UnixMillis;

const HOURLY: &str = r#"{"backup":{"to":"offsite","schedule":{"cron":"0 * * * *"}}}"#;

fn minute(number: u64) -> UnixMillis {
    UnixMillis(number * 60_000)
}

fn protected() -> Cluster {
    let mut cluster = cluster();
    cluster.add_repository();
    let before = cluster.vm("db").clone();
    cluster.deploy_protected("one", HOURLY);
    assert_eq!(cluster.state.continued_generation(cluster.vm("db")), Some(before.target));
    cluster
}

#[test]
fn change_of_settings_does_not_cancel_a_snapshot() {
    let mut cluster = cluster();
    cluster.add_repository();
    cluster.ok(snapshot("a"));
    cluster.deploy_protected("one", HOURLY);
    assert!(cluster.state.data.operations.contains_key(&vm("db")));
}

impl Cluster {
    /// Applies the commands that are due at this minute, and returns their number.
    fn tick(&mut self, number: u64) -> usize {
        self.at = minute(number);
        plan(&self.state, self.at).into_iter().map(|command| self.ok(Command::Data(command))).count()
    }

    fn health(&self, number: u64) -> BackupHealth {
        health_of(&self.state, &vm("db"), minute(number)).unwrap()
    }
}

#[test]
fn upload_continues_when_its_vm_stops() {
    let mut cluster = protected();
    assert_eq!((cluster.tick(59), cluster.tick(60), cluster.tick(61)), (0, 1, 0));
    cluster.finish(OperationPhase::Copying);
    cluster.ok(desired("db", Desired::Stopped));
    cluster.finish(OperationPhase::Uploading);
    assert_eq!((cluster.tick(119), cluster.health(119)), (0, BackupHealth::Current));
    assert_eq!(cluster.health(181), BackupHealth::Overdue);
    assert!(cluster.orders(1).backed_up.contains(&vm("db")));
}

#[test]
fn failed_backup_is_shown_and_retried_later() {
    let mut cluster = protected();
    cluster.tick(60);
    cluster.ok(cluster.phase_report(PhaseStatus::Failed("full".into())));
    assert_eq!((cluster.tick(74), cluster.health(74), cluster.tick(75)), (0, BackupHealth::Failed, 1));
    cluster.finish(OperationPhase::Copying);
    cluster.finish(OperationPhase::Uploading);
    assert_eq!(cluster.health(76), BackupHealth::Current);
    cluster.ok(lost(1));
    assert_eq!((cluster.tick(120), cluster.health(120)), (1, BackupHealth::Failed));
}

#[test]
fn local_backup_protects_only_from_another_disk_of_a_present_host() {
    use crate::data::state::{LastBackup, Medium, Uploaded};
    for (medium, health, after_loss) in [
        (None, BackupHealth::Current, LastBackup::AgeMs(0)),
        (Some(Medium::HostDisk), BackupHealth::Current, LastBackup::OnlyOn("n1".to_owned())),
        (Some(Medium::VolumeDisk), BackupHealth::Unprotected, LastBackup::OnlyOn("n1".to_owned())),
    ] {
        let mut cluster = protected();
        cluster.tick(60);
        cluster.finish(OperationPhase::Copying);
        let uploaded = Some(Uploaded { id: "ab".repeat(32), added_bytes: 1, medium });
        cluster
            .ok(cluster.phase_report(PhaseStatus::Done(PhaseResult { uploaded, ..PhaseResult::default() })));
        assert_eq!(cluster.health(60), health);
        let mut moved = cluster.state.clone();
        for volume in moved.volumes.values_mut().flat_map(|all| all.values_mut()) {
            volume.node = NodeId(2);
        }
        let hint =
            crate::vm::state::pending::restore_hint(&vm("db"), &moved.last_backup(&vm("db"), minute(60)));
        assert_eq!(hint.contains("restore default/db --node n1`"), medium.is_some(), "{hint}");
        cluster.ok(lost(1));
        assert_eq!(cluster.state.last_backup(&vm("db"), minute(60)), after_loss);
        assert_eq!(cluster.state.is_backed_up(&vm("db")), medium.is_none());
    }
}

#[test]
fn repositories_alone_do_not_turn_access_control_on() {
    let mut cluster = protected();
    assert!(cluster.state.access.policy.is_none());
    let delete = Command::Secret(SecretCommand::Delete { id: "restic".parse().unwrap() });
    cluster.refuses(delete, "opens a backup repository");
    let request = OperationRequest::Backup { repository: "offsite".parse().unwrap(), initializes: false };
    let of_shop = Command::Data(DataCommand::Begin { vm: vm("shop/db"), request });
    cluster.refuses(of_shop, "tenant shop has no backup repository");
    cluster.ok(policy(r#"{"users":{"ci":{}}}"#));
    cluster.add_repository();
    assert!(cluster.state.access.policy.is_some());
}

#[test]
fn no_vm_receives_the_password_of_the_clusters_backups() {
    let mut cluster = protected();
    cluster.ok(policy(r#"{"backup":{"repository":{"url":"/srv/own","secret":"own"}}}"#));
    let thief =
        Definition { secrets: vec!["own".to_owned()], tenant: "cluster".parse().unwrap(), ..spec(64) };
    cluster.refuses(deploy(vec![definition("cluster/thief", "one", thief)]), "the cluster's own backups");
}

#[test]
fn invalid_repositories_name_their_key() {
    let cluster_backup = r#""backup":{"repository":{"url":"/srv/b","secret":"own"}}"#;
    let shop = |keys: &str| format!(r#""backupRepositories":{{"shop":{{"a":{{"secret":"s",{keys}}}}}}}"#);
    for (json, key) in [
        (shop(r#""url":"rclone:x""#), "shop.a.url"),
        (shop(r#""url":"/srv/../etc""#), "shop.a.url"),
        (shop(r#""url":"s3:https://id:key@h/b","loginSecret":"l""#), "shop.a.url"),
        (shop(r#""url":"sftp:me@-oProxyCommand=x:/b","loginSecret":"l""#), "shop.a.url"),
        (shop(r#""url":"s3:https://h/b""#), "shop.a.loginSecret"),
        (shop(r#""url":"s3:https://h/b","loginSecret":"other/l""#), "shop.a.loginSecret"),
        (shop(r#""url":"sftp:me@h:/b","loginSecret":"l""#), "shop.a.hostKey"),
        (format!("{cluster_backup},{}", shop(r#""url":"/srv/b/""#)), "backup.repository.url"),
        (format!("{cluster_backup},{}", shop(r#""url":"/srv/b/shop""#)), "shop.a.url"),
        (format!(r#"{cluster_backup},"tenants":{{"cluster":{{}}}}"#), "cluster.backup"),
    ] {
        let error = Policy::parse(&format!("{{{json}}}")).unwrap_err();
        assert!(error.key.ends_with(key), "{json}: {error}");
    }
}
