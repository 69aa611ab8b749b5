//! `blixard vm scale`: changes the number of a group's replicas, with a generation that the cluster already has.

use std::collections::BTreeMap;

use blixard_model::settings::REPLICAS_MAX;
use blixard_model::{GenerationNumber, VmId};

use super::ApplyContext;
use super::record::{new_record, new_step};
use crate::data::state::{BackupStatus, Protected};
use crate::deploy::apply::new_vm;
use crate::model::command::{DeployedVm, Outcome, VmChange};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    ClusterState, Deletion, Deployment, DeploymentKind, EventKind, Feature, Generation, HealthHistory,
    RolloutChange, StepPhase, Vm, VmRollout,
};

impl ClusterState {
    /// With 0 replicas, the first one is only stopped, because it holds the group's generations.
    pub(super) fn scale(
        &mut self,
        group: &VmId,
        count: u32,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_deployer([group], context.by)?;
        let model = self.scaling_model(group)?;
        let wanted = replica_names(group, count)?;
        let mut next = self.clone();
        let present = self.replicas_of(group).into_iter().filter(|(_, vm)| vm.deletion == Deletion::Keep);
        let removed: Vec<VmId> =
            present.map(|(id, _)| id.clone()).filter(|id| !wanted.contains(id)).collect();
        for id in &removed {
            self.check_no_lost_writer(id)?;
        }
        next.rollouts.settings.entry(group.clone()).or_default().replicas = Some(count.max(1));
        let added: Vec<&VmId> = wanted.iter().filter(|id| !self.vms.contains_key(id)).collect();
        next.add_replicas(group, &model, &added, context)?;
        let mut steps = BTreeMap::new();
        let mut vms = Vec::new();
        for id in &wanted {
            let vm = next.known_vm(id)?;
            if vm.deletion == Deletion::Requested {
                return Err(Rejection::BeingDeleted { vm: id.clone() });
            }
            if vm.rollout.group.as_ref() != Some(group) {
                return Err(RolloutRejection::ReplicaNameTaken { vm: id.clone() }.into());
            }
            let generation = vm.target;
            let was_held = vm.rollout.held;
            let change = if added.contains(&id) { VmChange::Added } else { VmChange::Unchanged };
            if was_held != (count == 0) || change == VmChange::Added {
                next.hold_replica(id, count == 0, context);
                let started = StepPhase::Started { at: context.at, stuck: false };
                steps.insert(id.clone(), new_step(None, generation, started));
            }
            vms.push(DeployedVm { vm: id.clone(), generation, change });
        }
        for id in &removed {
            next.delete_surplus(id, context);
        }
        if !steps.is_empty() || !removed.is_empty() {
            let record = new_record(DeploymentKind::Scale, model.flake(), context);
            next.rollouts.scaled.insert(group.clone());
            next.open_deployment(Deployment { steps, removed, ..record }, context);
            *self = next;
        }
        Ok(Outcome::Deployed { revision: context.revision, vms })
    }

    /// The replica whose target generation the new ones get: the first that has been healthy on it.
    fn scaling_model(&self, group: &VmId) -> Result<Vm, Rejection> {
        let replicas = self.replicas_of(group);
        for (id, vm) in &replicas {
            // The deployment that renames or prunes the group would miss a replica that is added now.
            if self.has(Feature::SettingsHistory) && self.is_outgoing(id) {
                let mut open = self.rollouts.deployments.iter().filter(|(_, record)| record.is_open());
                if let Some((&number, _)) = open.rfind(|(_, record)| record.flake().matches(vm.flake())) {
                    return Err(RolloutRejection::ScalesDuringRollout { group: group.clone(), number }.into());
                }
            }
            if let Some((number, record, _)) = self.latest_step(id)
                && record.is_open()
                && record.kind != DeploymentKind::Scale
            {
                return Err(RolloutRejection::ScalesDuringRollout { group: group.clone(), number }.into());
            }
        }
        let kept = replicas.into_iter().map(|(_, vm)| vm).filter(|vm| vm.deletion == Deletion::Keep);
        kept.min_by_key(|vm| !vm.target_was_healthy()).cloned().ok_or_else(|| match self.vms.get(group) {
            Some(vm) => {
                RolloutRejection::NotAGroup { vm: group.clone(), group: vm.rollout.group.clone() }.into()
            }
            None => Rejection::UnknownVm { vm: group.clone() },
        })
    }

    fn add_replicas(
        &mut self,
        group: &VmId,
        model: &Vm,
        added: &[&VmId],
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        let Some(target) = model.target_generation() else { return Ok(()) };
        let definitions =
            added.iter().map(|id| self.definition_of(id, target)).collect::<Result<Vec<_>, _>>()?;
        self.check_definitions(&definitions)?;
        self.check_surges(&definitions)?;
        let protection = self.replicas_of(group).into_iter().find_map(|(id, _)| self.data.protected.get(id));
        let protection = protection.map(|protected| protected.settings.clone());
        let number = GenerationNumber(1);
        for &id in added {
            let generation = Generation {
                at: context.at,
                revision: context.revision,
                health_history: HealthHistory::None,
                former: None,
                ..target.clone()
            };
            let vm = Vm {
                named: model.named.clone(),
                generations: [(number, generation)].into(),
                rollout: VmRollout { group: Some(group.clone()), ..VmRollout::default() },
                ..new_vm(model.source.clone(), self.retired_epoch)
            };
            self.vms.insert(id.clone(), vm);
            self.set_target(id, number, context);
            let backups = BackupStatus { since: context.at, ..BackupStatus::default() };
            let protected = protection.clone().map(|settings| Protected { settings, backups });
            self.data.protected.extend(protected.map(|protected| (id.clone(), protected)));
            self.note(context, EventKind::GenerationAdded { vm: id.clone(), generation: number });
        }
        self.allocate_addresses(added.iter().copied());
        Ok(())
    }

    fn hold_replica(&mut self, id: &VmId, held: bool, context: ApplyContext) {
        if held {
            self.withdraw_from_clients(id, context);
        }
        if let Some(vm) = self.vms.get_mut(id) {
            vm.rollout.held = held;
        }
        self.note_rollout(id, RolloutChange::Scaled, context);
    }
}

fn replica_names(group: &VmId, count: u32) -> Result<Vec<VmId>, Rejection> {
    let invalid = || RolloutRejection::ReplicaCount { group: group.clone(), count }.into();
    if count > REPLICAS_MAX {
        return Err(invalid());
    }
    (0..count.max(1)).map(|index| group.replica(index).map_err(|_| invalid())).collect()
}
