//! `blixardd recover --from`: turns a backup into the data directory of a cluster's only server.
//!
//! The machine keeps its configured name. If the backup has a node of that name, the machine replaces that node and
//! inherits its volumes. Otherwise it becomes a new node. All commands are applied in memory first, so a plan or an
//! error changes nothing on disk.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use blixard_convert::encode_envelope;
use blixard_core::cluster::recovery::{self, CannotRecover, Recovery};
use blixard_core::model::command::{Command, Envelope, MembershipCommand};
use blixard_core::model::{ClusterState, Departure, Role};
use blixard_core::ports::Entropy as _;
use blixard_core::ports::consensus::ReplicatedMachine as _;
use blixard_core::time::UnixMillis;
use blixard_model::{LogPosition, NodeId, NodeName, RequestId, chain};
use blixard_pki::{Authority, ClusterKey, Root};
use blixard_raft::{ForceSingleVoterError, RaftNode, RaftOptions};
use blixard_server::StateStore;

use super::encryption::{self, decrypt};
use super::format::{self, Backup, StoredAuthority};
use super::install::{Keys, install};
use crate::compose::has_vms_or_peers;
use crate::config::Config;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, new_node_name};
use crate::system::KernelEntropy;

/// Maximum size of a backup file. A device such as /dev/zero never ends.
const FILE_MAX_BYTES: u64 = 1 << 30;
/// Enough to recognize a backup.
const START_BYTES: u64 = 64;

pub(super) type Cause = Box<dyn std::error::Error + Send + Sync>;

pub(crate) struct RestoreOptions<'a> {
    pub(crate) file: &'a Path,
    pub(crate) identity: Option<&'a Path>,
    /// The nodes that the operator has confirmed to be powered off (`--node-off`).
    pub(crate) off: &'a [NodeName],
    pub(crate) confirm: bool,
    pub(crate) revoke_tokens: bool,
    pub(crate) now: UnixMillis,
}

/// Why a backup was not restored.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RestoreError {
    #[error("cannot use the backup {}", .0.display())]
    File(PathBuf, #[source] Cause),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    State(#[from] CannotRecover),
    #[error("only a server can restore a backup; add `server` to node.roles")]
    NotServer,
    #[error("blixardd is running; stop it first: systemctl stop blixardd")]
    Running,
    #[error(
        "this machine has a cluster with VMs, volumes or other nodes. To recover that cluster, leave out --from. To \
         discard it, move {}/log away", .0.display()
    )]
    InUse(PathBuf),
    #[error("cannot read this machine's current cluster. To discard it, move {}/log away", .0.display())]
    Log(PathBuf, #[source] Box<ForceSingleVoterError>),
    #[error("this machine has leftovers of another node")]
    Leftovers(#[source] Cause),
    #[error(
        "this machine would replace the node {0} and start its VMs. Make sure that no other machine is running as \
         {0}, and confirm that with --node-off {0}"
    )]
    Unconfirmed(NodeName),
    #[error(
        "node {0} was being removed when the backup was created; set another node.name in the configuration"
    )]
    Leaving(NodeName),
    #[error("cannot apply the recovery to the backup's state")]
    Apply(#[source] Cause),
    #[error("cannot write to {}; fix the cause and run the command again", .0.display())]
    Write(PathBuf, #[source] Cause),
}

/// Plans the restore of a backup, and performs it if confirmed. `no_leftovers` fails if the machine has guests or
/// volumes.
pub(crate) fn restore(
    config: &Config,
    options: &RestoreOptions<'_>,
    no_leftovers: impl FnOnce() -> Result<(), Cause>,
) -> Result<Recovery, RestoreError> {
    let unusable = |cause| RestoreError::File(options.file.to_owned(), cause);
    let Loaded { state_store, keys, created } = load(options).map_err(unusable)?;
    let name = new_node_name(config.node.name.clone())?;
    check_machine(config)?;
    let known = state_store.read(|state| state.node_by_name(&name).map(|(id, node)| (id, node.departure)));
    let node = match known {
        Some((_, Departure::Requested)) => return Err(RestoreError::Leaving(name)),
        Some(_) if options.confirm && !options.off.contains(&name) => {
            return Err(RestoreError::Unconfirmed(name));
        }
        Some((node, _)) => node,
        None => {
            no_leftovers().map_err(RestoreError::Leftovers)?;
            state_store.read(|state| state.registry.highest_node.next())
        }
    };
    let apply = |command| apply(&state_store, command, options.now).map_err(RestoreError::Apply);
    apply(Command::RegisterNode { node, name: name.clone(), roles: config.node.roles.clone() })?;
    let others: Vec<_> = options.off.iter().filter(|off| **off != name).cloned().collect();
    let mut recovery = state_store.read(|state| {
        let recovery = recovery::plan(state, node, options.now)?.with_nodes_off(state, &others)?;
        let replaces = known.is_some();
        let source = recovery::BackupSource { age_ms: options.now.since(created), name, replaces };
        Ok::<_, CannotRecover>(recovery.with_backup(state, source))
    })?;
    recovery.tokens.revoke = options.revoke_tokens;
    let term = state_store.read(|state| state.applied.term);
    recovery.commands().into_iter().chain(recovery.end_of_quarantine(term)).try_for_each(apply)?;
    if keys.authority.is_some() {
        // A node's two newest certificates are valid. Issue two new ones, so that all certificates of the machine that
        // this one replaces are revoked.
        let certify = Command::Membership(MembershipCommand::CertifyNode { node, shown: None });
        [certify.clone(), certify].into_iter().try_for_each(apply)?;
    }
    if options.confirm {
        let data_dir = &config.storage.data_dir;
        let installed = install(data_dir, &state_store, &recovery, &keys, options.now);
        installed.map_err(|cause| RestoreError::Write(data_dir.clone(), cause))?;
    }
    Ok(recovery)
}

/// The contents of a backup file that has been read and verified.
struct Loaded {
    state_store: StateStore,
    keys: Keys,
    created: UnixMillis,
}

/// A pipe or a device has no size, so reading stops early unless it begins like a backup.
pub(super) fn read(path: &Path) -> io::Result<Vec<u8>> {
    let too_large = || io::Error::other("the file is larger than the limit of 1 GiB");
    let mut file = File::open(path)?;
    let mut bytes = Vec::new();
    if file.metadata()?.len() > FILE_MAX_BYTES {
        return Err(too_large());
    }
    file.by_ref().take(START_BYTES).read_to_end(&mut bytes)?;
    let rest_bytes =
        if bytes.starts_with(encryption::MAGIC) { Some(FILE_MAX_BYTES) } else { format::body_bytes(&bytes) };
    // The start is longer than the frame, so this also reads a little of whatever follows the body.
    file.take(rest_bytes.unwrap_or(0).min(FILE_MAX_BYTES)).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > FILE_MAX_BYTES { Err(too_large()) } else { Ok(bytes) }
}

fn load(options: &RestoreOptions<'_>) -> Result<Loaded, Cause> {
    let Backup { header, state } = Backup::decode(&decrypt(read(options.file)?, options.identity)?)?;
    let state_store = StateStore::default();
    state_store.restore(&state)?;
    let mut authority = None;
    if let Some(StoredAuthority { certificate_der, key_pem }) = header.authority {
        authority = Some(Authority::load(Root::new(certificate_der)?, &key_pem)?);
    }
    let fingerprint = authority.as_ref().map(|ca| ca.root().fingerprint());
    if fingerprint != state_store.read(|state| state.registry.authority) {
        return Err("the file's CA does not belong to its cluster".into());
    }
    let cluster = header.cluster_key.iter().chain(&header.other_keys).map(|key| ClusterKey::from_hex(key));
    let cluster = cluster.collect::<Result<Vec<_>, _>>()?;
    let fingerprints: BTreeSet<_> = cluster.iter().map(ClusterKey::fingerprint).collect();
    if fingerprints != state_store.read(ClusterState::keys_in_use) {
        return Err("the file's cluster key does not belong to its cluster".into());
    }
    Ok(Loaded { state_store, keys: Keys { authority, cluster }, created: header.created })
}

/// Checks that this machine is a stopped server whose own cluster, if it has one, is empty.
fn check_machine(config: &Config) -> Result<(), RestoreError> {
    let data_dir = &config.storage.data_dir;
    if !config.node.roles.contains(&Role::Server) {
        return Err(RestoreError::NotServer);
    }
    if UnixStream::connect(&config.api.socket).is_ok() {
        return Err(RestoreError::Running);
    }
    let node: NodeId = NodeFile::read(data_dir)?.map_or(FIRST_NODE, |member| member.node);
    let state_store = StateStore::default();
    match RaftNode::force_single_voter(&RaftOptions::new(node, data_dir), &state_store, |_| None) {
        Ok(()) | Err(ForceSingleVoterError::NoLog(_) | ForceSingleVoterError::NoMember) => {}
        Err(ForceSingleVoterError::Open(blixard_raft::OpenError::InUse { .. })) => {
            return Err(RestoreError::Running);
        }
        Err(error) => return Err(RestoreError::Log(data_dir.clone(), Box::new(error))),
    }
    let is_empty = state_store.read(|state| !has_vms_or_peers(state));
    if is_empty { Ok(()) } else { Err(RestoreError::InUse(data_dir.clone())) }
}

/// Applies a command to the restored cluster state as the next log entry, and fails if the command is rejected.
pub(crate) fn apply(state_store: &StateStore, command: Command, at: UnixMillis) -> Result<(), Cause> {
    let last = state_store.read(|state| state.applied);
    let entry = encode_envelope(&Envelope { request: RequestId(KernelEntropy.id()), at, by: None, command })?;
    let outcome = state_store.apply(LogPosition { index: last.index + 1, ..last }, &entry)?;
    blixard_convert::decode_outcome(&outcome)?.map(drop).map_err(|rejection| chain(&rejection).into())
}
