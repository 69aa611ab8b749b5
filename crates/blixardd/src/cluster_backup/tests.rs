//! Creates backups from a replica, and restores them into temporary directories.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;

use age::secrecy::ExposeSecret as _;
use blixard_core::cluster::recovery::Recovery;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::command::{Command, MembershipCommand, SecretCommand};
use blixard_core::model::{ClusterState, PeerStatus, Role};
use blixard_core::time::UnixMillis;
use blixard_model::{CertificateSerial, ClusterId, NodeId, chain};
use blixard_pki::{Authority, ClusterKey, KeyFiles};
use blixard_raft::{RaftNode, RaftOptions};
use blixard_server::{LocalUser, StateStore};
use tonic::Code;

use super::restore::apply;
use super::{RestoreOptions, format, service};
use crate::config::Config;
use crate::identity::NodeFile;

const NOW: UnixMillis = UnixMillis(1_767_225_660_000);
const CLUSTER: ClusterId = ClusterId([7; 16]);

/// A cluster of the servers n1, n2 and so on. A single node has no CA, as before `cluster init`.
fn cluster(nodes: u64) -> (StateStore, Option<Authority>) {
    let state_store = StateStore::default();
    let run = |command| apply(&state_store, command, NOW).unwrap();
    run(Command::InitCluster { cluster: CLUSTER, machine_version: SUPPORTED_VERSIONS.newest });
    let authority = (nodes > 1).then(|| Authority::create(CLUSTER, NOW).unwrap());
    if let Some(authority) = &authority {
        let fingerprint = authority.root().fingerprint();
        run(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint }));
    }
    for node in (1..=nodes).map(NodeId) {
        let (name, roles) = (format!("n{node}").parse().unwrap(), [Role::Server, Role::Host].into());
        run(Command::RegisterNode { node, name, roles });
        if authority.is_some() {
            run(Command::Membership(MembershipCommand::CertifyNode { node, shown: None }));
        }
    }
    (state_store, authority)
}

fn backup(nodes: u64, recipients: &[String]) -> Vec<u8> {
    let (state_store, authority) = cluster(nodes);
    service::create(&state_store, authority.as_ref(), &[], NOW, recipients).unwrap().1
}

struct Machine {
    dir: tempfile::TempDir,
    config: Config,
    identity: Option<PathBuf>,
}

impl Machine {
    fn named(name: &str) -> Self {
        let (dir, mut config) = (tempfile::tempdir().unwrap(), Config::default());
        config.node.name = Some(name.parse().unwrap());
        config.storage.data_dir = dir.path().join("data");
        config.api.socket = dir.path().join("socket");
        Self { dir, config, identity: None }
    }

    /// Gives the machine a new age key, and returns its recipient.
    fn new_key(&mut self) -> String {
        let (key, path) = (age::pq::Identity::generate(), self.dir.path().join("key"));
        fs::write(&path, format!("# a comment\n{}\n", key.to_string().expose_secret())).unwrap();
        self.identity = Some(path);
        key.to_public().to_string()
    }

    fn restore(&self, bytes: &[u8], off: &[&str], confirm: bool) -> Result<Recovery, String> {
        let file = self.dir.path().join("backup");
        fs::write(&file, bytes).unwrap();
        let off: Vec<_> = off.iter().map(|name| name.parse().unwrap()).collect();
        let options = RestoreOptions {
            file: &file,
            identity: self.identity.as_deref(),
            off: &off,
            confirm,
            revoke_tokens: false,
            now: NOW,
        };
        super::restore(&self.config, &options, || Ok(())).map_err(|error| chain(&error))
    }

    fn assert_refused(&self, bytes: &[u8], words: &str) {
        let error = self.restore(bytes, &[], true).unwrap_err();
        assert!(error.contains(words), "no {words:?} in: {error}");
        assert!(!self.config.storage.data_dir.exists(), "{error}");
    }

    /// Starts Raft on the data directory, and returns the node's ID and state once it leads.
    async fn start(&self) -> (NodeId, ClusterState) {
        let (data_dir, state_store) = (&self.config.storage.data_dir, Arc::new(StateStore::default()));
        let node = NodeFile::read(data_dir).unwrap().unwrap().node;
        let raft = RaftNode::open(RaftOptions::new(node, data_dir), state_store.clone()).await.unwrap();
        assert!(raft.is_only_voter().await.unwrap());
        raft.recovered().await.unwrap();
        raft.shutdown().await;
        (node, state_store.read(ClusterState::clone))
    }
}

#[tokio::test]
async fn machine_with_new_name_becomes_new_node() {
    let mut machine = Machine::named("fresh");
    let file = backup(2, &[Machine::named("other").new_key(), machine.new_key()]);
    machine.restore(&file, &["n2"], true).unwrap();
    let (node, state) = machine.start().await;
    assert_eq!((node, state.nodes[&node].name.as_str()), (NodeId(3), "fresh"));
    let credentials = KeyFiles::below(&machine.config.storage.data_dir).credentials().unwrap().unwrap();
    assert_eq!(state.peer_status(node, credentials.identity().serial), PeerStatus::Member);
    assert_eq!(state.peer_status(NodeId(1), CertificateSerial(1)), PeerStatus::Replaced);
    let shown = |id| blixard_convert::node_view(&state, NodeId(id), &state.nodes[&NodeId(id)]).state();
    assert_eq!([1, 2].map(shown), [blixard_api::v1::NodeState::Lost, blixard_api::v1::NodeState::Leaving]);
}

#[tokio::test]
async fn replacing_node_needs_confirmation_and_revokes_its_certificate() {
    let (machine, file) = (Machine::named("n2"), backup(2, &[]));
    machine.assert_refused(&file, "--node-off n2");
    machine.restore(&file, &["n2"], true).unwrap();
    let (node, state) = machine.start().await;
    assert_eq!(node, NodeId(2));
    assert_eq!(state.peer_status(node, CertificateSerial(2)), PeerStatus::Replaced);
}

#[tokio::test]
async fn cluster_without_ca_replaces_empty_cluster() {
    let (machine, file) = (Machine::named("n1"), backup(1, &[]));
    for _ in 0..2 {
        machine.restore(&file, &["n1"], true).unwrap();
        assert_eq!(machine.start().await.0, NodeId(1));
    }
    let data_dir = &machine.config.storage.data_dir;
    assert!(data_dir.join(format!("before-restore-{}/log", NOW.0)).exists());
    assert!(!KeyFiles::below(data_dir).exist());
}

#[test]
fn cluster_in_use_is_not_replaced() {
    let (machine, file) = (Machine::named("fresh"), backup(2, &[]));
    machine.restore(&file, &[], true).unwrap();
    let error = machine.restore(&file, &[], true).unwrap_err();
    assert!(error.contains("has a cluster with VMs, volumes or other nodes"), "{error}");
}

#[test]
fn plan_and_unknown_node_change_nothing() {
    let (machine, file) = (Machine::named("n1"), backup(2, &[]));
    assert!(machine.restore(&file, &[], false).unwrap().to_string().contains("--node-off n1"));
    assert!(machine.restore(&file, &["n1", "typo"], true).unwrap_err().contains("no node named typo"));
    assert!(!machine.config.storage.data_dir.exists());
}

#[test]
fn unusable_files_change_nothing() {
    let (machine, file) = (Machine::named("fresh"), backup(2, &[]));
    for length in [0, 5, 20, 60, file.len() - 1] {
        machine.assert_refused(&file[..length], "is truncated");
    }
    for at in [16, 23, 30, 59, file.len() - 1] {
        let mut damaged = file.clone();
        damaged[at] ^= 1;
        machine.assert_refused(&damaged, "is damaged");
    }
    machine.assert_refused(b"hello", "not a Blixard backup");
    machine.assert_refused(&format::frame(b"\0\0\0\x04anything"), "has format version 4");
    let header = format::Header { created: NOW, authority: None, cluster_key: None, other_keys: Vec::new() };
    let newer_state = format::Backup { header, state: br#"{"version":9}"#.to_vec() };
    machine.assert_refused(&newer_state.encode().unwrap(), "a newer version of Blixard");
}

#[test]
fn oversized_and_endless_files_are_not_read() {
    let file = tempfile::NamedTempFile::new().unwrap();
    file.as_file().set_len(2 << 30).unwrap();
    assert!(super::restore::read(file.path()).unwrap_err().to_string().contains("limit of 1 GiB"));
    assert_eq!(super::restore::read("/dev/zero".as_ref()).unwrap().len(), 64);
}

#[test]
fn encrypted_file_needs_its_key() {
    let (mut owner, mut other) = (Machine::named("fresh"), Machine::named("fresh"));
    let file = backup(2, &[owner.new_key()]);
    assert!(!String::from_utf8_lossy(&file).contains("PRIVATE KEY"));
    other.assert_refused(&file, "--identity FILE");
    other.new_key();
    other.assert_refused(&file, "no key in");
    for length in [30, file.len() - 1] {
        owner.assert_refused(&file[..length], "truncated or damaged");
    }
}

#[test]
fn invalid_recipient_is_not_quoted() {
    let status =
        service::create(&cluster(1).0, None, &[], NOW, &["AGE-SECRET-KEY-1X".to_owned()]).unwrap_err();
    assert_eq!(status.message(), "recipient 1 is not an age public key");
}

#[test]
fn only_backup_with_cluster_key_has_format_2() {
    let version = |file: &[u8]| file[59];
    assert_eq!(version(&backup(1, &[])), 1);
    let (state_store, key) = (cluster(1).0, ClusterKey::generate().unwrap());
    let adopt = SecretCommand::AdoptKey { fingerprint: key.fingerprint() };
    apply(&state_store, Command::Secret(adopt), NOW).unwrap();
    assert_eq!(service::create(&state_store, None, &[], NOW, &[]).unwrap_err().code(), Code::Unavailable);
    let file = service::create(&state_store, None, std::slice::from_ref(&key), NOW, &[]).unwrap().1;
    assert_eq!(version(&file), 2);
    assert_eq!(format::Backup::decode(&file).unwrap().header.cluster_key, Some(key.to_hex()));
}

#[test]
fn backup_during_a_rotation_restores_every_key_in_use() {
    let (state_store, keys) = (cluster(1).0, [(); 5].map(|()| ClusterKey::generate().unwrap()));
    let [first, unused, earlier, current, api] = keys.each_ref().map(ClusterKey::fingerprint);
    for command in [
        SecretCommand::AdoptKey { fingerprint: first },
        SecretCommand::RotateKey { fingerprint: unused },
        SecretCommand::RotateKey { fingerprint: earlier },
        SecretCommand::SetWithKey { id: "key".parse().unwrap(), ciphertext: "AAAA".to_owned(), key: earlier },
        SecretCommand::RotateKey { fingerprint: current },
        SecretCommand::RotateApiKey { fingerprint: api },
    ] {
        apply(&state_store, Command::Secret(command), NOW).unwrap();
    }
    let (machine, file) =
        (Machine::named("fresh"), service::create(&state_store, None, &keys, NOW, &[]).unwrap().1);
    assert_eq!(file[59], 3, "the format version");
    machine.restore(&file, &[], true).unwrap();
    let files = KeyFiles::below(&machine.config.storage.data_dir);
    let restored = keys.map(|key| files.cluster_key(key.fingerprint()).unwrap().is_some());
    assert_eq!(restored, [true, false, true, true, true]);
}

#[test]
fn server_without_ca_key_refuses_backup() {
    assert_eq!(service::create(&cluster(2).0, None, &[], NOW, &[]).unwrap_err().code(), Code::Unavailable);
}

#[test]
fn only_local_root_may_create_backup() {
    let mut extensions = tonic::Extensions::default();
    service::check_root(&extensions).unwrap_err();
    extensions.insert(LocalUser(1000));
    service::check_root(&extensions).unwrap_err();
    extensions.insert(LocalUser(0));
    service::check_root(&extensions).unwrap();
}
