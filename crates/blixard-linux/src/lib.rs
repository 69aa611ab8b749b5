//! Manages the tap interfaces and PCI devices of VMs, measures their resource use, and controls QEMU.

mod account;
pub mod meter;
pub mod pci;
pub mod qmp;
pub mod tap;
