//! Manages the Linux host resources that VMs use: tap interfaces, PCI devices and volume images.

mod account;
pub mod pci;
pub mod tap;
pub mod volume;
