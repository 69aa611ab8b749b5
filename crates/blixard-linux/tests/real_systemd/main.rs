//! Tests the adapter against a real systemd: the port contracts, and systemd-specific behaviour.
//!
//! Set `BLIXARD_REAL_SYSTEMD=1` and run as root on a disposable machine with systemd as PID 1 and a system bus. The
//! tests start units, reload and re-execute systemd, and kill the bus.
//! `cargo xtask e2e systemd_adapter` runs them on a test host.

mod accounts;
mod failures;
mod journal;
mod lease_watchdog;
mod machine;
mod sandbox;
mod sleep_inhibitor;
mod tap_unit;
mod units;
mod virtiofs_unit;
