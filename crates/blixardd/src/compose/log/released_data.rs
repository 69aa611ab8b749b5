//! Opens the data directories in `testdata`, which released versions wrote, and the same data marked as newer.

mod fifth_release_tests;
mod fourth_release_tests;
mod second_release;
mod third_release;

use std::os::unix::fs::FileExt as _;

use blixard_core::model::{ClusterState, Creation, Desired};
use blixard_core::ports::volumes::{VolumeError, VolumeImage, Volumes as _};
use blixard_fakes::volumes::contract;
use blixard_model::{VmId, VolumeName, chain};
use blixard_storage::DiskVolumes;
use tempfile::TempDir;

use super::*;
use crate::net::servers::NodeDirectoryCache;

/// The SHA-256 hash of the test data's cluster state, as `blixard cluster status --digest` printed it in the release
/// that wrote the data.
const DIGEST: &str = "ec9776df393c12fa4cd081743ecb93695eb45f8327c8d3d39a04e6d800b83ece";
const CLUSTER: &str = "930c5dc2d8c7789e7aef5951870b9fea";
const SERVER: NodeId = NodeId(2);

fn copy_of(directory: &str) -> TempDir {
    fn copy(from: &Path, to: &Path) {
        fs::create_dir_all(to).unwrap();
        for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
            if entry.path().is_dir() {
                copy(&entry.path(), &to.join(entry.file_name()));
            } else {
                fs::write(to.join(entry.file_name()), fs::read(entry.path()).unwrap()).unwrap();
            }
        }
    }
    let data_dir = tempfile::tempdir().unwrap();
    copy(&Path::new(env!("CARGO_MANIFEST_DIR")).join("testdata").join(directory), data_dir.path());
    data_dir
}

fn vm(name: &str) -> VmId {
    format!("default/{name}").parse().unwrap()
}

/// Opens the checkpoint and the log of a cluster's only voter, and applies the whole log.
async fn replay(data_dir: &Path, node: NodeId) -> Arc<StateStore> {
    let (raft, state_store) = start(data_dir, node).await;
    assert!(is_alone(&raft, node));
    raft.shutdown().await;
    state_store
}

/// Returns once the node leads.
async fn start(data_dir: &Path, node: NodeId) -> (RaftNode, Arc<StateStore>) {
    let state_store = Arc::new(StateStore::default());
    let raft = RaftNode::open(RaftOptions::new(node, data_dir), state_store.clone()).await.unwrap();
    lead(&raft).await.unwrap();
    (raft, state_store)
}

/// The state in a directory of the cluster's first node.
async fn state_of(directory: &str) -> ClusterState {
    let data_dir = copy_of(directory);
    replay(data_dir.path(), FIRST_NODE).await.read(ClusterState::clone)
}

/// Like [`state_of`], but also compares the state with the digest that its release has printed.
async fn verified_state_of(directory: &str) -> ClusterState {
    let data_dir = copy_of(directory);
    let state_store = replay(data_dir.path(), FIRST_NODE).await;
    let digest = fs::read_to_string(data_dir.path().join("digest")).unwrap();
    assert_eq!(state_store.digest_now().1, digest.trim().parse().unwrap());
    state_store.read(ClusterState::clone)
}

/// Prepares the local volume of the test VM `db` for a start, with a disk image that contains data.
async fn prepare_volume(data_dir: &Path) -> Result<Vec<VolumeName>, VolumeError> {
    let state_dir = data_dir.join("vms/default/db");
    fs::create_dir_all(&state_dir).unwrap();
    fs::write(state_dir.join("data.img"), vec![7; 4 << 20]).unwrap();
    let image = VolumeImage { image: "data.img".to_owned(), ..contract::local(4, 1, Creation::Created) };
    DiskVolumes::new(data_dir).prepare(vm("db"), None, vec![image]).await
}

#[tokio::test]
async fn released_log_and_checkpoint_restore_same_state() {
    let data_dir = copy_of("format-1/server");
    let member = NodeFile::read(data_dir.path()).unwrap().unwrap();
    assert_eq!((member.node, member.cluster.to_string().as_str()), (SERVER, CLUSTER));

    let state_store = replay(data_dir.path(), SERVER).await;
    let state = state_store.read(ClusterState::clone);
    assert_eq!(state.nodes.keys().collect::<Vec<_>>(), [&SERVER, &NodeId(3)]);
    assert_eq!(state.vms.keys().collect::<Vec<_>>(), [&vm("db"), &vm("idle"), &vm("web")]);
    assert_eq!(state.vms[&vm("web")].generations.len(), 3);
    assert_eq!(state.vms[&vm("idle")].desired, Desired::Stopped);
    assert_eq!(state_store.digest_now().1, format!("sha256:{DIGEST}").parse().unwrap());
}

#[tokio::test]
async fn volume_register_still_owns_its_image() {
    let data_dir = copy_of("format-1/server");
    assert_eq!(prepare_volume(data_dir.path()).await.unwrap(), []);
    assert!(fs::read(data_dir.path().join("vms/default/db/data.img")).unwrap() == vec![7; 4 << 20]);
}

#[test]
fn host_reads_its_identity_and_node_list() {
    let data_dir = copy_of("format-1/host");
    let member = NodeFile::read(data_dir.path()).unwrap().unwrap();
    assert_eq!(member.node, NodeId(3));
    let node_directory = NodeDirectoryCache::open(data_dir.path(), &member).unwrap();
    assert!(node_directory.is_server(SERVER) && !node_directory.is_server(member.node));
}

#[tokio::test]
async fn newer_log_is_reported_as_newer_and_left_unchanged() {
    let data_dir = copy_of("format-1/server");
    let path = data_dir.path().join(LOG);
    // In the file, the format version follows the seven bytes of the magic number.
    File::options().write(true).open(&path).unwrap().write_all_at(&[200], 7).unwrap();
    let written = fs::read(&path).unwrap();
    for unreadable_checkpoint in [false, true] {
        if unreadable_checkpoint {
            let checkpoint = fs::read_dir(data_dir.path().join("checkpoints")).unwrap().next().unwrap();
            fs::write(checkpoint.unwrap().path(), "a future format").unwrap();
        }
        let opened =
            RaftNode::open(RaftOptions::new(SERVER, data_dir.path()), Arc::new(StateStore::default())).await;
        let error = explain(opened.err().unwrap(), SERVER, data_dir.path());
        let text = chain(&error);
        assert!(text.contains("newer version of Blixard") && text.contains("format version 200"), "{text}");
        assert!(error.is_final() && !text.contains("blixard node remove"), "{text}");
        assert!(fs::read(&path).unwrap() == written);
    }
}

#[tokio::test]
async fn newer_json_files_are_reported_as_newer() {
    let data_dir = copy_of("format-1/server");
    let path = data_dir.path();
    let member = NodeFile::read(path).unwrap().unwrap();
    for file in ["node.json", "directory.json", "volumes/default/db/data.json"] {
        fs::write(path.join(file), r#"{"version": 2, "aNewField": true}"#).unwrap();
    }
    for text in [
        chain(&NodeFile::read(path).unwrap_err()),
        chain(&NodeDirectoryCache::open(path, &member).unwrap_err()),
        chain(&prepare_volume(path).await.unwrap_err()),
    ] {
        assert!(text.contains("newer version of Blixard (format version 2, this program reads 1)"), "{text}");
    }
}
