//! Whether a VM or a volume may be renamed, and whether an outgoing VM can run beside another.

use std::collections::BTreeSet;

use blixard_model::definition::{Claim, VolumeKind};
use blixard_model::{Definition, NodeId, VmId};

use crate::data::state::Operation;
use crate::model::rejection::{DataRejection as Refused, Rejection, RenameObstacle};
use crate::model::{ClusterState, Files, FlakeIdentity};

impl RenameObstacle {
    pub(crate) fn between(self, from: &impl ToString, to: &impl ToString) -> Rejection {
        Refused::Rename { from: from.to_string(), to: to.to_string(), reason: self }.into()
    }
}

impl ClusterState {
    pub(crate) fn check_rename(
        &self,
        old: &VmId,
        new: &VmId,
        flake: FlakeIdentity<'_>,
    ) -> Result<(), Rejection> {
        let vm = self.vms.get(old);
        if old.tenant() != new.tenant() || vm.is_some_and(|vm| !flake.matches(vm.flake())) {
            return Err(RenameObstacle::OtherFlake.between(old, new));
        }
        if vm.is_some_and(|vm| vm.files == Files::Discard) {
            return Err(Rejection::BeingDeleted { vm: old.clone() });
        }
        [old, new].into_iter().try_for_each(|id| self.check_not_renaming(id))?;
        if self.has_data(new) || self.data.operations.contains_key(new) {
            return Err(RenameObstacle::BothHaveData.between(old, new));
        }
        let is_restoring = self.data.operations.get(old).is_some_and(Operation::is_restore);
        let needs_choice = self.has_data(old) && self.blocker_needing_choice(old).is_some();
        if self.is_on_trial(old) || is_restoring || needs_choice {
            return Err(RenameObstacle::OldVmBusy.between(old, new));
        }
        self.check_no_lost_writer(old)?;
        self.check_renaming_hosts(old)
    }

    /// Checks that the hosts can rename a VM's volumes now, and find its snapshots afterwards.
    pub(crate) fn check_renaming_hosts(&self, id: &VmId) -> Result<(), Rejection> {
        let hosts: BTreeSet<NodeId> =
            self.volumes_of(id).filter_map(|(_, volume)| volume.stored_on()).collect();
        if hosts.len() > 1 {
            return Err(Refused::OnSeveralHosts { vm: id.clone() }.into());
        }
        for node in &hosts {
            self.data_host(id, *node)?;
        }
        let of_snapshots = self.data.snapshots_of(id).map(|(_, snapshot)| snapshot.node);
        Ok(hosts.into_iter().chain(of_snapshots).try_for_each(|node| self.check_host_has_identities(node))?)
    }

    /// Fails while a rename may still move the data to or from this name.
    pub(crate) fn check_not_renaming(&self, id: &VmId) -> Result<(), Refused> {
        let is_renaming = self.rename_of(id).is_some_and(|(_, handover)| handover.is_renaming())
            || self.is_renaming_files(id);
        if is_renaming { Err(Refused::Renaming { vm: id.clone() }) } else { Ok(()) }
    }

    /// Whether a host is moving images to or from this VM's directory for a rename.
    pub(crate) fn is_renaming_files(&self, id: &VmId) -> bool {
        self.held_by(id).is_some_and(Operation::is_rename)
    }

    /// Fails while a rename of the VM's data is due or in progress.
    pub(crate) fn check_has_own_data(&self, id: &VmId) -> Result<(), Refused> {
        let is_passing =
            self.rename_of(id).is_some_and(|(_, handover)| handover.has_passed == handover.is_reverted());
        if is_passing
            || self.data_owner(id) != id
            || self.is_renaming_files(id)
            || self.awaits_volume_rename(id)
        {
            return Err(Refused::Renaming { vm: id.clone() });
        }
        Ok(())
    }

    /// Whether the VM `old` has something that a VM with this spec cannot have at the same time.
    pub(crate) fn excludes(&self, old: &VmId, spec: &Definition) -> bool {
        let Some(vm) = self.vms.get(old) else { return false };
        self.target_spec(vm).into_iter().chain(self.spec_that_runs(vm)).any(|old_spec| {
            // Within a tenant, a published port leads to whichever is healthy.
            let is_exclusive =
                |claim: &Claim| !matches!(claim, Claim::Port(..)) || old_spec.tenant != spec.tenant;
            let local = vm.last_host.map_or_default(|host| self.local_shares(old, old_spec, host));
            old_spec.claims().intersection(&spec.claims()).any(is_exclusive)
                || spec.writable_shares().any(|share| local.contains(&share.source.as_str()))
                || old_spec
                    .volumes_of(VolumeKind::Shared)
                    .any(|(name, _)| spec.volumes_of(VolumeKind::Shared).any(|(other, _)| other == name))
        })
    }
}
