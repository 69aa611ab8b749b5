//! Who this node is, kept beside its log.

use std::io;
use std::path::{Path, PathBuf};

use blixard_pki::{FileError, KeyFiles};
use blixard_types::{ClusterId, NodeAddress, NodeId, NodeName};
use serde::{Deserialize, Serialize};

use crate::file;

/// The node of a cluster of one.
pub(crate) const FIRST_NODE: NodeId = NodeId(1);

/// Which node of which cluster this is, as `node.json` in the data directory says. A node that has founded
/// its cluster has none: it is the first.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(crate) struct NodeFile {
    /// [`NodeFile::VERSION`].
    pub(crate) version: u32,
    /// The node.
    pub(crate) node: NodeId,
    /// Its cluster.
    pub(crate) cluster: ClusterId,
    /// Servers, as they were when this was written; a first address to ask at.
    pub(crate) servers: Vec<(NodeId, NodeAddress)>,
}

impl NodeFile {
    /// The version of the format.
    pub(crate) const VERSION: u32 = 1;

    /// Reads it, if it is there.
    pub(crate) fn read(data_dir: &Path) -> Result<Option<Self>, IdentityError> {
        let path = data_dir.join(NODE_FILE);
        let found = file::read(&path, Self::VERSION);
        found.map_err(IdentityError::node_file("read", &path))
    }

    /// Writes it.
    pub(crate) fn write(&self, data_dir: &Path) -> Result<(), IdentityError> {
        let path = data_dir.join(NODE_FILE);
        file::write(&path, self).map_err(IdentityError::node_file("write", &path))
    }
}

const NODE_FILE: &str = "node.json";

/// Why it is not known who this node is.
#[derive(Debug, thiserror::Error)]
pub(crate) enum IdentityError {
    /// The data directory cannot be made.
    #[error("cannot make the data directory {}", .path.display())]
    DataDir {
        /// The directory.
        path: PathBuf,
        /// Why.
        #[source]
        cause: io::Error,
    },
    /// The node's file.
    #[error("cannot {step} {}", .path.display())]
    NodeFile {
        /// What was done.
        step: &'static str,
        /// The file.
        path: PathBuf,
        /// Why.
        #[source]
        cause: io::Error,
    },
    /// A cluster of its own that is in use.
    #[error(
        "this node has a cluster of its own, with vms, volumes or other nodes: it cannot join another. To give that \
         cluster up, start blixardd without the token (`cluster.join_file` in its configuration, on NixOS \
         services.blixard.join.tokenFile, or --join), delete its vms and volumes, and join then. Or stop its vms and \
         blixardd and move {} away, which also helps after `blixard cluster init`", .0.display()
    )]
    InUse(PathBuf),
    /// Guests of another cluster.
    #[error(
        "microVMs run here that {} knows nothing of: {}. Is its disk mounted? If it is to begin anew, stop them first: \
         systemctl stop 'blixard-vm-*-run.service'", .data_dir.display(), .guests.join(", ")
    )]
    Guests {
        /// Their vms.
        guests: Vec<String>,
        /// Where the log and the node's file would be.
        data_dir: PathBuf,
    },
    /// Closures that another log speaks of.
    #[error(
        "{} keeps closures of microVMs that {} knows nothing of. Is its disk mounted? If this machine is to begin anew, \
         remove them first: rm -r {0}", .roots.display(), .data_dir.display()
    )]
    Roots {
        /// The folder.
        roots: PathBuf,
        /// Where the log would be.
        data_dir: PathBuf,
    },
    /// Volumes that another log speaks of.
    #[error(
        "{} names volumes of microVMs that {} knows nothing of. Is its disk mounted? If this machine is to begin anew, \
         move {0} and the images in {} away first", .register.display(), .data_dir.display(), .images.display()
    )]
    Volumes {
        /// What says which volumes there are.
        register: PathBuf,
        /// Where they are.
        images: PathBuf,
        /// Where the log would be.
        data_dir: PathBuf,
    },
    /// Keys of a cluster whose log is not here.
    #[error(
        "{} has the keys of a cluster whose log is not in {}. Is its disk mounted? If a join was interrupted, start \
         blixardd with the token again; if this is to be a new cluster, move {0} away first",
        .keys.display(), .data_dir.display()
    )]
    Keys {
        /// Their folder.
        keys: PathBuf,
        /// Where the log would be.
        data_dir: PathBuf,
    },
    /// The log is gone, and with it what this server has promised to others.
    #[error(
        "the log of this server is not in {} any more. Is its disk mounted? {}",
        .data_dir.display(), lost_log_hint(*.node, .data_dir)
    )]
    LogLost {
        /// The server.
        node: NodeId,
        /// Where it was.
        data_dir: PathBuf,
    },
    /// A part of a copy, most likely.
    #[error(
        "the certificate in {}/pki is that of node {certified}, and this would be node {node}, as `node.json` beside it says, or \
         as there is none: put `node.json` back from the copy that `pki` is from", .data_dir.display()
    )]
    OtherNode {
        /// Who this would be.
        node: NodeId,
        /// Whom the certificate names.
        certified: NodeId,
        /// Where both are.
        data_dir: PathBuf,
    },
    /// The certificate cannot be read.
    #[error(transparent)]
    Certificate(#[from] FileError),
    /// Nothing to be here.
    #[error(
        "this node is in no cluster, and without the role `server` it cannot found one: start it with \
         --join TOKEN, or add `server` to node.roles"
    )]
    Homeless,
    /// It was a server, and is configured to be none.
    #[error(
        "this node has joined as a server and holds a copy of the log: to make it a host that is none, take it out \
         with `blixard node remove`, move its data directory away, and let it join anew"
    )]
    JoinedAsServer,
    /// It was none, and is configured to be one.
    #[error(
        "this node has joined as a host that is no server: to make it one, take it out with `blixard node remove`, \
         move its data directory away, and let it join anew with a token for servers"
    )]
    JoinedAsHost,
    /// The host name cannot be read.
    #[error("cannot read the host name; set node.name in the configuration")]
    HostName(#[source] io::Error),
    /// A name that would be taken for a number.
    #[error(
        "{0} cannot be the name of a new node, because nodes are spoken of by their numbers, too; set node.name in the \
         configuration"
    )]
    Number(NodeName),
    /// The host name is no name for a node.
    #[error("the host name cannot be the node's name; set node.name in the configuration")]
    BadHostName(#[source] blixard_types::NameError),
}

impl IdentityError {
    /// Whether starting again cannot help before somebody has done something.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::InUse(_)
            | Self::Guests { .. }
            | Self::Roots { .. }
            | Self::Volumes { .. }
            | Self::Keys { .. }
            | Self::LogLost { .. }
            | Self::OtherNode { .. }
            | Self::Homeless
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
        move |cause| Self::NodeFile { step, path, cause }
    }
}

/// Refuses to take this server for a node that its certificate does not name: it would speak with the voice of another. Before
/// `cluster init` there is no certificate.
pub(crate) fn is_certified(node: NodeId, data_dir: &Path) -> Result<(), IdentityError> {
    let credentials = KeyFiles::below(data_dir).credentials()?;
    let certified = credentials.map_or(node, |credentials| credentials.identity().node);
    if certified == node {
        return Ok(());
    }
    Err(IdentityError::OtherNode { node, certified, data_dir: data_dir.to_owned() })
}

/// What can be done about a server whose log is lost.
pub(crate) fn lost_log_hint(node: NodeId, data_dir: &Path) -> String {
    let data_dir = data_dir.display();
    format!(
        "If the cluster has other servers, take this one out there (`blixard node remove {node}`), move {data_dir} away, \
         and let it join anew with a token. If it has none, put `log`, `log.begun`, `checkpoints` and `pki` back, all from one copy \
         of {data_dir}, and run `blixardd recover`. The disks of vms are in `vms` and `volumes`: do not put old ones back"
    )
}

/// Makes the data directory, for root alone: the log holds what every guest is.
pub(crate) fn prepare_data_dir(path: &Path) -> Result<(), IdentityError> {
    use std::os::unix::fs::DirBuilderExt as _;
    let made = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(path);
    made.map_err(|cause| IdentityError::DataDir { path: path.to_owned(), cause })
}

/// The configured name, or the first label of the host name.
pub(crate) fn node_name(configured: Option<NodeName>) -> Result<NodeName, IdentityError> {
    if let Some(name) = configured {
        return Ok(name);
    }
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").map_err(IdentityError::HostName)?;
    let label = host.trim().split('.').next().unwrap_or_default().to_lowercase();
    label.parse().map_err(IdentityError::BadHostName)
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::UnixMillis;
    use blixard_pki::{Authority, Subject};
    use blixard_types::CertificateSerial;

    use super::*;

    #[test]
    fn a_copy_without_its_node_file_is_not_taken_for_the_first_node() {
        let (dir, cluster, now) = (tempfile::tempdir().unwrap(), ClusterId([7; 16]), UnixMillis(1 << 40));
        is_certified(FIRST_NODE, dir.path()).unwrap();
        let files = KeyFiles::below(dir.path());
        let authority = Authority::create(cluster, now).unwrap();
        files.keep_authority(&authority).unwrap();
        let key = files.next_key().unwrap();
        let subject = Subject { node: NodeId(3), cluster, serial: CertificateSerial(1), server: true };
        let certificate = authority.issue(&key.signing_request().unwrap(), subject, now).unwrap();
        files.keep_credentials(&key, &certificate).unwrap();
        is_certified(NodeId(3), dir.path()).unwrap();
        let refused = is_certified(FIRST_NODE, dir.path()).unwrap_err();
        assert!(refused.is_final());
        assert!(refused.to_string().contains("is that of node 3, and this would be node 1"), "{refused}");
    }

    /// With the token the daemon ends before anybody can tell it to delete something.
    #[test]
    fn a_cluster_of_its_own_is_given_up_without_the_token() {
        let told = IdentityError::InUse("/var/lib/blixard".into()).to_string();
        let without = told.find("without the token (`cluster.join_file`").unwrap();
        assert!(told.contains("services.blixard.join.tokenFile"), "{told}");
        assert!(without < told.find("delete its vms and volumes").unwrap(), "{told}");
    }

    #[test]
    fn a_node_file_reads_back_and_a_later_version_is_not_guessed_at() {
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
