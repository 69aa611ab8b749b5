//! Decides whether a VM's last backup would survive the loss of its volumes, and whether a restore could reach it.

use blixard_model::{NodeId, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Presence};
use crate::time::UnixMillis;

/// Where a repository is that only one host has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Medium {
    /// On the file system or the pool of a volume of the VM.
    VolumeDisk,
    HostDisk,
}

/// The host that has a VM's last backup in a directory of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LocalBackup {
    pub node: NodeId,
    pub medium: Medium,
}

/// Why a backup is no protection.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unprotected {
    #[error(
        "the backups are on the same disk as the volumes, on {0}; declare a repository on another disk or machine"
    )]
    SameDisk(String),
    #[error("the backups are only on {0}, which is lost")]
    LostHost(String),
    #[error(
        "the backups are only on {0}, which the VM has left; copy the repository, or declare one that all hosts reach"
    )]
    FormerHost(String),
}

/// What a hint can say about a VM's last backup.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum LastBackup {
    #[default]
    Unknown,
    AgeMs(u64),
    /// No restore can reach it, because only the host of this name has it.
    OnlyOn(String),
    /// Only a restore on the host of this name reaches it.
    LeftOn(String),
}

impl LastBackup {
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}

impl ClusterState {
    pub fn local_backup(&self, vm: &VmId) -> Option<LocalBackup> {
        self.data.protected.get(vm)?.backups.local
    }

    pub fn unprotected(&self, vm: &VmId) -> Option<Unprotected> {
        let LocalBackup { node, medium } = self.local_backup(vm)?;
        let name = self.name_of_former(node);
        if self
            .nodes
            .get(&node)
            .is_none_or(|host| host.presence != Presence::Present || self.is_cut_off(host))
        {
            Some(Unprotected::LostHost(name))
        } else if self.volumes_of(vm).any(|(_, volume)| volume.stored_on().is_some_and(|host| host != node)) {
            Some(Unprotected::FormerHost(name))
        } else {
            (medium == Medium::VolumeDisk).then_some(Unprotected::SameDisk(name))
        }
    }

    /// Whether the VM has a backup that counts as a second copy of its data.
    pub fn is_backed_up(&self, vm: &VmId) -> bool {
        self.data.protected.get(vm).is_some_and(|protected| protected.backups.last.is_some())
            && self.unprotected(vm).is_none()
    }

    pub fn last_backup(&self, vm: &VmId, now: UnixMillis) -> LastBackup {
        match self.unprotected(vm) {
            Some(Unprotected::LostHost(host)) => LastBackup::OnlyOn(host),
            Some(Unprotected::FormerHost(host)) => LastBackup::LeftOn(host),
            Some(Unprotected::SameDisk(_)) | None => {
                self.backup_age_ms(vm, now).map_or_default(LastBackup::AgeMs)
            }
        }
    }

    fn name_of_former(&self, node: NodeId) -> String {
        let removed = self.registry.removed.iter().find(|removed| removed.node == node);
        removed.map_or_else(|| self.name_of(node), |removed| removed.name.to_string())
    }
}
