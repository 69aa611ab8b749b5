//! The control interface of a running VM's hypervisor.
//!
//! A VM's runner is the tenant's code, so every response is untrusted. None of its text crosses this port.

use std::fmt;

use async_trait::async_trait;
use blixard_model::VmId;

/// A VM that runs on this host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RunningGuest {
    pub vm: VmId,
    /// The working directory of its hypervisor.
    pub directory: String,
}

/// Why a hypervisor does not execute its guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pause {
    /// A write to a volume found no space. The write is repeated when the guest resumes.
    DiskFull,
    /// A volume failed otherwise. The request is repeated when the guest resumes.
    DiskError,
    /// The guest has panicked, or the hypervisor cannot continue it.
    Crashed,
    /// The guest has suspended itself.
    Suspended,
    /// Another client of the hypervisor has paused the guest.
    Requested,
}

impl Pause {
    /// Whether the host should try to resume the guest. It pauses again if the cause remains.
    pub const fn is_retried(self) -> bool {
        matches!(self, Self::DiskFull | Self::DiskError)
    }
}

impl fmt::Display for Pause {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::DiskFull => "the disk of its volumes is full; it resumes when there is space",
            Self::DiskError => "a volume has an I/O error; it resumes when the volume works",
            Self::Crashed => "the guest has crashed; restart the VM",
            Self::Suspended => "the guest has suspended itself; restart the VM",
            Self::Requested => "another program has paused its hypervisor",
        })
    }
}

/// Why a hypervisor could not be queried or controlled.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum HypervisorError {
    /// The VM has exited, or its hypervisor offers no interface that Blixard knows.
    #[error("the hypervisor has no control socket")]
    NoSocket,
    /// The guest does not use this image as a raw disk.
    #[error("QEMU has no raw disk {image}")]
    NoDisk { image: String },
    /// The socket is busy or unusable, or the response is invalid.
    #[error("cannot use the hypervisor's control socket: {reason}")]
    Failed { reason: String },
}

/// Queries and controls the hypervisors of this host's VMs. Every call returns within a few seconds.
#[async_trait]
pub trait Hypervisor: Send + Sync + 'static {
    /// Why the guest is paused, or `None` if it runs.
    async fn pause_of(&self, guest: RunningGuest) -> Result<Option<Pause>, HypervisorError>;

    /// Resumes a paused guest. Does nothing if it runs.
    async fn resume(&self, guest: RunningGuest) -> Result<(), HypervisorError>;

    /// Resumes a guest that has arrived from another host, and returns whether it did. A hypervisor that still waits for
    /// its guest has restarted since the transfer. It exits, so that the guest boots.
    async fn activate(&self, guest: RunningGuest) -> Result<bool, HypervisorError>;
}
