//! Applies a deployment: adds new generations of VMs.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::{Epoch, GenerationNumber, Revision, Sha256Hash, VmId};

use super::ApplyContext;
use crate::frozen;
use crate::model::command::{Deploy, DeployedVm, Outcome, TakeOver, VmChange, VmDefinition};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    ClusterState, Deletion, Desired, EventKind, Feature, Files, FlakeIdentity, GENERATIONS_KEPT, Generation,
    HealthHistory, InPartition, NamedFlake, Node, Principal, Restart, Role, Run, SourceId, Standbys,
    TaskState, Unplaced, Vm, VmRollout, signature,
};
use crate::rules::refuse_first;

impl ClusterState {
    pub(super) fn deploy(&mut self, deploy: &Deploy, context: ApplyContext) -> Result<Outcome, Rejection> {
        // This comes first, because the other rejections describe the tenant's VMs, volumes and secrets.
        self.check_deployer(deploy.vms.iter().map(|definition| &definition.vm), context.by)?;
        self.check_builder(deploy)?;
        self.check_deploy(deploy)?;
        let mut prepared = self.with_outgoing(deploy, context)?;
        let has_rollouts = self.has(Feature::Rollouts);
        let base = prepared.as_ref().unwrap_or(self);
        let regrouped = has_rollouts.then(|| base.regrouped(deploy, context)).transpose()?.flatten();
        let Some((mut next, removed)) = regrouped.or_else(|| Some((prepared.take()?, Vec::new()))) else {
            return self.deploy_vms(deploy, Vec::new(), context);
        };
        let outcome = next.deploy_vms(deploy, removed, context)?;
        *self = next;
        Ok(outcome)
    }

    /// `removed` has the VMs that scaling has deleted.
    fn deploy_vms(
        &mut self,
        deploy: &Deploy,
        removed: Vec<VmId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let mut leaving = self.check_definitions(&deploy.vms)?;
        if self.has(Feature::Surge) {
            self.check_surges(&deploy.vms)?;
        }
        self.check_repositories(&deploy.rollout)?;
        self.check_routes(deploy.vms.iter().map(|definition| &definition.vm), &deploy.rollout)?;
        let digests = spec_digests(&deploy.vms)?;
        if !leaving.is_empty() {
            let mut then = self.clone();
            for entry in then.define_all(deploy, &digests, context) {
                if then.vms.get(&entry.vm).is_some_and(|vm| vm.target != entry.generation) {
                    then.set_target(&entry.vm, entry.generation, context);
                }
            }
            frozen::placement::destinations(&then, &leaving, context.at)?;
        }
        let before = self.starting_points(deploy);
        self.protect(deploy, context);
        self.set_data_settings(deploy, context);
        let vms = self.define_all(deploy, &digests, context);
        self.inherit_desired(&deploy.rollout.data, context);
        for DeployedVm { vm, .. } in vms.iter().filter(|own| own.change == VmChange::Added) {
            if self.data.settings.get(vm).is_some_and(|own| own.starts_stopped)
                && !deploy.rollout.data.renames.contains_key(vm)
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
        leaving.retain(|id| !self.is_rolled(id));
        self.leave_hosts(&leaving, context);
        if self.has(Feature::Rollouts) {
            self.record_deploy(deploy, &vms, &before, removed, context);
        }
        self.drop_unused_specs();
        Ok(Outcome::Deployed { revision: context.revision, vms })
    }

    /// Checks that these definitions can become the targets of their VMs. Returns the VMs that must leave their hosts.
    pub(super) fn check_definitions(&self, vms: &[VmDefinition]) -> Result<Vec<VmId>, Rejection> {
        self.check_volumes(vms)?;
        let defined = vms.iter().map(|definition| (&definition.vm, &definition.spec)).collect();
        self.check_tenant_limits(&defined)?;
        refuse_first(self.growth_refusals(&defined))?;
        refuse_first(self.conflicts(vms))?;
        vms.iter().try_for_each(|definition| self.check_secrets(&definition.vm, &definition.spec))?;
        Ok(self.leaving(vms, &defined))
    }

    /// What these definitions ask for, and another VM or the cluster already has.
    pub(crate) fn conflicts(&self, vms: &[VmDefinition]) -> Vec<Rejection> {
        let defined = vms.iter().map(|definition| (&definition.vm, &definition.spec)).collect();
        let mut found = self.claim_conflicts(&defined);
        found.extend(self.overlaps(&defined).into_iter().map(Rejection::from));
        found.extend(self.network_refusals(vms).into_iter().map(Rejection::from));
        found.extend(self.proxy_port_conflicts(&defined).into_iter().map(Rejection::from));
        found
    }

    /// The deployment's flake. Its name is ignored before version 6, as it is by servers that cannot read it.
    pub(super) fn flake_of<'a>(&self, deploy: &'a Deploy) -> FlakeIdentity<'a> {
        let named = deploy.named.as_ref().filter(|_| self.has(Feature::FlakeName));
        FlakeIdentity { source: &deploy.source, named }
    }

    /// Gives a flake's name to its VMs that this deployment does not contain, so that they too can be deployed and
    /// pruned from another location.
    fn adopt_unnamed(&mut self, deploy: &Deploy, context: ApplyContext) {
        let flake = self.flake_of(deploy);
        let Some(named) = flake.named else { return };
        let scope = self.flake_scope(deploy.vms.iter().map(|definition| &definition.vm));
        let own = self.vms.iter().filter(|(id, vm)| {
            vm.named.is_none() && scope.contains(id) && self.belongs_to(vm, flake, context.by)
        });
        let own: Vec<VmId> = own.map(|(id, _)| id.clone()).collect();
        for id in own {
            if let Some(vm) = self.vms.get_mut(&id) {
                vm.named = Some(NamedFlake { name: named.name.clone(), commit: None });
            }
        }
    }

    fn define_all(
        &mut self,
        deploy: &Deploy,
        digests: &[Sha256Hash],
        context: ApplyContext,
    ) -> Vec<DeployedVm> {
        let vms = deploy.vms.iter().zip(digests);
        vms.map(|(definition, &digest)| self.define(deploy, definition, digest, context)).collect()
    }

    /// Checks that a builder node has signed the deployment's closures. Until a builder has published its key, there is
    /// nothing to verify against, and an unsigned deployment is accepted.
    pub(super) fn check_builder(&self, deploy: &Deploy) -> Result<(), Rejection> {
        let builds = |node: &Node| node.roles.contains(&Role::Builder);
        let Some(signature) = &deploy.builder else {
            let keyed = self.nodes.values().any(|node| builds(node) && node.key.is_some());
            return if keyed { Err(Rejection::NotSigned) } else { Ok(()) };
        };
        let node = signature.node;
        let builder = self.nodes.get(&node).ok_or(Rejection::UnknownNode { node })?;
        let key = builder.key.filter(|_| builds(builder)).ok_or(Rejection::NotABuilder { node })?;
        let good = signature::verify(key, &signature::statement(deploy.deployment, &deploy.vms), signature);
        if good { Ok(()) } else { Err(Rejection::BadSignature { node }) }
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
        if !flake.matches(present.flake()) && take_over == TakeOver::Refuse {
            let (owner, source_id) = (present.flake().label(), flake.label());
            return Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id });
        }
        Ok(())
    }

    /// Rejects a VM's deletion if another flake has taken the VM over since the caller evaluated the flake that it is
    /// pruning.
    pub(super) fn check_source(&self, vm: &VmId, source: Option<&SourceId>) -> Result<(), Rejection> {
        let owner = self.vms.get(vm).map(|present| &present.source);
        match (owner, source) {
            (Some(owner), Some(source)) if owner != source => {
                let (owner, source_id) = (owner.clone(), source.clone());
                Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id })
            }
            _ => Ok(()),
        }
    }

    /// Rejects the deletion of a VM that was deployed after `base_revision`. The caller may have evaluated an older
    /// commit of the flake that lacks the VM.
    pub(super) fn check_seen(&self, vm: &VmId, base_revision: Option<Revision>) -> Result<(), Rejection> {
        let present = self.vms.get(vm).zip(base_revision);
        let Some((generation, newest)) =
            present.and_then(|(present, base_revision)| present.newer_than(base_revision))
        else {
            return Ok(());
        };
        Err(Rejection::DeployedMeanwhile { vm: vm.clone(), generation, by: newest.by })
    }

    /// Rejects a deployment that would replace a generation added after its base revision, which the caller could not
    /// know about. See docs/design/deployments.md.
    fn check_unseen(&self, deploy: &Deploy, definition: &VmDefinition, vm: &Vm) -> Result<(), Rejection> {
        let unseen = deploy.base_revision.and_then(|base_revision| vm.newer_than(base_revision));
        let Some((generation, newest)) = unseen else {
            return self.check_not_rolled_back(deploy, definition);
        };
        let target = vm.target_generation().filter(|target| target.closure == definition.closure);
        if target.is_some_and(|target| self.specs.get(&target.spec) == Some(&definition.spec)) {
            return Ok(());
        }
        Err(Rejection::DeployedMeanwhile { vm: definition.vm.clone(), generation, by: newest.by })
    }

    /// A rollback adds no generation, so it is found by its record.
    fn check_not_rolled_back(&self, deploy: &Deploy, definition: &VmDefinition) -> Result<(), Rejection> {
        let base_revision = deploy.base_revision.filter(|_| self.has(Feature::RollbackProtection));
        let Some(((number, record, step), base_revision)) =
            self.latest_step(&definition.vm).zip(base_revision)
        else {
            return Ok(());
        };
        let restored = self.vms.get(&definition.vm).and_then(|vm| vm.generations.get(&step.after));
        let is_same = restored.is_some_and(|restored| {
            restored.closure == definition.closure && self.specs.get(&restored.spec) == Some(&definition.spec)
        });
        let is_rollback = record.kind.is_rollback() && record.kind.is_of_flake();
        if !is_rollback || record.revision <= base_revision || is_same {
            return Ok(());
        }
        Err(RolloutRejection::RolledBackMeanwhile { vm: definition.vm.clone(), number }.into())
    }

    fn define(
        &mut self,
        deploy: &Deploy,
        definition: &VmDefinition,
        spec: Sha256Hash,
        context: ApplyContext,
    ) -> DeployedVm {
        let id = definition.vm.clone();
        let change = if self.vms.contains_key(&id) { VmChange::Changed } else { VmChange::Added };
        let retired = self.retired_epoch;
        let is_rolled = self.is_rolled(&id);
        let group = Some(self.future_workload(&id)).filter(|workload| **workload != id).cloned();
        let queued = self.open_step(&id).filter(|step| self.is_pending(&id, step) && !step.reverts);
        let (queued, revert_point) = (queued.map(|step| step.after), self.revert_point(&id));
        // A deployment does not take back a change of secrets that the VM has yet to receive.
        let secrets_at = self.next_generation(&id).map(|next| next.secrets_at).unwrap_or_default();
        let with_data = self.data.generation_with_data(&id);
        let flake = self.flake_of(deploy);
        let rollout = VmRollout { group, held: is_rolled, ..VmRollout::default() };
        let vm = self
            .vms
            .entry(id.clone())
            .or_insert_with(|| Vm { rollout, ..new_vm(deploy.source.clone(), retired) });
        let moved = set_flake(vm, flake, context.by);
        let same = |generation: &Generation| {
            generation.closure == definition.closure
                && generation.spec == spec
                && generation.secrets_at >= secrets_at
        };
        if vm.target_generation().is_some_and(same) {
            // The flake again defines the generation that the VM was rolled back to, so clear the record of the
            // rollback.
            if self.machine_version.has(Feature::RollbackCleared) {
                vm.rollback = None;
            }
            // For a flake at a local path, the deployer recorded in the newest generation identifies the node that has
            // the flake.
            let taken_over = moved || deploy.take_over == TakeOver::Allow;
            if let Some(mut newest) = vm.generations.last_entry().filter(|_| taken_over) {
                newest.get_mut().by = context.by;
            }
            // Record the new builder, which has the closure and has signed it. The previous builder may be gone
            // permanently.
            let (generation, by) = (vm.target, deploy.builder.as_ref().map(|signature| signature.node));
            // The VM's host may have failed to start it because the closure was missing. This deployment has just built
            // the closure, so retry.
            let retries = self.machine_version.has(Feature::RetryOnDeploy)
                && by.is_some()
                && matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { host_failed: true, .. } });
            if retries {
                vm.reset_failures();
                vm.run = Run::Unplaced { why: Unplaced::Stopped };
            }
            if let Some(known) = vm.generations.get_mut(&generation)
                && let Some(node) = by
                && (known.builder != by || retries)
            {
                (known.builder, known.deployment) = (by, deploy.deployment);
                self.note(context, EventKind::Rebuilt { vm: id.clone(), generation, node });
            }
            return DeployedVm { vm: id, generation, change: VmChange::Unchanged };
        }
        let builder = deploy.builder.as_ref().map(|signature| signature.node);
        if let Some(number) = queued.filter(|_| is_rolled)
            && let Some(known) = vm.generations.get_mut(&number).filter(|known| same(known))
        {
            // The generation already waits for its turn. This deployment's GC root now protects its closure.
            (known.builder, known.deployment) = (builder, deploy.deployment);
            return DeployedVm { vm: id, generation: number, change };
        }
        let generation = Generation {
            answered: [].into(),
            closure: definition.closure.clone(),
            spec,
            drv: definition.drv.clone(),
            system: definition.system.clone(),
            deployment: deploy.deployment,
            builder,
            at: context.at,
            by: context.by,
            revision: context.revision,
            health_history: HealthHistory::None,
            secrets_at,
        };
        let waits = is_rolled && !vm.rollout.held;
        let number = add_generation(vm, generation, [waits.then_some(vm.target), revert_point, with_data]);
        self.specs.entry(spec).or_insert_with(|| definition.spec.clone());
        if !waits {
            self.set_target(&id, number, context);
        }
        self.note(context, EventKind::GenerationAdded { vm: id.clone(), generation: number });
        DeployedVm { vm: id, generation: number, change }
    }

    /// Removes the specs that no generation or cached evaluation refers to.
    pub(super) fn drop_unused_specs(&mut self) {
        let generations = self.vms.values().flat_map(|vm| vm.generations.values());
        let specs = generations.map(|generation| generation.spec);
        let used: BTreeSet<Sha256Hash> = specs.chain(self.evaluations.specs()).collect();
        self.specs.retain(|digest, _| used.contains(digest));
    }
}

/// Adds a generation and prunes the oldest ones, except those in `kept`.
pub(super) fn add_generation(
    vm: &mut Vm,
    generation: Generation,
    kept: [Option<GenerationNumber>; 3],
) -> GenerationNumber {
    let number = vm.generations.last_key_value().map_or(GenerationNumber(1), |(last, _)| last.next());
    vm.generations.insert(number, generation);
    // Never prune the running generation, which holds exclusive resources such as MAC addresses, or the last healthy
    // one, which a rollback returns to.
    let needed = [&[vm.run.generation(), vm.last_healthy()][..], &kept].concat();
    while vm.generations.len() > GENERATIONS_KEPT
        && let Some(oldest) =
            vm.generations.keys().copied().find(|&generation| !needed.contains(&Some(generation)))
    {
        vm.generations.remove(&oldest);
    }
    number
}

/// Records the flake that deploys a VM. Returns whether the flake is at another location than before.
fn set_flake(vm: &mut Vm, flake: FlakeIdentity<'_>, by: Option<Principal>) -> bool {
    let before = vm.generations.last_key_value().and_then(|(_, newest)| newest.by?.node());
    let other_node =
        flake.named.is_some() && flake.source.is_local() && before != by.and_then(Principal::node);
    vm.named = flake.named.cloned();
    std::mem::replace(&mut vm.source, flake.source.clone()) != *flake.source || other_node
}

/// The hash of each VM's spec. The replicas of a group are adjacent, so their spec is hashed once.
fn spec_digests(vms: &[VmDefinition]) -> Result<Vec<Sha256Hash>, Rejection> {
    let mut digests = Vec::with_capacity(vms.len());
    for alike in vms.chunk_by(|first, next| first.spec == next.spec) {
        let Some(VmDefinition { vm, spec, .. }) = alike.first() else { continue };
        let digest = spec.digest().map_err(|_| Rejection::SpecEncoding { vm: vm.clone() })?;
        digests.extend(std::iter::repeat_n(digest, alike.len()));
    }
    Ok(digests)
}

pub(super) fn new_vm(source: SourceId, last_epoch: Epoch) -> Vm {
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

impl ClusterState {
    /// Restarts the VMs whose new generation cannot run in their current placement. No capacity is reserved at their
    /// destination. A VM that will return to its host keeps its capacity there.
    pub(super) fn leave_hosts(&mut self, leaving: &[VmId], context: ApplyContext) {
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
