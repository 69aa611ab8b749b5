//! PCI passthrough of host devices to VMs.

use async_trait::async_trait;
use blixard_model::VmId;
use blixard_model::definition::{Account, NoAccount};

/// Why a device cannot be passed to a VM.
#[derive(Debug, thiserror::Error)]
pub enum DeviceError {
    #[error("this host has no PCI device {device}")]
    NotThere { device: String },
    /// The PCI device is in no IOMMU group. Without an IOMMU, the device could access the host's memory.
    #[error(
        "PCI device {device} is not in an IOMMU group: enable the IOMMU in the firmware and, on Intel, add the \
         kernel parameter `intel_iommu=on`"
    )]
    NoIommu { device: String },
    #[error("PCI device {device} and its IOMMU group are in use by VM {vm}")]
    Taken { device: String, vm: VmId },
    #[error(
        "PCI device {device} shares its IOMMU group with {other}, which the host uses with the driver {driver}: \
         add {other} to the VM's devices too"
    )]
    InUse { device: String, other: String, driver: String },
    /// The kernel driver vfio-pci is not loaded, or did not bind to the PCI device.
    #[error("cannot bind PCI device {device} to vfio-pci: run `modprobe vfio-pci` and check `dmesg`")]
    NotBound { device: String },
    #[error(transparent)]
    NoAccount(#[from] NoAccount),
    #[error("cannot {action} {path} while setting up PCI passthrough")]
    Refused {
        action: &'static str,
        path: String,
        #[source]
        cause: std::io::Error,
    },
}

/// Assigns devices to VMs by whole IOMMU groups, because devices in one group can access each other. Assignments
/// survive a daemon restart.
#[async_trait]
pub trait Devices: Send + Sync + 'static {
    /// Assigns exactly these devices, by address, to a VM that is not running. Returns the device files that its
    /// hypervisor must open, which then belong to `account`, or to root.
    async fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        devices: Vec<String>,
    ) -> Result<Vec<String>, DeviceError>;

    /// Releases all devices of a VM. Succeeds if it has none. They stay reserved for VMs and are not returned to the
    /// host's drivers.
    async fn release(&self, vm: VmId) -> Result<(), DeviceError>;
}
