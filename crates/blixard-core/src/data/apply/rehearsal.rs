//! The temporary VM of a rehearsal or a verification. It is an ordinary VM, so it is placed, checked and counted against
//! the quota like any other.

use blixard_model::codec::HasBacking;
use blixard_model::definition::VolumeKind;
use blixard_model::{DeploymentId, FailureReason, GenerationNumber, NodeId, Revision, Settings, VmId};

use super::ApplyContext;
use crate::data::rules::{Rehearsal, clone_settings};
use crate::data::state::{OperationPhase, OperationResult};
use crate::deploy::apply::new_vm;
use crate::model::command::{Deploy, Download, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{
    BootHistory, ClusterState, Deletion, EventKind, Files, Generation, HealthHistory, HealthStatus, Phase,
    Run, Unplaced, Vm,
};

/// The deployment and the node that built a generation.
type Origin = (DeploymentId, Option<NodeId>);

impl ClusterState {
    pub(crate) fn rehearse(&mut self, deploy: &Deploy, context: ApplyContext) -> Result<Outcome, Rejection> {
        let [definition] = deploy.vms.as_slice() else { return Err(Rejection::EmptyDeployment) };
        self.check_deployer([&definition.vm], context.by)?;
        self.check_builder(deploy)?;
        let origin = (deploy.deployment, deploy.builder.as_ref().map(|signature| signature.node));
        let settings = clone_settings(&definition.spec, &deploy.rollout.settings_of(&definition.vm));
        self.begin_rehearsal(self.plan_rehearsal(definition)?, Some(origin), &settings, context)
    }

    pub(super) fn begin_verification(
        &mut self,
        id: &VmId,
        download: &Download,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_idle(id)?;
        let generation = self.vms.get(id).and_then(Vm::target_generation);
        let origin = generation.map(|generation| (generation.deployment, generation.builder));
        let settings = generation.and_then(|generation| {
            Some(clone_settings(self.specs.get(&generation.spec)?, self.settings_of(generation)))
        });
        let rehearsal = self.plan_verification(id, download)?;
        self.begin_rehearsal(rehearsal, origin, &settings.unwrap_or_default(), context)
    }

    fn begin_rehearsal(
        &mut self,
        Rehearsal { operation, clone }: Rehearsal,
        origin: Option<Origin>,
        settings: &Settings,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let Some((definition, (deployment, builder))) = clone.zip(origin) else {
            return Ok(self.begin_operation(operation, context));
        };
        self.check_definitions(std::slice::from_ref(&definition))?;
        let id = definition.vm;
        let number = GenerationNumber(1);
        let invalid = || Rejection::SpecEncoding { vm: id.clone() };
        let spec = self.specs.digest_of(&definition.spec);
        let source = format!("rehearsal:{}", operation.vm).parse().map_err(|_| invalid())?;
        let generation = Generation {
            answered: [].into(),
            closure: definition.closure,
            spec,
            drv: definition.drv,
            system: definition.system,
            deployment,
            builder,
            at: context.at,
            by: context.by,
            revision: context.revision,
            health_history: HealthHistory::None,
            secrets_at: Revision::default(),
            settings: self.store_settings(settings),
            boot_history: BootHistory::default(),
            former: None,
        };
        let vm = Vm { generations: [(number, generation)].into(), ..new_vm(source, self.retired_epoch) };
        self.vms.insert(id.clone(), vm);
        self.specs.insert(spec, &definition.spec);
        self.set_target(&id, number, context);
        self.allocate_addresses([&id]);
        let outcome = self.begin_operation(operation, context);
        self.note(context, EventKind::GenerationAdded { vm: id, generation: number });
        Ok(outcome)
    }

    /// Makes the complete copies the volumes of the temporary VM.
    pub(super) fn commit_clone(&mut self, id: &VmId, context: ApplyContext) {
        let Some(mut operation) = self.data.operations.get(id).cloned() else { return };
        let clone = operation.clone_vm().filter(|clone| self.vms.contains_key(*clone)).cloned();
        let Some((clone, node)) = clone.zip(operation.node) else {
            return self.cancel_operation(id, REMOVED, context);
        };
        let spec = self.target_spec_of(&clone);
        for (name, volume) in spec.into_iter().flat_map(|spec| spec.volumes_of(VolumeKind::Local)) {
            if let Some(copy) = operation.volumes.get_mut(&name).filter(|copy| copy.backing().is_in_place()) {
                copy.image = volume.image();
            }
        }
        // The temporary VM must never get the real VM's paths.
        operation.volumes.retain(|_, copy| !copy.backing().is_in_place());
        self.record_volumes(&clone, node, &mut operation);
        self.data.operations.insert(id.clone(), operation);
        self.enter_phase(id, OperationPhase::Installing, context);
        self.note(context, EventKind::RestartRequested { vm: clone });
    }

    /// Judges the temporary VM, or ends the operation once that is gone. Returns whether it did either.
    pub(super) fn settle_clone(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let Some(operation) = self.data.operations.get(id) else { return false };
        let Some(clone) = operation.clone_vm().cloned() else { return false };
        let vm = self.vms.get(&clone);
        if operation.phase == OperationPhase::Removing {
            let is_there = vm.map_or(self.volumes.contains_key(&clone), |vm| {
                !self.is_offline(vm) && !self.discard_is_futile(vm)
            });
            let is_lost = operation.node.is_some_and(|node| self.data_host(id, node).is_err());
            if is_there && !is_lost {
                return false;
            }
            let failure = operation.error.clone().map(FailureReason::from);
            let result = failure.map_or(OperationResult::Succeeded, OperationResult::Failed);
            self.end_operation(id, result, context);
            return true;
        }
        let Some(verdict) = vm.map_or(Some(Err(REMOVED.to_owned())), |vm| self.verdict(vm)) else {
            return false;
        };
        if let Some(operation) = self.data.operations.get_mut(id) {
            operation.error = verdict.err();
        }
        self.enter_phase(id, OperationPhase::Removing, context);
        self.remove_clone(&clone, context);
        true
    }

    /// `None` while the result is open.
    fn verdict(&self, vm: &Vm) -> Option<Result<(), String>> {
        match &vm.run {
            _ if vm.is_done() => Some(Ok(())),
            _ if !vm.wanted() => Some(Err(REMOVED.to_owned())),
            Run::Placed { phase: Phase::Running { health: HealthStatus::Healthy, .. }, .. }
                if !self.is_task(vm) =>
            {
                Some(Ok(()))
            }
            Run::Placed {
                phase: Phase::Running { health: HealthStatus::Unhealthy { reason }, .. }, ..
            }
            | Run::Unplaced { why: Unplaced::Failed { reason, .. } } => Some(Err(reason.to_string())),
            _ => None,
        }
    }

    pub(super) fn remove_clone(&mut self, clone: &VmId, context: ApplyContext) {
        if self.vms.get(clone).is_some_and(|vm| vm.deletion == Deletion::Keep) {
            // Its data is discarded, so it needs no shutdown. Neither call fails for an existing VM without shared volumes.
            drop(self.kill_vm(clone, context));
        }
        if self.vms.get(clone).is_some_and(|vm| vm.files == Files::Keep) {
            drop(self.delete_vm(clone, Files::Discard, context));
        }
    }
}

const REMOVED: &str = "the temporary VM was stopped or deleted";
