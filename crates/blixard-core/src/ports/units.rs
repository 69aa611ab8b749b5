//! The service manager: descriptions of transient units, and the observed state of running ones.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use blixard_model::definition::{Account, NoAccount};
use blixard_model::unit::{FilesUnitName, RunUnitName, StopUnitName};
use blixard_model::{Epoch, GenerationNumber, VmId};

use super::BoxStream;
use crate::network::kept_table::KeptTable;
use crate::vm::state::exit::ProcessExit;

/// When systemd considers a unit started.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Readiness {
    /// The unit counts as started as soon as its program is executed (`Type=exec`).
    Executed,
    /// The unit counts as started when its program sends READY=1 (`Type=notify`, `NotifyAccess=all`).
    Notified,
}

/// Whether systemd restarts the program after an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RestartPolicy {
    /// systemd restarts the program after any exit, up to a number of starts per time window.
    Always {
        /// Delay before systemd restarts the unit, in milliseconds.
        delay_ms: u64,
        /// Maximum number of times that systemd starts the unit within `within_ms`.
        burst: u32,
        /// The time window in which systemd counts starts against `burst`.
        within_ms: u64,
    },
    /// The program runs once. Its result stays visible until the unit is stopped.
    Never,
}

/// The complete description of a transient systemd service. The code that starts it only adds `CollectMode=`,
/// `RemainAfterExit=` for units that never restart, `KillMode=control-group` and `KillSignal=SIGKILL`. The last two
/// ensure that stopping a unit kills all of its processes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransientUnit {
    pub name: RunUnitName,
    /// The unit's description, which `systemctl status` shows.
    pub description: String,
    pub slice: String,
    /// The account that runs the program and owns its directories. `None` means root.
    pub account: Option<Account>,
    /// The absolute program path and its arguments.
    pub argv: Vec<String>,
    pub environment: BTreeMap<String, String>,
    /// The unit's working directory, as an absolute path. It is created with mode 0700 if it is missing.
    pub working_directory: String,
    /// The absolute path of the directory for the VM's sockets, under `/run`. It is recreated for each start.
    pub runtime_directory: String,
    pub readiness: Readiness,
    pub start_timeout_ms: u64,
    pub stop_timeout_ms: u64,
    pub restart: RestartPolicy,
    /// The unit's memory limit (`MemoryMax`), in bytes.
    pub memory_max: u64,
    /// The unit's limit on processes and threads (`TasksMax`).
    pub tasks_max: u64,
    /// `CPUQuota`, in microseconds of CPU time per second. One million is one CPU.
    pub cpu_quota: u64,
    /// `CPUWeight`: the program's share of the CPUs under contention.
    pub cpu_weight: u64,
    /// Devices that the unit's program may open for reading and writing, such as `/dev/kvm`.
    pub devices: Vec<String>,
    /// Directories that the unit's program may write to, in addition to its working and runtime directories.
    pub writable: Vec<String>,
    /// The unit's credentials (secret files), which its program finds under [`crate::host::unit::CREDENTIALS_DIR`].
    pub credentials: Vec<Credential>,
    /// The systemd unit that this unit is bound to. This unit starts after that one and stops with it.
    pub bound_to: Option<&'static str>,
    /// The systemd unit that must stop before this VM's unit when the host shuts down.
    pub before: &'static str,
    /// The systemd unit that serves the VM's virtiofs shares, if the VM has any.
    pub files: Option<FilesUnit>,
    /// The commands that remove the VM's tap interfaces, from [`super::taps::Networks::removal`]. If there are any,
    /// a companion unit runs them once this unit has ended permanently, for any reason.
    pub tap_removals: Vec<Vec<String>>,
    /// The VM's own network namespace, which the same companion unit creates and removes.
    pub namespace: Option<GuestNamespace>,
    /// The table that limits the program's own connections. Another companion unit loads it before each start.
    pub outbound_table: Option<KeptTable>,
}

/// The network namespace of a VM. Programs are looked up in the system's `PATH`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuestNamespace {
    pub path: String,
    /// The commands that create the namespace and its links.
    pub setup: Vec<Vec<String>>,
    /// The commands that remove them. They may fail if there is nothing to remove.
    pub removal: Vec<Vec<String>>,
}

/// A systemd unit that serves virtiofs shares to a VM's hypervisor unit (the run unit). It runs as root without network
/// or devices. Otherwise it matches the run unit: same slice, environment, limits and lease.
///
/// It is ready before the run unit starts, survives its restarts, and stops after it. If it fails, both units restart,
/// because a guest cannot recover from losing its file server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FilesUnit {
    pub name: FilesUnitName,
    /// The absolute path and the arguments of the program that serves the virtiofs shares. It sends READY=1 when the
    /// hypervisor may connect.
    pub argv: Vec<String>,
    /// Directories that the guest may write to.
    pub writable: Vec<String>,
}

/// A systemd credential (secret file) of a VM's unit. Only systemd reads the file, when the unit starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Credential {
    /// The credential's file name, as the unit's program sees it.
    pub name: String,
    /// The absolute path of the credential file on this host. The same path with the suffix `.cred` holds the encrypted
    /// form.
    pub file: String,
}

/// The state of the systemd unit that runs a VM's hypervisor.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitState {
    /// systemd is starting the VM's unit, or waiting to restart it.
    Activating,
    /// The program of the VM's systemd unit is running.
    Active,
    /// The VM's unit is being stopped.
    Deactivating,
    /// The VM's program, which runs only once, has exited with status 0. Other processes of its unit may remain.
    Completed,
    /// The VM's unit has ended, and systemd will not restart it.
    Ended {
        /// systemd's result: `success`, `exit-code`, `start-limit-hit` …
        result: String,
    },
}

/// A VM's hypervisor unit, as systemd reports it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ObservedUnit {
    /// The VM that the systemd unit runs, parsed from the unit's name.
    pub vm: VmId,
    /// The VM's epoch, from the unit's environment. `None` if it cannot be read.
    pub epoch: Option<Epoch>,
    /// The VM's generation, from the unit's environment. `None` if it cannot be read.
    pub generation: Option<GenerationNumber>,
    pub state: UnitState,
    /// How often systemd has restarted the VM's unit.
    pub restarts: u32,
    /// The hypervisor's PID, if it runs.
    pub main_pid: Option<u32>,
    /// How the hypervisor ended, until it is started again.
    pub last_exit: Option<ProcessExit>,
    /// The Blixard variables in the unit's environment.
    pub environment: BTreeMap<String, String>,
}

impl ObservedUnit {
    /// Whether the program of the VM's systemd unit is running, or is about to.
    pub fn is_up(&self) -> bool {
        matches!(self.state, UnitState::Activating | UnitState::Active)
    }
}

/// How to shut down a VM's guest gracefully. The shutdown program runs as a separate unit, in the same sandbox as the
/// hypervisor, and outlives the daemon that started it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GracefulStop {
    /// The systemd unit of the VM to shut down.
    pub run: RunUnitName,
    /// The unit that runs the shutdown program.
    pub name: StopUnitName,
    pub slice: String,
    /// The Unix account that the VM's hypervisor runs as.
    pub account: Option<Account>,
    /// The absolute path of the shutdown program.
    pub program: String,
    /// The environment of the VM's hypervisor unit, plus `MAINPID`.
    pub environment: BTreeMap<String, String>,
    /// The working directory of the VM's hypervisor unit.
    pub working_directory: String,
    /// The directory that holds the VM's sockets.
    pub runtime_directory: String,
    /// The PID of the hypervisor, which exits when the guest has shut down.
    pub main_pid: u32,
    /// Timeout for the guest's whole graceful shutdown.
    pub timeout_ms: u64,
}

/// The result of asking a guest to shut down gracefully.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ShutdownOutcome {
    /// The guest shut down, and its hypervisor has exited.
    Ended,
    /// The guest did not shut down, and its hypervisor is still running.
    Runs { reason: String },
}

/// A VM's systemd unit may have changed, so it must be observed again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum UnitChange {
    /// The systemd unit of this VM may have changed.
    Unit(VmId),
    /// Any VM's unit may have changed: D-Bus signals were lost, or the service manager was re-executed.
    Any,
}

/// The suffix of an encrypted credential file. See systemd-creds(1).
pub const SEALED: &str = ".cred";

/// Why a unit operation failed.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    #[error("cannot reach systemd over D-Bus: {reason}")]
    Unreachable { reason: String },
    #[error("systemd refused to {action} {unit}: {reason}")]
    Refused { action: &'static str, unit: String, reason: String },
    #[error("the job to {action} {unit} ended with `{result}`")]
    Job {
        action: &'static str,
        unit: String,
        /// systemd's result: `failed`, `timeout`, `canceled`, `dependency` …
        result: String,
    },
    /// One of these units failed, so the VM's own unit never started.
    #[error(
        "cannot set up the VM's shares or links; on its host, `journalctl -u '{}'` has the cause",
        units.join("' -u '")
    )]
    Companion { units: Vec<String> },
    #[error(transparent)]
    NoAccount(#[from] NoAccount),
    #[error(
        "credential {name} is missing on this host: write it to {file}, or encrypt it to {file}{SEALED} \
         with `systemd-creds encrypt --name={name}`"
    )]
    NoCredential { name: String, file: String },
    #[error("cannot load credential {name}: {file} {problem}")]
    Credential { name: String, file: String, problem: String },
    #[error("cannot create the directory {path}")]
    Directory {
        path: String,
        #[source]
        cause: std::io::Error,
    },
}

/// Starts, stops and inspects the systemd units that run VMs.
#[async_trait]
pub trait UnitManager: Send + Sync + 'static {
    /// Waits for the mounts of these paths, and for the host's own units that precede the VM. By default there are none.
    async fn start_host_units(&self, _vm: VmId, _paths: Vec<String>) -> Result<(), UnitError> {
        Ok(())
    }

    /// Starts a transient unit and waits for its job. No unit with that name may be loaded.
    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError>;

    /// Stops a unit and waits for its job. Succeeds if the unit is not loaded. Returns only when the unit's cgroup is
    /// unpopulated, so that no process is left.
    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError>;

    /// Asks the guest to shut down, and waits until its main process exits, the shutdown program fails, or the timeout
    /// expires. If a previous daemon has already started a shutdown, that one applies. Afterwards the shutdown unit is
    /// gone. The run unit remains and may be about to restart, so the caller must stop it.
    async fn shutdown(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError>;

    /// Lists all loaded systemd units that run a VM's hypervisor.
    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError>;

    /// Like [`Self::observe`], but only for these VMs. VMs without a loaded unit are omitted.
    async fn observe_vms(&self, vms: BTreeSet<VmId>) -> Result<Vec<ObservedUnit>, UnitError>;

    /// A stream of changes to the systemd units of VMs, from now on. A slow reader gets [`UnitChange::Any`] in place of
    /// the changes that it missed.
    fn changes(&self) -> BoxStream<'static, UnitChange>;
}
