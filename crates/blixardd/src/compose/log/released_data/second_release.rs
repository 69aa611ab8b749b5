//! Opens the data directories that commit 316d61b7 wrote, at state machine version 9.

use blixard_core::model::RunResult;
use blixard_pki::KeyFiles;

use super::*;
use crate::cluster_backup::LastBackup;

const SERVER_DIR: &str = "release-2/server";

fn assert_has_every_feature(state: &ClusterState) {
    let shop = &state.access.policy.as_ref().unwrap().tenants[&"shop".parse().unwrap()];
    assert_eq!(shop.quota.vms, Some(20));
    let users: Vec<String> = state.access.tokens.values().map(|token| token.user.to_string()).collect();
    assert_eq!(users, ["ci"]);
    assert_eq!(state.secret_users(&"db-password".parse().unwrap()), [vm("vault")]);

    let replicas: Vec<&VmId> = state.replicas_of(&vm("web")).into_iter().map(|(id, _)| id).collect();
    assert_eq!(replicas, [&vm("web-0"), &vm("web-1")]);
    assert_eq!(state.network.addresses.keys().collect::<Vec<_>>(), replicas);

    let task = &state.vms[&vm("leap-day")];
    assert!(state.active_schedule(task).is_some());
    assert_eq!(task.task.run(1).unwrap().end.as_ref().unwrap().result, RunResult::Succeeded);
}

#[tokio::test]
async fn log_restores_same_state() {
    assert_has_every_feature(&verified_state_of(SERVER_DIR).await);
}

#[tokio::test]
async fn checkpoint_restores_every_feature() {
    let restored = state_of("release-2/restored").await;
    assert_has_every_feature(&restored);
    let original = state_of(SERVER_DIR).await;
    assert_eq!((restored.specs, restored.secrets), (original.specs, original.secrets));
}

#[tokio::test]
async fn stored_key_decrypts_secret() {
    let data_dir = copy_of(SERVER_DIR);
    let secrets = replay(data_dir.path(), FIRST_NODE).await.read(|state| state.secrets.clone());
    let key = KeyFiles::below(data_dir.path()).cluster_key(secrets.key.unwrap()).unwrap().unwrap();
    let (id, secret) = secrets.values.first_key_value().unwrap();
    assert_eq!(key.decrypt(id, &secret.ciphertext).unwrap(), b"correct horse");
}

#[tokio::test]
async fn server_reads_files_beside_its_log() {
    let data_dir = copy_of(SERVER_DIR);
    let identity = replay(data_dir.path(), FIRST_NODE).await.read(|state| state.identity);
    assert!(KeyFiles::below(data_dir.path()).root().unwrap().is_some());
    assert!(LastBackup::below(data_dir.path()).read(identity).is_some());
    assert_eq!(prepare_volume(data_dir.path()).await.unwrap(), []);
}

#[test]
fn host_reads_its_identity_and_node_list() {
    let data_dir = copy_of("release-2/host");
    let member = NodeFile::read(data_dir.path()).unwrap().unwrap();
    let node_directory = NodeDirectoryCache::open(data_dir.path(), &member).unwrap();
    assert!(node_directory.is_server(FIRST_NODE) && !node_directory.is_server(member.node));
}
