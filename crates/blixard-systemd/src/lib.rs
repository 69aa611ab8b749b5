//! systemd behind the ports of core: run units, confined programs and the holder of the lease over D-Bus,
//! consoles from the journal.
//!
//! Owns: the connection to the system bus, the settings of a transient unit, the meaning of a
//! unit's properties, one `journalctl` child per open log. Refuses to know: which vm should run,
//! leases, generations beyond the number in a unit's environment. No type of D-Bus leaves it.

mod accounts;
mod bus;
mod cgroup;
mod credentials;
mod device_groups;
mod direct_shutdown;
mod directory;
mod error;
mod journal;
mod lease_watchdog;
mod logind;
mod manager;
mod observed;
mod sandbox;
mod settings;
mod shutdown;
mod start;
mod stop;
mod tap_unit;
mod unit_path;
mod virtiofs_unit;

pub use accounts::UserRecords;
pub use journal::Journalctl;
pub use lease_watchdog::SystemdWatchdog;
pub use logind::Logind;
pub use manager::Systemd;
pub use sandbox::{SandboxOptions, SystemdSandbox};
