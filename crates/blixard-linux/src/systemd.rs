//! Blixard's interface to systemd: the units that run VMs, sandboxed programs, the lease watchdog's unit, and VM
//! consoles from the journal.
//!
//! Only [`run_unit_settings`] exposes D-Bus types, for the baseline of a benchmark. Out of scope: deciding which VMs
//! run, and lease logic.

mod accounts;
mod bus;
mod cgroup;
mod credentials;
mod device_groups;
mod directory;
mod error;
mod hardening;
mod host_units;
mod journal;
mod lease_watchdog;
mod logind;
mod manager;
mod network_services;
mod observed;
mod sandbox;
mod settings;
mod shutdown;
mod start;
mod stop;
mod table_unit;
mod tap_unit;
mod virtiofs_unit;

pub use accounts::UserRecords;
pub use journal::Journalctl;
pub use lease_watchdog::SystemdWatchdog;
pub use logind::Logind;
pub use manager::Systemd;
pub use sandbox::{SandboxOptions, SystemdSandbox};
pub use settings::PATH as UNIT_PATH;
pub use start::run_unit_settings;
