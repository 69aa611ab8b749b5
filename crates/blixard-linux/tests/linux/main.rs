//! Runs the contract tests of the tap, PCI and volume ports against the real adapters.

mod fake_sysfs;
mod real_disk;
mod real_ip;
