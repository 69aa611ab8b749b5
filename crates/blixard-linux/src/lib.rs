//! Manages the systemd units, tap interfaces and PCI devices of VMs, measures their resource use, and controls their hypervisors.

mod account;
mod control_socket;
pub mod meter;
mod pause_guard;
pub mod pci;
pub mod qmp;
pub mod systemd;
pub mod tap;
pub mod vmm_api;
