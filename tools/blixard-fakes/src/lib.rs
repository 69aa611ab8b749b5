//! In-memory fakes of the ports, and the contract tests that both the fakes and the adapters pass.

pub mod accounts;
pub mod devices;
pub mod garbage;
pub mod git;
pub mod host_network;
pub mod hypervisor;
pub mod ingress;
pub mod journal;
pub mod lease_watchdog;
pub mod meter;
pub mod migration;
pub mod networks;
pub mod nix;
pub mod peers;
pub mod sandbox;
pub mod sleep_inhibitor;
pub mod units;
pub mod volumes;
pub mod webhook;
