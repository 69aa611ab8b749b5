//! Manages the Linux host resources that VMs use: tap interfaces, PCI devices and volume images. Also measures
//! resource use, and controls QEMU.

mod account;
pub mod meter;
pub mod pci;
pub mod qmp;
pub mod tap;
pub mod volume;
