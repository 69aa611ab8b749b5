//! Checks and records which VMs a deployment prunes or renames. This precedes its other checks, so that an outgoing VM does
//! not block its successor.

use std::borrow::Cow;
use std::collections::BTreeMap;

use blixard_model::{Definition, VmId, VolumeName};

use crate::apply::ApplyContext;
use crate::model::command::{Deploy, DeployData, DeployRollout};
use crate::model::rejection::{Rejection, RenameObstacle};
use crate::model::{
    ClusterState, Deletion, Desired, Feature, Files, FlakeIdentity, Handover, HandoverStage, HealthHistory,
    Vm,
};
use crate::rollout::rules::{specs_by_id, workloads_of};
use crate::rules::refuse_first;
use crate::time::UnixMillis;

type Defined<'a> = BTreeMap<&'a VmId, &'a Definition>;

impl ClusterState {
    /// A copy of the state with the deployment's outgoing VMs, unless it would be the same.
    pub(crate) fn with_outgoing(
        &self,
        deploy: &Deploy,
        context: ApplyContext,
    ) -> Result<Option<Self>, Rejection> {
        if !self.changes_outgoing(&deploy.rollout.data) {
            return Ok(None);
        }
        let flake = self.flake_of(deploy);
        let mut rollout = deploy.rollout.clone();
        // The evaluated commit may predate a VM that was deployed meanwhile.
        rollout.data.pruned.retain(|id| {
            self.check_seen(id, deploy.base_revision).is_ok() && self.check_deployer([id], context.by).is_ok()
        });
        rollout.data.renames.values().try_for_each(|old| self.check_seen(old, deploy.base_revision))?;
        let defined = specs_by_id(&deploy.vms);
        let mut then = self.clone();
        refuse_first(then.record_outgoing(&defined, &rollout, flake, context)).map(|()| Some(then))
    }

    /// The state against which `apply` would check a deployment of these VMs.
    pub fn before_checks(
        &self,
        defined: &Defined<'_>,
        rollout: &DeployRollout,
        flake: FlakeIdentity<'_>,
    ) -> Result<Cow<'_, Self>, Rejection> {
        if !self.changes_outgoing(&rollout.data) {
            return Ok(Cow::Borrowed(self));
        }
        let mut then = self.clone();
        refuse_first(then.preview_outgoing(defined, rollout, flake)).map(|()| Cow::Owned(then))
    }

    /// Does to a copy of the state what [`Self::record_outgoing`] would do now.
    pub(crate) fn preview_outgoing(
        &mut self,
        defined: &Defined<'_>,
        rollout: &DeployRollout,
        flake: FlakeIdentity<'_>,
    ) -> Vec<Rejection> {
        self.record_outgoing(defined, rollout, flake, self.latest_context(UnixMillis(0)))
    }

    fn changes_outgoing(&self, data: &DeployData) -> bool {
        !(data.pruned.is_empty()
            && data.renames.is_empty()
            && data.settings.values().all(|settings| settings.renamed_volumes.is_empty())
            && self.rollouts.pruned.is_empty()
            && self.rollouts.handovers.is_empty())
    }

    /// Returns the refusals. If there are any, the state must be discarded.
    fn record_outgoing(
        &mut self,
        defined: &Defined<'_>,
        rollout: &DeployRollout,
        flake: FlakeIdentity<'_>,
        context: ApplyContext,
    ) -> Vec<Rejection> {
        let data = &rollout.data;
        let mut refused = Vec::new();
        self.rollouts.pruned.retain(|id, _| !defined.contains_key(id));
        for (old, handover) in self.rollouts.handovers.clone() {
            refused.extend(self.review_handover(&old, &handover, defined, data, context).err());
        }
        for (new, old) in &data.renames {
            if defined.contains_key(old) || !defined.contains_key(new) {
                refused.push(RenameObstacle::StillDeclared.between(old, new));
            } else if let Err(reason) = self.check_rename(old, new, flake) {
                refused.push(reason);
            } else {
                self.begin_rename(old, new);
            }
        }
        let number = self.next_deployment();
        for old in data.pruned.iter().filter(|id| !defined.contains_key(id)) {
            let vm = self.vms.get(old);
            let is_of_flake = vm.is_some_and(|vm| vm.deletion == Deletion::Keep && flake.matches(vm.flake()));
            // Pruning only the new VM of a rename in progress would bring the old one back.
            let heir = self.rollouts.handovers.get(old).and_then(|handover| handover.heir.as_ref());
            if is_of_flake
                && heir.is_none_or(|heir| self.has(Feature::SettingsHistory) && !defined.contains_key(heir))
            {
                let pruner = self.rollouts.pruned.entry(old.clone()).or_insert(number);
                // An earlier deployment will not prune the VM if it has failed, or if it waits for a VM that is now removed.
                let may_not_prune = self.rollouts.deployments.get(pruner).is_some_and(|record| {
                    record.failure.is_some() || record.steps.keys().any(|id| !defined.contains_key(id))
                });
                if may_not_prune && self.machine_version.has(Feature::SettingsHistory) {
                    *pruner = number;
                }
            }
        }
        for old in data.pruned.iter().chain(data.renames.values()) {
            for (&new, spec) in defined {
                let is_changed = self.vms.get(new).is_none_or(|vm| {
                    vm.rollout.held || self.target_spec(vm) != Some(*spec) || self.must_prove(new)
                });
                if is_changed
                    && self.is_outgoing(old)
                    && self.excludes(old, spec)
                    && !self.are_exclusive(old, new)
                {
                    self.stop_for(old, new);
                }
            }
        }
        for (id, workload) in workloads_of(defined.keys().copied(), &rollout.settings) {
            for (new, old) in
                data.settings.get(workload).into_iter().flat_map(|settings| &settings.renamed_volumes)
            {
                refused.extend(self.record_volume_name(id, old, new).err());
            }
        }
        refused
    }

    pub(super) fn begin_rename(&mut self, old: &VmId, new: &VmId) {
        let spec = self.target_spec_of(old);
        let is_exclusive = self.volumes.contains_key(old)
            || spec.is_some_and(|spec| {
                spec.surge_obstacle().is_some() || self.data_shares(old, spec).next().is_some()
            });
        self.rollouts.pruned.remove(old);
        let handover = self.rollouts.handovers.entry(old.clone()).or_default();
        handover.successors.insert(new.clone());
        handover.is_exclusive |= is_exclusive;
        handover.heir = Some(new.clone());
        handover.stage = HandoverStage::Waiting;
    }

    /// Adapts an earlier deployment's handover to a deployment that names one of its VMs.
    fn review_handover(
        &mut self,
        old: &VmId,
        handover: &Handover,
        defined: &Defined<'_>,
        data: &DeployData,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let has_successor = handover.successors.iter().any(|id| defined.contains_key(id));
        let leaves = data.pruned.contains(old) || data.renames.values().any(|from| from == old);
        if defined.contains_key(old) && !has_successor {
            self.revert_handover(old, context);
        } else if defined.contains_key(old) || handover.is_reverted() && (has_successor || leaves) {
            self.check_not_renaming(old)?;
            self.revert_handover(old, context);
            self.rollouts.handovers.remove(old);
            if let Some(heir) = &handover.heir
                && data.renames.get(heir) != Some(old)
                && self.has(Feature::SettingsHistory)
            {
                self.drop_inherited_history(heir);
            }
            // Nothing would keep them from starting beside the VM that they have failed to replace.
            for id in handover.successors.iter().filter(|id| !defined.contains_key(id)) {
                let would_start_empty =
                    handover.heir.as_ref() == Some(id) && handover.is_exclusive && !self.has_data(id);
                if self.vms.get(id).is_some_and(|vm| would_start_empty || !vm.has_been_healthy()) {
                    self.delete_vm(id, Files::Keep, context)?;
                }
            }
        }
        Ok(())
    }

    fn record_volume_name(&mut self, id: &VmId, old: &VolumeName, new: &VolumeName) -> Result<(), Rejection> {
        let owner = self.data_owner(id).clone();
        let has = |name| self.volume_record(&owner, name).is_some();
        if has(old) && has(new) {
            return Err(
                RenameObstacle::BothHaveData.between(&format!("{owner}:{old}"), &format!("{id}:{new}"))
            );
        }
        if has(old) {
            self.check_renaming_hosts(&owner)?;
        }
        self.data.lineages.entry(owner).or_default().join([old.clone(), new.clone()].into());
        Ok(())
    }

    /// A VM that an operator has stopped stays stopped under its new name.
    pub(crate) fn inherit_desired(&mut self, data: &DeployData, context: ApplyContext) {
        for (new, old) in &data.renames {
            if self.vms.get(old).is_some_and(|vm| vm.desired == Desired::Stopped) {
                drop(self.set_desired(new, Desired::Stopped, context));
            }
        }
    }

    /// The VMs that the record of the current deployment lists as removed.
    pub(super) fn newly_outgoing(&self, data: &DeployData) -> Vec<VmId> {
        let number = self.next_deployment();
        let pruned = data.pruned.iter().filter(|id| self.rollouts.pruned.get(*id) == Some(&number));
        pruned.chain(data.renames.values().filter(|old| self.vms.contains_key(*old))).cloned().collect()
    }

    /// Whether a deployment must see an unchanged VM healthy before it removes others. Otherwise repeating a failed
    /// deployment would succeed.
    pub(super) fn must_prove(&self, id: &VmId) -> bool {
        let vm = self.vms.get(id).filter(|vm| !self.is_task(vm));
        vm.and_then(Vm::target_generation).is_some_and(|target| target.health_history == HealthHistory::None)
            || self.predecessors(id).any(|(_, handover)| handover.stage == HandoverStage::Waiting)
    }
}
