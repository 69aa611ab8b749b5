//! Manages the Linux host resources that VMs use: tap interfaces, PCI devices and volume images.

pub mod pci;
pub mod tap;
pub mod volume;
