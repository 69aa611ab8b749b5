//! The host agent: it runs what this node is granted, and nothing else.
//!
//! Owns: observing units, asking core for the next step of each vm, and carrying it out: root, start,
//! stop, check, report; and telling the holder of the host's lease of every grant. Refuses to know: why a vm is placed here, how systemd and Nix are spoken to,
//! and any rule of [`blixard_core::host::reconcile`].

mod account;
mod agent;
mod cancel_start;
mod clocks;
pub mod console;
mod console_tail;
mod disk;
mod epoch_tombstone;
mod execute;
mod fetch;
mod files;
pub mod import;
mod memory;
pub mod probe;
mod server_stream;
mod state_dir;

use std::sync::Arc;

use blixard_core::host::unit::HostLayout;
use blixard_core::ports::accounts::Accounts;
use blixard_core::ports::closure::ClosureFetcher;
use blixard_core::ports::devices::Devices;
use blixard_core::ports::health::HealthProbe;
use blixard_core::ports::journal::Journal;
use blixard_core::ports::lease_watchdog::LeaseWatchdog;
use blixard_core::ports::networks::Networks;
use blixard_core::ports::nix::NixStore;
use blixard_core::ports::sleep_inhibitor::SleepInhibitor;
use blixard_core::ports::units::UnitManager;
use blixard_core::ports::volumes::Volumes;
use blixard_core::ports::{BoxFuture, Clock};
use blixard_proto::Hello;
use blixard_proto::v1::host_service_client::HostServiceClient;
use blixard_types::spec::Account;
use tonic::transport::Channel;

pub use agent::{AgentError, run};
use files::Files;
pub use files::Offload;

/// What a host agent is made of.
#[derive(Clone)]
pub struct Host {
    /// Who it is.
    pub hello: Hello,
    /// What people call it.
    pub name: String,
    /// Where vms keep their files.
    pub layout: HostLayout,
    /// The servers.
    pub servers: Arc<dyn ServerAccess>,
    /// systemd.
    pub units: Arc<dyn UnitManager>,
    /// What holds its lease.
    pub watchdog: Arc<dyn LeaseWatchdog>,
    /// What keeps it from sleeping.
    pub sleep_inhibitor: Arc<dyn SleepInhibitor>,
    /// Its users.
    pub accounts: Arc<dyn Accounts>,
    /// The accounts that specs may name here.
    pub named_accounts: Vec<Account>,
    /// Its network.
    pub networks: Arc<dyn Networks>,
    /// What is plugged into it.
    pub devices: Arc<dyn Devices>,
    /// Its disk.
    pub volumes: Arc<dyn Volumes>,
    /// What measures the room on it; nothing where that never changes.
    pub gauge: Option<Arc<dyn DiskGauge>>,
    /// The local store.
    pub store: Arc<dyn NixStore>,
    /// Closures that other nodes have.
    pub closures: Arc<dyn ClosureFetcher>,
    /// What guests say.
    pub journal: Arc<dyn Journal>,
    /// Checks.
    pub probe: Arc<dyn HealthProbe>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// Where work on its files is done.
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
    /// Why.
    pub reason: String,
}

/// Connects to a server, to any that answers.
pub trait ServerAccess: Send + Sync + 'static {
    /// A client of the host service.
    fn connect(&self) -> BoxFuture<'_, Result<HostServiceClient<Channel>, AccessError>>;

    /// Waits until another server is to be spoken to than now: the one that was connected to may be a machine that is off.
    fn moved(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::pending())
    }
}

/// Measures the disk of a host.
pub trait DiskGauge: Send + Sync + 'static {
    /// What volumes can have of it now, in MiB, as [`blixard_core::state_machine::state::NodeFacts`] has it; nothing if that cannot be told.
    fn disk_mib(&self) -> BoxFuture<'_, Option<u64>>;
}
