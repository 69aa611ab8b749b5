//! A cluster server: the gRPC services and the leader's background tasks.
//!
//! This crate turns calls into commands and state into responses, runs deployments from a locked flake to healthy VMs,
//! and proposes the scheduler's placements while this node leads.
//!
//! The code is arranged by the subjects of `blixard-core`. In each, `service` has the gRPC handlers, `leader` the
//! background work, and `status` the gRPC status of each rejection. Modules import only from lower layers, which
//! `cargo xtask tidy` checks. `service` is the top one.
//!
//! Out of scope: the implementation of the log, running Nix, the host agent, and the rules in `blixard-core`.

mod access;
mod audit;
pub mod auto_gc;
pub mod bootstrap;
mod builders;
mod capacity;
mod cluster;
mod console_tail;
mod data;
mod deploy;
mod duty_failures;
mod election;
pub mod fencing;
mod forward;
mod gate;
mod gitops;
mod hosts;
mod ingress;
mod keyring;
pub mod leader;
mod monitor;
mod network;
mod notify;
mod principal;
mod proposer;
mod quorum;
mod replacement;
mod rollout;
pub mod roots;
mod scheduler;
mod secret;
mod service;
mod state_store;
mod status;
mod task;
#[cfg(test)]
mod tests;
mod unkept_files;
mod upload;
mod vm;

use std::sync::Arc;

use blixard_core::model::Role;
use blixard_core::ports::build_logs::BuildLogs;
use blixard_core::ports::consensus::SharedConsensus;
use blixard_core::ports::git::GitFetcher;
use blixard_core::ports::members::Membership;
use blixard_core::ports::nix::{FlakeEvaluator, NixStore};
use blixard_core::ports::signer::Signer;
use blixard_core::ports::sources::UploadSpool;
use blixard_core::ports::{Clock, Entropy};
use blixard_model::{NodeAddress, NodeId};

pub use crate::fencing::leader::LeaseManagerHandle;
pub use crate::fencing::service::failover::{pause_before_shutdown, resume_after_restart};
pub use crate::network::service::report_addresses;
pub use crate::state_store::{StateDigest, StateStore};
pub use audit::{AuditLog, follow_audit};
pub use deploy::stale::check_evaluations;
pub use duty_failures::DutyFailures;
pub use election::{leader_other_than, succession};
pub use forward::{Forwarding, PeerChannels};
pub use gate::{
    ApiClient, CallObserver, Caller, Gate, Guarded, LOGIN, Listener, LocalLogin, is_root_or_declared_admin,
};
pub use hosts::ConsoleAccess;
pub use keyring::{
    Keyring, RotationServers, TrustError, await_authority, fetch_authority, follow_cluster_key,
    follow_rotation, run_certificate_renewal, run_certificate_renewal_with,
};
pub use monitor::Monitor;
pub use principal::{CallingNode, LocalUser, PeerCertificate};
pub use proposer::{ProposeFailure, Proposer};
pub use replacement::{NoticeRelay, OldServers, ReplacementCheck, notice_from};
pub use service::{
    Bounded, NotificationService, Services, StoreApi, StoreService, access_service, host_store_service,
    network_service, notification_service, services, store_service,
};

/// The components of a server.
#[derive(Clone)]
pub struct Server {
    pub node: NodeId,
    /// The version of this binary.
    pub version: &'static str,
    pub state: Arc<StateStore>,
    /// The Raft log, with writes and reads forwarded to the leader.
    pub consensus: SharedConsensus,
    /// This server's Raft log, which does not forward requests to the leader.
    pub log: SharedConsensus,
    /// Reads and changes the members of the Raft group.
    pub membership: Arc<dyn Membership>,
    pub peers: Arc<dyn PeerChannels>,
    pub leases: LeaseManagerHandle,
    pub audit: AuditLog,
    pub duty_failures: DutyFailures,
    pub old_servers: OldServers,
    pub keyring: Arc<Keyring>,
    /// The address that other nodes connect to. `None` if this node does not listen for other nodes.
    pub address: Option<NodeAddress>,
    /// The disk that holds the Raft log.
    pub disk: Arc<dyn Disk>,
    pub clock: Arc<dyn Clock>,
    pub entropy: Arc<dyn Entropy>,
    /// The components that evaluate and build flakes, or `None` on a node without the `builder` role.
    pub builder: Option<Builder>,
}

/// The disk that a server writes to.
pub trait Disk: Send + Sync + 'static {
    /// Bytes available to this server, or 0 if unknown.
    fn free_bytes(&self) -> u64;
}

/// The components of a node with the `builder` role.
#[derive(Clone)]
pub struct Builder {
    /// Receives the flake sources that clients upload.
    pub spool: Arc<dyn UploadSpool>,
    pub evaluator: Arc<dyn FlakeEvaluator>,
    pub store: Arc<dyn NixStore>,
    /// Signs the results of this node's builds with the node's key.
    pub signer: Arc<dyn Signer>,
    pub git: Arc<dyn GitFetcher>,
    pub logs: Arc<dyn BuildLogs>,
}

impl Server {
    /// The other nodes with the `server` role, according to the local cluster state.
    pub(crate) fn other_servers(&self) -> Vec<NodeId> {
        self.state.read(|state| {
            let servers = state.nodes.iter().filter(|(_, node)| node.roles.contains(&Role::Server));
            servers.map(|(&id, _)| id).filter(|&id| id != self.node).collect()
        })
    }
}
