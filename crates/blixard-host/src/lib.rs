//! The host agent, which runs exactly the VMs that the leader assigns to this node.
//!
//! It observes systemd units, gets each VM's next action from [`blixard_core::host::reconcile`], and executes it: add
//! GC roots, start, stop, check and report. It also passes every lease deadline from the leader to the lease watchdog,
//! which kills VMs when the lease expires.
//!
//! Out of scope: scheduling, and the adapters for systemd and Nix.

mod agent;
mod clocks;
pub mod console;
mod console_tail;
mod disk;
mod epoch_tombstone;
mod execute;
mod files;
#[cfg(test)]
mod fixture;
pub mod guest;
pub mod import;
pub mod network;
mod operations;
pub mod probe;
mod resource;
mod server_stream;
mod state_dir;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::operation_peer_service_client::OperationPeerServiceClient;
use blixard_api::v1::secret_peer_service_client::SecretPeerServiceClient;
use blixard_convert::Hello;
use blixard_core::host::unit::HostLayout;
use blixard_core::ports::Clock;
use blixard_core::ports::accounts::Accounts;
use blixard_core::ports::closure::ClosureFetcher;
use blixard_core::ports::devices::Devices;
use blixard_core::ports::health::HealthProbe;
use blixard_core::ports::hypervisor::Hypervisor;
use blixard_core::ports::journal::Journal;
use blixard_core::ports::lease_watchdog::LeaseWatchdog;
use blixard_core::ports::nix::NixStore;
use blixard_core::ports::sleep_inhibitor::SleepInhibitor;
use blixard_core::ports::taps::Networks;
use blixard_core::ports::units::UnitManager;
use blixard_core::ports::volumes::Volumes;
use blixard_model::definition::Account;
use tonic::transport::Channel;

use files::Files;

pub use agent::{AgentError, RestartLease, RestartLeaseRequests, run};
pub use files::Offload;
pub use operations::{MoveLinks, Mover, Operations};
pub use resource::closure::RootQueue;

/// The dependencies of a host agent.
#[derive(Clone)]
pub struct Host {
    /// The host's identity, hardware and policy, which it sends to the leader when it connects.
    pub hello: Hello,
    /// The node name.
    pub name: String,
    /// Where VMs keep their files.
    pub layout: HostLayout,
    pub servers: Arc<dyn ServerAccess>,
    pub units: Arc<dyn UnitManager>,
    pub hypervisor: Arc<dyn Hypervisor>,
    pub watchdog: Arc<dyn LeaseWatchdog>,
    pub sleep_inhibitor: Arc<dyn SleepInhibitor>,
    pub accounts: Arc<dyn Accounts>,
    /// The Unix accounts that a VM's spec may choose to run as on this host.
    pub named_accounts: Vec<Account>,
    pub networks: Arc<dyn Networks>,
    pub devices: Arc<dyn Devices>,
    pub volumes: Arc<dyn Volumes>,
    /// `None` without access to Ceph.
    pub rbd: Option<Arc<dyn blixard_core::ports::rbd::Rbd>>,
    /// The snapshots, backups and other copies of volumes.
    pub operations: Operations,
    /// Measures the disk capacity. `None` if the capacity is fixed.
    pub gauge: Option<Arc<dyn DiskGauge>>,
    pub store: Arc<dyn NixStore>,
    /// Batches the GC roots that are added to `store`.
    pub new_roots: RootQueue,
    pub closures: Arc<dyn ClosureFetcher>,
    /// The source of console output.
    pub journal: Arc<dyn Journal>,
    pub probe: Arc<dyn HealthProbe>,
    /// The connections to the agents in the guests.
    pub guests: guest::Guests,
    pub network: network::ClusterNetwork,
    /// The VMs that the last grant runs here, but that are not up.
    pub stopped: tokio::sync::watch::Sender<Vec<blixard_model::VmId>>,
    pub clock: Arc<dyn Clock>,
    pub offload: Offload,
}

impl Host {
    fn files(&self) -> Files<'_> {
        Files { layout: &self.layout, offload: self.offload }
    }
}

/// A server could not be reached.
#[derive(Debug, thiserror::Error)]
#[error("cannot reach a server: {reason}")]
pub struct AccessError {
    pub reason: String,
}

impl From<AccessError> for tonic::Status {
    fn from(error: AccessError) -> Self {
        Self::unavailable(error.to_string())
    }
}

/// Connects to the leader's host service.
#[async_trait]
pub trait ServerAccess: Send + Sync + 'static {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError>;

    /// Connects to any server, to fetch the secrets of a VM.
    async fn secrets(&self) -> Result<SecretPeerServiceClient<Channel>, AccessError> {
        Err(AccessError { reason: "no server offers secrets".to_owned() })
    }

    /// Connects to any server, to report about an operation.
    async fn operations(&self) -> Result<OperationPeerServiceClient<Channel>, tonic::Status> {
        Err(tonic::Status::unimplemented("no server offers operations"))
    }

    /// Adapts a timeout that suits nodes in one data centre to the configured profile.
    fn timeout(&self, nearby: Duration) -> Duration {
        nearby
    }

    /// Waits until the leader changes. The connection to a leader that lost power does not close by itself.
    async fn moved(&self) {
        std::future::pending::<()>().await;
    }
}

/// Measures the disk of a host.
#[async_trait]
pub trait DiskGauge: Send + Sync + 'static {
    /// The current capacity for volumes in MiB, as in [`blixard_core::model::NodeFacts`]. `None` if it
    /// cannot be measured.
    async fn disk_mib(&self) -> Option<u64>;
}
