//! Volumes in a Ceph cluster. A storage daemon on the VM's host has the key, and serves them to the hypervisor over NBD.

use async_trait::async_trait;
use blixard_model::{Epoch, VmId};

use super::copies::CopyError;
use super::volumes::VolumeImage;

/// The RBD volumes of one run of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RbdOrder {
    pub vm: VmId,
    pub epoch: Epoch,
    /// Whether the storage daemon must end with the host's lease.
    pub is_leased: bool,
    /// Where the socket for the hypervisor appears.
    pub directory: String,
    /// Each with its name in Ceph.
    pub volumes: Vec<(String, VolumeImage)>,
}

#[async_trait]
pub trait Rbd: Send + Sync + 'static {
    /// Blocklists every earlier client of the images, creates or grows them, and starts a new storage daemon. Fails if a
    /// later epoch has used one of them. Stopping the VM's unit stops the daemon.
    async fn attach(&self, order: RbdOrder) -> Result<(), CopyError>;

    /// Succeeds if the image does not exist.
    async fn delete(&self, image: String) -> Result<(), CopyError>;
}
