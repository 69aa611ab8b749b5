//! This node's identity, stored in the data directory.

use std::io;
use std::path::{Path, PathBuf};

use blixard_model::{ClusterId, NodeAddress, NodeId, NodeName};
use blixard_pki::{FileError, KeyFiles};
use serde::{Deserialize, Serialize};

use crate::file;

/// The ID of the node that creates a cluster.
pub(crate) const FIRST_NODE: NodeId = NodeId(1);

/// The contents of `node.json` in the data directory. The node that created the cluster has no such file, and its ID is
/// [`FIRST_NODE`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct NodeFile {
    pub(crate) version: u32,
    pub(crate) node: NodeId,
    pub(crate) cluster: ClusterId,
    /// The cluster's servers when `node.json` was written, used for the first connection.
    pub(crate) servers: Vec<(NodeId, NodeAddress)>,
}

impl NodeFile {
    /// The format version of `node.json`.
    pub(crate) const VERSION: u32 = 1;

    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(NODE_FILE);
        file::read(&path, Self::VERSION).map_err(IdentityError::node_file("read", &path))
    }

    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = data_dir.join(NODE_FILE);
        file::write(&path, self).map_err(IdentityError::node_file("write", &path))
    }
}

const NODE_FILE: &str = "node.json";

/// Why this node cannot establish its identity.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    #[error("cannot create the data directory {}", .path.display())]
    DataDir { path: PathBuf, source: io::Error },
    /// `step` is the file operation that failed, as a verb.
    #[error("cannot {step} the node identity file {}", .path.display())]
    NodeFile { step: &'static str, path: PathBuf, source: io::Error },
    #[error(
        "cannot join: this node already has its own cluster, with VMs, volumes or other nodes. To discard \
         that cluster, start blixardd without the token (`cluster.join_file` in its configuration, \
         services.blixard.join.tokenFile on NixOS, or --join), delete its VMs and volumes, which destroys their \
         data, and then join. To keep the data, and after `blixard cluster init`, {} instead. If a recovery has cut \
         this node off, run `blixardd rejoin`", reset_steps(.0)
    )]
    InUse(PathBuf),
    #[error(
        "the data directory {} has no record of these running VMs: {}. Check that its disk is mounted. To start from \
         scratch, kill the VMs first, which loses what they have not written: systemctl stop 'blixard-vm-*-run.service'",
        .data_dir.display(), .guests.join(", ")
    )]
    Guests { guests: Vec<String>, data_dir: PathBuf },
    #[error(
        "the directory {} holds Nix GC roots of VMs that the data directory {} has no record of. Check that the \
         data directory's disk is mounted. To start from scratch, remove the roots first: rm -r {0}",
        .roots.display(), .data_dir.display()
    )]
    Roots { roots: PathBuf, data_dir: PathBuf },
    /// `register` is the directory in which the host records its volumes.
    #[error(
        "the directory {} lists volumes that the data directory {} has no record of. Check that the data \
         directory's disk is mounted. To start from scratch, first move {0} and the images in {} to another \
         directory. Keep the images, because they hold the VMs' data; `blixard volume import` reads them",
        .register.display(), .data_dir.display(), .images.display()
    )]
    Volumes { register: PathBuf, images: PathBuf, data_dir: PathBuf },
    #[error(
        "the directory {} holds the keys of a cluster whose Raft log is not in the data directory {}. Check \
         that the data directory's disk is mounted. If a join was interrupted, start blixardd with the token \
         again. To create a new cluster, move {0} away first",
        .keys.display(), .data_dir.display()
    )]
    Keys { keys: PathBuf, data_dir: PathBuf },
    /// The Raft log is missing, and with it this server's votes and acknowledgements.
    #[error(
        "this server's log is missing from {}. Check that its disk is mounted. {}",
        .data_dir.display(), lost_log_hint(*.node, .data_dir)
    )]
    LogLost { node: NodeId, data_dir: PathBuf },
    /// This node's certificate names another node, usually after an incomplete restore.
    #[error(
        "the certificate in {}/pki belongs to node {certified}, but `node.json` is missing or differs, \
         which would make this node {node}; restore `node.json` from the same backup as `pki`", .data_dir.display()
    )]
    OtherNode { node: NodeId, certified: NodeId, data_dir: PathBuf },
    #[error(transparent)]
    Certificate(#[from] FileError),
    #[error(
        "this node is not in a cluster and cannot create one without the `server` role; start it with \
         --join TOKEN, or add `server` to node.roles"
    )]
    NoCluster,
    #[error(
        "this node joined as a server, but node.roles lacks `server`; to change its role, run `blixard \
         node remove`, rename its data directory, which may hold the VMs' disks, and join again"
    )]
    JoinedAsServer,
    #[error(
        "this node joined without the `server` role, but node.roles contains it; to change its role, run \
         `blixard node remove`, rename its data directory, which may hold the VMs' disks, and join again with a token for servers"
    )]
    JoinedAsHost,
    #[error("cannot read the host name; set node.name in the configuration")]
    HostName(#[source] io::Error),
    #[error(
        "invalid node name {0}: a number could be mistaken for a node ID; set node.name in the \
         configuration"
    )]
    Number(NodeName),
    #[error("the host name is not a valid node name; set node.name in the configuration")]
    BadHostName(#[source] blixard_model::NameError),
}

impl IdentityError {
    /// Whether this error is permanent: restarting the daemon cannot help until the operator intervenes.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::InUse(_)
            | Self::Guests { .. }
            | Self::Roots { .. }
            | Self::Volumes { .. }
            | Self::Keys { .. }
            | Self::LogLost { .. }
            | Self::OtherNode { .. }
            | Self::NoCluster
            | Self::Number(_)
            | Self::JoinedAsServer
            | Self::JoinedAsHost => true,
            Self::DataDir { .. }
            | Self::NodeFile { .. }
            | Self::Certificate(_)
            | Self::HostName(_)
            | Self::BadHostName(_) => false,
        }
    }

    fn node_file(step: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self + use<> {
        let path = path.to_owned();
        move |source| Self::NodeFile { step, path, source }
    }
}

/// Checks that this node's TLS certificate names `node`, so that this server cannot act as another node. There is no
/// certificate before `cluster init`.
pub(crate) fn check_certificate(node: NodeId, data_dir: &Path) -> Result<(), IdentityError> {
    let credentials = KeyFiles::below(data_dir).credentials()?;
    let certified = credentials.map_or(node, |credentials| credentials.identity().node);
    if certified == node {
        return Ok(());
    }
    Err(IdentityError::OtherNode { node, certified, data_dir: data_dir.to_owned() })
}

/// How to start from scratch without losing the data in volumes.
pub(crate) fn reset_steps(data_dir: &Path) -> String {
    format!(
        "stop its VMs and blixardd, and rename {} (do not delete it: the images in `vms` hold the VMs' data, and \
         `blixard volume import` reads them)",
        data_dir.display()
    )
}

/// Recovery instructions for a server that lost its Raft log.
pub(crate) fn lost_log_hint(node: NodeId, data_dir: &Path) -> String {
    let data_dir = data_dir.display();
    format!(
        "If the cluster has other servers, run `blixard node remove {node}` on one of them, rename \
         {data_dir}, and join again with a token. Keep that directory: `blixard volume import` reads the VMs' disks \
         from it. Otherwise move {data_dir}/log away if it exists, \
         and run `blixardd recover --from FILE` with a backup. If the backup is a copy of {data_dir}, restore `log`, \
         `log.begun`, `checkpoints` and `pki` from it, and run `blixardd recover`. Do not restore `vms` \
         and `volumes`, which hold the VMs' disks"
    )
}

/// Creates the data directory, accessible only to root because the Raft log holds every VM's spec.
pub(crate) fn prepare_data_dir(path: &Path) -> Result<(), IdentityError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|source| IdentityError::DataDir { path: path.to_owned(), source })
}

/// The node's name: the configured one, or the first label of the host name.
pub(crate) fn node_name(configured: Option<NodeName>) -> Result<NodeName, IdentityError> {
    if let Some(name) = configured {
        return Ok(name);
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").map_err(IdentityError::HostName)?;
    let label = host.trim().split('.').next().unwrap_or_default().to_lowercase();
    label.parse().map_err(IdentityError::BadHostName)
}

/// Like [`node_name`], for a node that joins or creates a cluster. Its name must not be a number.
pub(crate) fn new_node_name(configured: Option<NodeName>) -> Result<NodeName, IdentityError> {
    let name = node_name(configured)?;
    if name.is_number() { Err(IdentityError::Number(name)) } else { Ok(name) }
}

#[cfg(test)]
mod tests {
    use blixard_core::time::UnixMillis;
    use blixard_model::CertificateSerial;
    use blixard_pki::{Authority, Subject};

    use super::*;

    #[test]
    fn certificate_of_another_node_is_rejected() {
        let (dir, cluster, now) = (tempfile::tempdir().unwrap(), ClusterId([7; 16]), UnixMillis(1 << 40));
        check_certificate(FIRST_NODE, dir.path()).unwrap();
        let files = KeyFiles::below(dir.path());
        let authority = Authority::create(cluster, now).unwrap();
        files.save_authority(&authority).unwrap();
        let key = files.next_key().unwrap();
        let subject = Subject { node: NodeId(3), cluster, serial: CertificateSerial(1), server: true };
        let certificate = authority.issue(&key.signing_request().unwrap(), subject, now).unwrap();
        files.save_credentials(&key, &certificate).unwrap();
        check_certificate(NodeId(3), dir.path()).unwrap();
        let refused = check_certificate(FIRST_NODE, dir.path()).unwrap_err();
        assert!(refused.is_final());
        let text = refused.to_string();
        assert!(text.contains("belongs to node 3, but `node.json` is missing or differs"), "{text}");
    }

    /// With the token, the daemon exits before the operator can delete anything.
    #[test]
    fn in_use_error_says_to_remove_token_first() {
        let text = IdentityError::InUse("/var/lib/blixard".into()).to_string();
        let without = text.find("without the token (`cluster.join_file`").unwrap();
        assert!(text.contains("services.blixard.join.tokenFile"), "{text}");
        assert!(without < text.find("delete its VMs and volumes").unwrap(), "{text}");
    }

    #[test]
    fn node_file_round_trips_and_rejects_newer_version() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(NodeFile::read(dir.path()).unwrap(), None);
        let file = NodeFile {
            version: NodeFile::VERSION,
            node: NodeId(3),
            cluster: ClusterId([7; 16]),
            servers: vec![(NodeId(1), "n1:7440".parse().unwrap())],
        };
        file.write(dir.path()).unwrap();
        assert_eq!(NodeFile::read(dir.path()).unwrap().as_ref(), Some(&file));
        NodeFile { version: 2, ..file }.write(dir.path()).unwrap();
        assert!(NodeFile::read(dir.path()).is_err());
    }
}
