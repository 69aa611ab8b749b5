//! A host's cache of the list of the cluster's nodes (the node directory), which it uses to find and authorise peers.
//!
//! ```text
//! node.json (servers at join time) ─▶ directory from a server ─▶ directory.json ─▶ reloaded after a restart
//! ```

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_convert::directory_to;
use blixard_core::cluster::directory::{Directory, Listed};
use blixard_core::model::{PeerStatus, Role};
use blixard_model::{NodeAddress, NodeId, NodeName};
use blixard_pki::{PeerGate, PeerIdentity, PeerRefusal};
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use crate::file;
use crate::identity::NodeFile;
use crate::net::cluster::admit;

/// The file that caches the list of the cluster's nodes, in the data directory. Only nodes without the `server` role
/// have it.
const FILE: &str = "directory.json";

const VERSION: u32 = 1;

#[derive(Debug, thiserror::Error)]
#[error("cannot {step} the cached node list {}", .path.display())]
pub(crate) struct NodeDirectoryError {
    /// The file operation that failed, as a verb phrase for the error message.
    step: &'static str,
    path: PathBuf,
    source: io::Error,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OnDisk {
    version: u32,
    directory: Directory,
}

/// This node's cached list of the cluster's nodes. Clones share it.
#[derive(Debug, Clone)]
pub(crate) struct NodeDirectoryCache(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    /// The servers at the time this node joined.
    first: Vec<(NodeId, NodeAddress)>,
    known: watch::Sender<Known>,
}

/// The cached list of the cluster's nodes, which is empty until a server has sent one.
#[derive(Debug, Default)]
struct Known {
    directory: Option<Directory>,
    digest: Vec<u8>,
}

impl NodeDirectoryCache {
    /// Whether the cached list of the cluster's nodes exists, which means that this node joined without the `server`
    /// role.
    pub(crate) fn is_below(data_dir: &Path) -> bool {
        data_dir.join(FILE).exists()
    }

    /// Loads the cached list of the cluster's nodes from its file, if there is one.
    pub(crate) fn open(data_dir: &Path, member: &NodeFile) -> Result<Self, NodeDirectoryError> {
        let path = data_dir.join(FILE);
        let kept = file::read::<OnDisk>(&path, VERSION).map_err(step("read", &path))?;
        let directory = kept.map(|kept| kept.directory);
        let digest = directory.as_ref().map_or_default(|directory| directory_to(directory).1.0.to_vec());
        let known = watch::Sender::new(Known { directory, digest });
        Ok(Self(Arc::new(Inner { path, first: member.servers.clone(), known })))
    }

    /// `None` until a server has sent a list.
    fn inspect<T>(&self, inspect: impl FnOnce(&Directory) -> Option<T>) -> Option<T> {
        self.0.known.borrow().directory.as_ref().and_then(inspect)
    }

    fn status(&self, peer: &PeerIdentity) -> Option<PeerStatus> {
        self.inspect(|directory| Some(directory.peer_status(peer.node, peer.serial)))
    }

    /// The hash of the cached list of nodes, or empty if there is no list yet.
    pub(super) fn digest(&self) -> Vec<u8> {
        self.0.known.borrow().digest.clone()
    }

    /// The cached list of nodes, which is empty until a server has sent one.
    pub(crate) fn directory(&self) -> Directory {
        self.0.known.borrow().directory.clone().unwrap_or_default()
    }

    pub(super) fn servers(&self) -> Vec<(NodeId, NodeAddress)> {
        let listed = self.inspect(|directory| {
            Some(directory.servers().map(|(id, address)| (id, address.clone())).collect::<Vec<_>>())
        });
        // Fall back to the servers known when this node joined, if the cached node list has none.
        listed.filter(|servers| !servers.is_empty()).unwrap_or_else(|| self.0.first.clone())
    }

    /// A node's address. An entry in the `cluster.peers` setting overrides the cached node list.
    pub(crate) fn address(
        &self,
        node: NodeId,
        peers: &BTreeMap<NodeName, NodeAddress>,
    ) -> Option<NodeAddress> {
        let listed = self.inspect(|directory| {
            let listed = directory.nodes.get(&node)?;
            peers.get(&listed.name).or(listed.address.as_ref()).cloned()
        });
        let first = || self.0.first.iter().find(|(id, _)| *id == node).map(|(_, address)| address.clone());
        listed.or_else(first)
    }

    pub(crate) fn is_server(&self, node: NodeId) -> bool {
        self.listed(node).is_some_and(|listed| listed.roles.contains(&Role::Server))
    }

    /// Stores a list of the cluster's nodes from a server. It is written to disk first, so that a rejected peer stays
    /// rejected after a restart. If the write fails, the list is still used and will be requested again.
    pub(super) fn keep(&self, directory: Directory, digest: Vec<u8>) -> Result<(), NodeDirectoryError> {
        let kept = OnDisk { version: VERSION, directory };
        let written = file::write(&self.0.path, &kept).map_err(step("write", &self.0.path));
        let digest = if written.is_ok() { digest } else { Vec::new() };
        self.0.known.send_replace(Known { directory: Some(kept.directory), digest });
        written
    }

    pub(super) fn listed(&self, node: NodeId) -> Option<Listed> {
        self.inspect(|directory| directory.nodes.get(&node).cloned())
    }

    /// Waits until a list of the cluster's nodes is available.
    pub(crate) async fn await_list(&self) {
        // Waiting cannot fail, because `self` owns the watch channel's sender.
        let _ = self.0.known.subscribe().wait_for(|known| known.directory.is_some()).await;
    }
}

impl PeerGate for NodeDirectoryCache {
    fn admits(&self, peer: &PeerIdentity) -> Result<(), PeerRefusal> {
        // Accepting a peer without a node list is safe: this node does not listen until it has the list, and outbound
        // connections verify the peer's node ID.
        self.status(peer).map_or(Ok(()), |status| admit(peer.node, status))
    }

    fn counts(&self, peer: &PeerIdentity) -> bool {
        self.status(peer) == Some(PeerStatus::Member)
    }
}

fn step(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> NodeDirectoryError + use<> {
    let path = path.to_owned();
    move |source| NodeDirectoryError { step, path, source }
}

#[cfg(test)]
mod tests {
    use std::{assert_matches, fs};

    use blixard_core::time::UnixMillis;
    use blixard_model::{CertificateSerial, ClusterId, Sha256Hash};

    use super::*;

    fn listed(name: &str, roles: &[Role], serial: u64) -> Listed {
        Listed {
            name: name.parse().unwrap(),
            roles: roles.iter().copied().collect(),
            address: Some(format!("{name}:7440").parse().unwrap()),
            certificates: [CertificateSerial(serial)].into(),
        }
    }

    fn member() -> NodeFile {
        NodeFile {
            version: NodeFile::VERSION,
            node: NodeId(3),
            cluster: ClusterId([7; 16]),
            servers: vec![(NodeId(1), "old:7440".parse().unwrap())],
        }
    }

    fn peer(node: u64, serial: u64) -> PeerIdentity {
        let (not_before, not_after) = (UnixMillis(0), UnixMillis(1));
        let (node, serial) = (NodeId(node), CertificateSerial(serial));
        let (cluster, issuer, key) = (ClusterId([7; 16]), Sha256Hash([1; 32]), Sha256Hash([2; 32]));
        PeerIdentity { node, cluster, serial, server: true, not_before, not_after, issuer, key }
    }

    fn directory() -> Directory {
        let host = listed("c", &[Role::Host], 4);
        Directory {
            nodes: [(NodeId(2), listed("b", &[Role::Server], 2)), (NodeId(3), host)].into(),
            highest_node: NodeId(4),
            highest_serial: CertificateSerial(6),
        }
    }

    #[test]
    fn newest_directory_is_used_and_survives_restart() {
        let dir = tempfile::tempdir().unwrap();
        let node_directory = NodeDirectoryCache::open(dir.path(), &member()).unwrap();
        assert_eq!(node_directory.servers(), member().servers);
        assert!(node_directory.digest().is_empty() && !NodeDirectoryCache::is_below(dir.path()));

        node_directory.keep(directory(), directory_to(&directory()).1.0.to_vec()).unwrap();

        let again = NodeDirectoryCache::open(dir.path(), &member()).unwrap();
        for node_directory in [node_directory, again] {
            assert_eq!(node_directory.servers(), [(NodeId(2), "b:7440".parse().unwrap())]);
            assert_eq!(node_directory.address(NodeId(3), &[].into()), Some("c:7440".parse().unwrap()));
            let moved: NodeAddress = "10.0.0.3:7440".parse().unwrap();
            let peers = [("c".parse().unwrap(), moved.clone())].into();
            assert_eq!(node_directory.address(NodeId(3), &peers), Some(moved));
            assert_eq!(node_directory.digest(), directory_to(&directory()).1.0);
            assert_eq!([2, 3, 9].map(|id| node_directory.is_server(NodeId(id))), [true, false, false]);
        }
        assert!(NodeDirectoryCache::is_below(dir.path()));
    }

    #[test]
    fn gate_rejects_removed_and_admits_newer_nodes() {
        let dir = tempfile::tempdir().unwrap();
        let node_directory = NodeDirectoryCache::open(dir.path(), &member()).unwrap();
        node_directory.keep(directory(), Vec::new()).unwrap();
        node_directory.admits(&peer(2, 2)).unwrap();
        assert_matches!(node_directory.admits(&peer(1, 1)), Err(PeerRefusal::Removed(NodeId(1))));
        assert_matches!(node_directory.admits(&peer(4, 5)), Err(PeerRefusal::Removed(NodeId(4))));
        assert_matches!(node_directory.admits(&peer(2, 1)), Err(PeerRefusal::Replaced(NodeId(2))));
        node_directory.admits(&peer(5, 7)).unwrap();
        node_directory.admits(&peer(3, 8)).unwrap();
    }

    #[test]
    fn unwritable_directory_is_used_and_requested_again() {
        let dir = tempfile::tempdir().unwrap();
        let node_directory = NodeDirectoryCache::open(dir.path(), &member()).unwrap();
        fs::create_dir(dir.path().join(FILE)).unwrap();
        assert!(node_directory.keep(directory(), vec![7; 32]).is_err());
        assert!(node_directory.is_server(NodeId(2)) && node_directory.digest().is_empty());
        assert!(node_directory.admits(&peer(1, 1)).is_err());
    }

    #[test]
    fn newer_or_truncated_file_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join(FILE);
        file::write(&path, &OnDisk { version: 2, directory: directory() }).unwrap();
        assert!(NodeDirectoryCache::open(dir.path(), &member()).is_err());
        fs::write(&path, "{").unwrap();
        assert!(NodeDirectoryCache::open(dir.path(), &member()).is_err());
    }
}
