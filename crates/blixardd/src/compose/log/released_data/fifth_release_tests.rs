//! Opens the data directories that release 0.4.0 wrote. Their log begins at state machine version 1, and ends at 12.

use blixard_convert::encode_envelope;
use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_core::model::command::{Command, Envelope};
use blixard_core::time::UnixMillis;
use blixard_model::RequestId;

use super::*;

fn assert_has_every_feature(state: &ClusterState) {
    assert_eq!(state.machine_version, StateMachineVersion::V12);
    assert_eq!(state.vms[&vm("db")].generations.len(), 2);
    assert!(state.secrets.values.contains_key(&"session-key".parse().unwrap()));
    assert!(state.ingress.guarded_paths.contains_key(&vm("wiki")));
    let wiki = state.vms[&vm("wiki")].target_generation().unwrap();
    assert!(!state.settings_of(wiki).check_options.is_empty());
}

fn cached_evaluations(state: &ClusterState) -> usize {
    serde_json::json!(state.evaluations)["order"].as_array().unwrap().len()
}

#[tokio::test]
async fn log_from_version_1_restores_same_state() {
    assert_has_every_feature(&verified_state_of("release-5/server").await);
}

#[tokio::test]
async fn checkpoint_restores_every_feature() {
    assert_has_every_feature(&state_of("release-5/restored").await);
}

#[tokio::test]
async fn switch_drops_the_cache_and_writes_a_checkpoint() {
    let data_dir = copy_of("release-5/restored");
    let (raft, state_store) = start(data_dir.path(), FIRST_NODE).await;
    assert!(state_store.read(cached_evaluations) > 0);

    let command = Command::AnnounceVersion { node: FIRST_NODE, newest: StateMachineVersion::V13 };
    let envelope = Envelope { request: RequestId([1; 16]), at: UnixMillis(1), by: None, command };
    let switch = raft.propose(encode_envelope(&envelope).unwrap()).await.unwrap();
    assert_eq!(state_store.read(cached_evaluations), 0);
    await_checkpoint(data_dir.path(), switch.position.index).await;
    raft.shutdown().await;
}

#[tokio::test]
async fn replay_across_a_switch_writes_a_checkpoint() {
    let data_dir = copy_of("release-5/server");
    assert!(!data_dir.path().join("checkpoints").exists());
    let (raft, _) = start(data_dir.path(), FIRST_NODE).await;
    await_checkpoint(data_dir.path(), 1).await;
    raft.shutdown().await;
}

/// Waits for a checkpoint that covers the entry `index`. Its file is named `TERM-INDEX.redb`.
async fn await_checkpoint(data_dir: &Path, index: u64) {
    let covers = |entry: fs::DirEntry| {
        let name = entry.file_name().into_string().unwrap();
        let covered = name.strip_suffix(".redb").and_then(|name| name.split_once('-'));
        covered.is_some_and(|(_, covered)| covered.parse::<u64>().unwrap() >= index)
    };
    let written = async {
        while !fs::read_dir(data_dir.join("checkpoints")).into_iter().flatten().flatten().any(covers) {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(std::time::Duration::from_secs(30), written).await.unwrap();
}
