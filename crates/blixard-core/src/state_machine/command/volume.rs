//! Commands about volumes.

use blixard_types::{Epoch, VmId, VolumeId, VolumeName};

/// What becomes of a volume.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum VolumeCommand {
    /// Its host removes it.
    Delete {
        /// Which.
        volume: VolumeId,
        /// The placement that it was made for: one that has come in its place since is left alone, and one that was
        /// given up is meant by nothing else. Any that its vm has, in logs of before it was said.
        instance: Option<Epoch>,
    },
    /// It is given up: its vm may be placed elsewhere, with a new one. What its host has of it stays there until it is
    /// deleted.
    Forget {
        /// The vm.
        vm: VmId,
        /// Which of its volumes; all if absent.
        volume: Option<VolumeName>,
    },
}
