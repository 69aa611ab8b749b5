//! Assembles the daemon: creates the real implementation of every interface, and passes it to the components that use
//! it.
//!
//! There are two kinds of nodes: [`server`] for any node with the `server` role, and [`host`] for a host that holds no
//! log.

mod agent;
mod api;
mod host;
mod leftovers;
mod live_join;
mod log;
mod member;
mod metrics;
mod programs;
mod remote_api;
mod replaced;
mod server;
mod shutdown;
mod standard_services;

use blixard_closure::SignerError;
use blixard_core::model::Role;
use blixard_core::ports::units::UnitError;
use blixard_host::AgentError;
use blixard_pki::{FileError, JoinTokenError};
use blixard_raft::{NodeStopped, OpenError};
use blixard_server::ProposeFailure;
use tokio::signal::unix::{SignalKind, signal};

use crate::config::Config;
use crate::file::NEWER_DATA_HINT;
use crate::identity::{IdentityError, prepare_data_dir};
use crate::net::cluster::ClusterError;
use crate::net::join::JoinError;
use crate::net::servers::NodeDirectoryError;
use crate::net::socket::SocketError;
use crate::state_dir::{self, StateDirError};
use crate::transport::socket_listener::raise_open_file_limit;

pub(crate) use self::leftovers::no_vms;
pub(crate) use self::log::{MARKER as LOG_MARKER, write_marker as write_log_marker};
pub(crate) use self::member::{applicant, has_vms_or_peers};

/// Why the daemon failed to start or stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RunError {
    #[error("cannot set up gRPC reflection")]
    Reflection(#[from] tonic_reflection::server::Error),
    #[error(transparent)]
    Identity(#[from] IdentityError),
    #[error(transparent)]
    Token(#[from] JoinTokenError),
    #[error(
        "cannot read the join token from {file} (`cluster.join_file`); the daemon cannot see /root and /home"
    )]
    TokenFile { file: String, source: std::io::Error },
    #[error("cannot use the join token in {file} (`cluster.join_file`)")]
    TokenInFile { file: String, source: JoinTokenError },
    #[error("cannot use {file}, which holds the token of `blixard cluster join`")]
    PendingJoin { file: String, source: std::io::Error },
    #[error(transparent)]
    StateDir(#[from] StateDirError),
    #[error("cannot join the cluster")]
    Join(#[from] JoinError),
    #[error("cannot use this node's keys")]
    Keys(#[from] FileError),
    #[error("cannot use the cached list of the cluster's nodes")]
    NodeDirectoryCache(#[from] NodeDirectoryError),
    #[error("cannot communicate with other nodes")]
    Cluster(#[from] ClusterError),
    #[error("cannot open the replicated log")]
    Open(#[from] OpenError),
    #[error("the replicated log is unusable. {hint}")]
    Damaged { hint: String, source: OpenError },
    #[error("the replicated log was written by a newer version of Blixard. {NEWER_DATA_HINT}")]
    Newer(#[source] OpenError),
    #[error("the Raft node stopped")]
    Stopped(#[from] NodeStopped),
    #[error("cannot bootstrap a single-node cluster")]
    Found(#[from] ProposeFailure),
    #[error("cannot use systemd")]
    Systemd(#[from] UnitError),
    #[error(transparent)]
    Key(#[from] SignerError),
    #[error(transparent)]
    Agent(#[from] AgentError),
    #[error(transparent)]
    Socket(#[from] SocketError),
    #[error("cannot listen on {address} (`api.listen`)")]
    ApiListen { address: blixard_model::NodeAddress, source: std::io::Error },
    #[error("cannot open the audit log in {}", .dir.display())]
    Audit { dir: std::path::PathBuf, source: std::io::Error },
    #[error("the API server stopped")]
    Serve(#[from] tonic::transport::Error),
    /// A basic system call or `/proc` read failed.
    #[error("cannot query the kernel")]
    Kernel(#[from] std::io::Error),
    #[error("a daemon task ended unexpectedly")]
    Part(#[from] tokio::task::JoinError),
}

impl RunError {
    /// Whether this error is permanent: restarting the daemon cannot help until the operator intervenes.
    pub(crate) fn is_final(&self) -> bool {
        match self {
            Self::Token(_)
            | Self::TokenInFile { .. }
            | Self::Damaged { .. }
            | Self::Newer(_)
            | Self::StateDir(StateDirError::LeftBehind { .. }) => true,
            Self::TokenFile { source, .. } => source.kind() == std::io::ErrorKind::FileTooLarge,
            Self::Join(error) => error.is_final(),
            Self::Identity(error) => error.is_final(),
            _ => false,
        }
    }
}

/// What the process does after a clean shutdown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Next {
    Exit,
    /// The daemon restarts itself, to complete `blixard cluster join`, or because a recovery has replaced it.
    Restart,
}

/// Runs the daemon until SIGTERM or SIGINT, or until it must restart.
pub(crate) async fn run(config: Config, token: Option<String>) -> Result<Next, RunError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    raise_open_file_limit();
    prepare_data_dir(&config.storage.data_dir)?;
    state_dir::check(&config.storage.data_dir, &config.host.state_dir)?;
    let member = tokio::select! {
        member = member::membership(&config, token) => member?,
        _ = terminate.recv() => return Ok(Next::Exit),
        _ = interrupt.recv() => return Ok(Next::Exit),
    };
    let stop_signal = async {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    if config.node.roles.contains(&Role::Server) {
        Box::pin(server::run(&config, member, stop_signal)).await
    } else {
        host::run(&config, member.ok_or(IdentityError::NoCluster)?, stop_signal).await.map(|()| Next::Exit)
    }
}

/// Runs a task whose completion must not stop the daemon.
async fn background(work: impl Future<Output = ()>) -> Result<(), RunError> {
    work.await;
    std::future::pending().await
}
