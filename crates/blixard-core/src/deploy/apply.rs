//! Applies a deployment: adds new generations of VMs.

mod define;
pub(crate) mod evaluation;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, GenerationNumber, Revision, Sha256Hash, VmId};

use super::state::signature;
use crate::apply::ApplyContext;
use crate::model::command::{Deploy, DeployedVm, Outcome, TakeOver, VmChange, VmDefinition};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    ClusterState, Deletion, Desired, EventKind, Feature, Files, FlakeIdentity, GENERATIONS_KEPT, Generation,
    InPartition, NamedFlake, Node, Restart, Role, Run, SourceId, Standbys, TaskState, Unplaced, Vm,
    VmRollout,
};
use crate::rollout::rules::specs_by_id;
use crate::rules::refuse_first;
use crate::scheduler::frozen;

impl ClusterState {
    pub(crate) fn deploy(&mut self, deploy: &Deploy, context: ApplyContext) -> Result<Outcome, Rejection> {
        // This comes first, because the other rejections describe the tenant's VMs, volumes and secrets.
        self.check_deployer(deploy.vm_ids(), context.by)?;
        self.check_builder(deploy)?;
        self.check_deploy(deploy)?;
        let mut prepared = self.with_outgoing(deploy, context)?;
        let departing = self.departing_vms(deploy);
        let has_rollouts = self.has(Feature::Rollouts);
        let base = prepared.as_ref().unwrap_or(self);
        let regrouped = has_rollouts.then(|| base.regrouped(deploy, context)).transpose()?.flatten();
        let Some((mut next, removed)) = regrouped.or_else(|| Some((prepared.take()?, Vec::new()))) else {
            return self.deploy_vms(deploy, &departing, Vec::new(), context);
        };
        let outcome = next.deploy_vms(deploy, &departing, removed, context)?;
        *self = next;
        Ok(outcome)
    }

    /// `removed` has the VMs that scaling has deleted.
    fn deploy_vms(
        &mut self,
        deploy: &Deploy,
        departing: &BTreeSet<&VmId>,
        removed: Vec<VmId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let mut leaving = self.check_definitions(&deploy.vms)?;
        if self.has(Feature::Surge) {
            self.check_surges(&deploy.vms)?;
        }
        self.check_repositories(&deploy.rollout)?;
        self.check_routes(deploy.vm_ids(), &deploy.rollout)?;
        let declared = self.declarations(deploy, departing);
        if !leaving.is_empty() {
            let mut then = self.clone();
            for entry in then.define_all(deploy, &declared, context) {
                if then.vms.get(&entry.vm).is_some_and(|vm| vm.target != entry.generation) {
                    then.set_target(&entry.vm, entry.generation, context);
                }
            }
            frozen::destinations(&then, &leaving, context.at)?;
        }
        let before = self.starting_points(deploy);
        self.protect(deploy, context);
        self.set_data_settings(deploy, context);
        let vms = self.define_all(deploy, &declared, context);
        self.inherit_desired(&deploy.rollout.data, context);
        for DeployedVm { vm, .. } in vms.iter().filter(|deployed| deployed.change == VmChange::Added) {
            let inherits_desired =
                |old: &VmId| self.vms.contains_key(old) || !self.has(Feature::SettingsHistory);
            if self.data.settings.get(vm).is_some_and(|settings| settings.starts_stopped)
                && !deploy.rollout.data.renames.get(vm).is_some_and(inherits_desired)
            {
                drop(self.set_desired(vm, Desired::Stopped, context));
            }
        }
        self.set_routes(deploy, context);
        for entry in &vms {
            let workload = self.workload_of(&entry.vm).clone();
            self.rollouts.scaled.remove(&workload);
        }
        self.adopt_unnamed(deploy, context);
        self.address_deployed(&vms);
        let is_queued = |id: &VmId| {
            vms.iter().any(|entry| {
                entry.vm == *id && self.vms.get(id).is_some_and(|vm| vm.target != entry.generation)
            })
        };
        leaving.retain(|id| !self.is_rolled(id) && !is_queued(id));
        self.leave_hosts(&leaving, context);
        if self.has(Feature::Rollouts) {
            self.record_deploy(deploy, &vms, &before, removed, context);
        }
        self.drop_unused_specs();
        Ok(Outcome::Deployed { revision: context.revision, vms })
    }

    /// Checks that these definitions can become the targets of their VMs. Returns the VMs that must leave their hosts.
    pub(crate) fn check_definitions(&self, vms: &[VmDefinition]) -> Result<Vec<VmId>, Rejection> {
        self.check_volumes(vms)?;
        let defined = specs_by_id(vms);
        self.check_tenant_limits(&defined)?;
        refuse_first(self.growth_refusals(&defined))?;
        refuse_first(self.conflicts(vms))?;
        vms.iter().try_for_each(|definition| self.check_secrets(&definition.vm, &definition.spec))?;
        Ok(self.leaving(vms, &defined))
    }

    /// What these definitions ask for, and another VM or the cluster already has.
    pub(crate) fn conflicts(&self, vms: &[VmDefinition]) -> Vec<Rejection> {
        let defined = specs_by_id(vms);
        let mut found = self.claim_conflicts(&defined);
        found.extend(self.overlaps(&defined).into_iter().map(Rejection::from));
        found.extend(self.network_refusals(vms).into_iter().map(Rejection::from));
        found.extend(self.proxy_port_conflicts(&defined).into_iter().map(Rejection::from));
        found
    }

    /// The deployment's flake. Its name is ignored before version 6, as it is by servers that cannot read it.
    pub(crate) fn flake_of<'a>(&self, deploy: &'a Deploy) -> FlakeIdentity<'a> {
        let named = if self.has(Feature::FlakeName) { deploy.named.as_ref() } else { None };
        FlakeIdentity { source: &deploy.source, named }
    }

    /// Gives a flake's name to its VMs that this deployment does not contain, so that they too can be deployed and
    /// pruned from another location.
    fn adopt_unnamed(&mut self, deploy: &Deploy, context: ApplyContext) {
        let flake = self.flake_of(deploy);
        let Some(named) = flake.named else { return };
        let scope = self.flake_scope(deploy.vm_ids());
        let in_scope = self.vms.iter().filter(|(id, vm)| {
            vm.named.is_none() && scope.contains(id) && self.belongs_to(vm, flake, context.by)
        });
        let ids: Vec<VmId> = in_scope.map(|(id, _)| id.clone()).collect();
        for id in ids {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.named = Some(NamedFlake { name: named.name.clone(), commit: None });
            }
        }
    }

    /// Checks that a builder node has signed the deployment's closures. Until a builder has published its key, there is
    /// nothing to verify against, and an unsigned deployment is accepted.
    pub(crate) fn check_builder(&self, deploy: &Deploy) -> Result<(), Rejection> {
        let builds = |node: &Node| node.roles.contains(&Role::Builder);
        let Some(signature) = &deploy.builder else {
            let has_keys = self.nodes.values().any(|node| builds(node) && node.key.is_some());
            return if has_keys { Err(Rejection::NotSigned) } else { Ok(()) };
        };
        let node = signature.node;
        let builder = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let key = if builds(builder) { builder.key } else { None };
        let key = key.ok_or(Rejection::NotABuilder { node })?;
        let is_valid =
            signature::verify(key, &signature::statement(deploy.deployment, &deploy.vms), signature);
        if is_valid { Ok(()) } else { Err(Rejection::BadSignature { node }) }
    }

    fn check_deploy(&self, deploy: &Deploy) -> Result<(), Rejection> {
        if deploy.vms.is_empty() {
            return Err(Rejection::EmptyDeployment);
        }
        let mut seen = BTreeSet::new();
        for definition @ VmDefinition { vm, .. } in &deploy.vms {
            if !seen.insert(vm) {
                return Err(Rejection::NamedTwice { vm: vm.clone() });
            }
            let Some(present) = self.vms.get(vm) else { continue };
            self.check_owner(vm, self.flake_of(deploy), deploy.take_over)?;
            self.check_unseen(deploy, definition, present)?;
        }
        Ok(())
    }

    /// Checks that a flake may define a VM of this name.
    pub(crate) fn check_owner(
        &self,
        vm: &VmId,
        flake: FlakeIdentity<'_>,
        take_over: TakeOver,
    ) -> Result<(), Rejection> {
        let Some(present) = self.vms.get(vm) else { return Ok(()) };
        if present.deletion == Deletion::Requested {
            return Err(Rejection::BeingDeleted { vm: vm.clone() });
        }
        check_flake(vm, present, flake, take_over)
    }

    /// Rejects a VM's deletion if another flake has taken the VM over since the caller evaluated the flake that it is
    /// pruning.
    pub(crate) fn check_source(&self, vm: &VmId, source: Option<&SourceId>) -> Result<(), Rejection> {
        let owner = self.vms.get(vm).map(|present| &present.source);
        match (owner, source) {
            (Some(owner), Some(source)) if owner != source => {
                let owner = owner.clone();
                let source_id = source.clone();
                Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id })
            }
            _ => Ok(()),
        }
    }

    /// Rejects the deletion of a VM that was deployed after `base_revision`. The caller may have evaluated an older
    /// commit of the flake that lacks the VM.
    pub(crate) fn check_seen(&self, vm: &VmId, base_revision: Option<Revision>) -> Result<(), Rejection> {
        let unseen = base_revision.and_then(|revision| self.vms.get(vm)?.newer_than(revision));
        let Some((generation, newest)) = unseen else { return Ok(()) };
        Err(Rejection::DeployedMeanwhile { vm: vm.clone(), generation, by: newest.by })
    }

    /// Rejects a deployment that would replace a generation added after its base revision, which the caller could not
    /// know about. See docs/design/deployments.md.
    fn check_unseen(&self, deploy: &Deploy, definition: &VmDefinition, vm: &Vm) -> Result<(), Rejection> {
        let unseen = deploy.base_revision.and_then(|base_revision| vm.newer_than(base_revision));
        let Some((generation, newest)) = unseen else {
            return self.check_not_rolled_back(deploy, definition);
        };
        if vm.target_generation().is_some_and(|target| self.is_defined_by(target, deploy, definition)) {
            return Ok(());
        }
        Err(Rejection::DeployedMeanwhile { vm: definition.vm.clone(), generation, by: newest.by })
    }

    fn is_defined_by(&self, generation: &Generation, deploy: &Deploy, definition: &VmDefinition) -> bool {
        let has_settings =
            || *self.settings_of(generation) == deploy.rollout.settings_of(self.workload_of(&definition.vm));
        generation.closure == definition.closure
            && self.specs.get(&generation.spec) == Some(&definition.spec)
            && (!self.has(Feature::SettingsHistory) || has_settings())
    }

    /// A rollback adds no generation, so it is found by its record.
    fn check_not_rolled_back(&self, deploy: &Deploy, definition: &VmDefinition) -> Result<(), Rejection> {
        let Some(base_revision) = deploy.base_revision else { return Ok(()) };
        let Some((number, record, step)) = self.latest_step(&definition.vm) else { return Ok(()) };
        let restored = self.vms.get(&definition.vm).and_then(|vm| vm.generations.get(&step.after));
        let is_same = restored.is_some_and(|restored| self.is_defined_by(restored, deploy, definition));
        let is_rollback = record.kind.is_rollback() && record.kind.is_of_flake();
        if !self.has(Feature::RollbackProtection)
            || !is_rollback
            || record.revision <= base_revision
            || is_same
        {
            return Ok(());
        }
        Err(RolloutRejection::RolledBackMeanwhile { vm: definition.vm.clone(), number }.into())
    }

    /// Removes the specs and settings that no generation or cached evaluation refers to.
    pub(crate) fn drop_unused_specs(&mut self) {
        let generations = self.vms.values().flat_map(|vm| vm.generations.values());
        let specs = generations.map(|generation| generation.spec);
        let used: BTreeSet<Sha256Hash> = specs.chain(self.evaluations.specs()).collect();
        self.specs.retain(|digest| used.contains(digest));
        let generations = self.vms.values().flat_map(|vm| vm.generations.values());
        let used: BTreeSet<Sha256Hash> = generations.filter_map(|generation| generation.settings).collect();
        self.settings.retain(|digest, _| used.contains(digest));
    }

    /// Restarts the VMs whose new generation cannot run in their current placement. No capacity is reserved at their
    /// destination. A VM that will return to its host keeps its capacity there.
    pub(crate) fn leave_hosts(&mut self, leaving: &[VmId], context: ApplyContext) {
        for id in leaving {
            let comes_back = self.vms.get(id).is_some_and(|vm| self.only_lacks_volumes(id, vm));
            let Some(vm) = self.vms.get_mut(id).filter(|vm| vm.restart != Restart::Leaves) else { continue };
            vm.restart = if comes_back { vm.restart.requested() } else { Restart::Leaves };
            self.note(context, EventKind::RestartRequested { vm: id.clone() });
        }
    }

    /// Whether a VM only needs a new placement to create more volumes on the same host. Until that placement, the host
    /// is told to stop the VM, regardless of later changes.
    fn only_lacks_volumes(&self, id: &VmId, vm: &Vm) -> bool {
        let there = self.target_spec(vm).zip(vm.run.host());
        there.is_some_and(|(spec, node)| {
            self.volumes_on(id, spec) == Some(node) && !self.has_volumes(id, spec, node)
        })
    }
}

/// Checks that the VM belongs to the flake, or may be taken over.
pub(crate) fn check_flake(
    id: &VmId,
    vm: &Vm,
    flake: FlakeIdentity<'_>,
    take_over: TakeOver,
) -> Result<(), Rejection> {
    if flake.matches(vm.flake()) || take_over != TakeOver::Refuse {
        return Ok(());
    }
    Err(Rejection::OtherSource { vm: id.clone(), owner: vm.flake().label(), source_id: flake.label() })
}

/// Adds a generation and prunes the oldest ones, except those in `kept`.
pub(crate) fn add_generation(
    vm: &mut Vm,
    generation: Generation,
    kept: [Option<GenerationNumber>; 3],
) -> GenerationNumber {
    let number = vm.generations.last_key_value().map_or(GenerationNumber(1), |(last, _)| last.next());
    vm.generations.insert(number, generation);
    // Never prune the running generation, which holds exclusive resources such as MAC addresses, or the last healthy
    // and the last booted one, which a rollback returns to.
    let needed = [&[vm.run.generation(), vm.last_healthy(), vm.last_booted()][..], &kept].concat();
    while vm.generations.len() > GENERATIONS_KEPT
        && let Some(oldest) =
            vm.generations.keys().copied().find(|&generation| !needed.contains(&Some(generation)))
    {
        vm.generations.remove(&oldest);
    }
    number
}

pub(crate) fn new_vm(source: SourceId, last_epoch: Epoch) -> Vm {
    Vm {
        last_diagnosis: None,
        exits: Vec::new(),
        source,
        named: None,
        desired: Desired::Running,
        desired_state_requests: 0,
        deletion: Deletion::Keep,
        files: Files::Keep,
        restart: Restart::No,
        moves_from: None,
        balances: false,
        generations: BTreeMap::new(),
        target: GenerationNumber(0),
        run: Run::Unplaced { why: Unplaced::New },
        last_epoch,
        last_host: None,
        came_from: None,
        standbys: Standbys::default(),
        booted: None,
        switch: None,
        preparing: None,
        last_report_sequence: 0,
        in_partition: InPartition::default(),
        failures: 0,
        host_failures: 0,
        failed_on: BTreeSet::new(),
        preempted_by: None,
        rollback: None,
        started: None,
        kill_epoch: None,
        task: TaskState::default(),
        rollout: VmRollout::default(),
    }
}

#[cfg(test)]
mod tests;
