//! Gives each VM of a deployment its generation: its target, one that waits for its turn, or a new one.

use std::collections::BTreeSet;
use std::rc::Rc;

use blixard_model::{GenerationNumber, Settings, Sha256Hash, VmId};

use super::{add_generation, new_vm};
use crate::apply::ApplyContext;
use crate::model::command::{Deploy, DeployedVm, TakeOver, VmChange, VmDefinition};
use crate::model::{
    BootHistory, ClusterState, EventKind, Feature, FlakeIdentity, Generation, HealthHistory, Principal, Run,
    Unplaced, Vm, VmRollout,
};

/// What a deployment says about one VM.
pub(super) struct Declaration<'a> {
    definition: &'a VmDefinition,
    spec: Sha256Hash,
    /// The defaults before version 12.
    settings: Rc<Settings>,
    settings_digest: Option<Sha256Hash>,
    /// See [`ClusterState::departing_vms`].
    departs: bool,
}

impl ClusterState {
    /// The VMs whose settings in force the deployment changes, or that it takes over from another flake.
    pub(super) fn departing_vms<'a>(&self, deploy: &'a Deploy) -> BTreeSet<&'a VmId> {
        if !self.has(Feature::SettingsHistory) {
            return BTreeSet::new();
        }
        let mut workloads = deploy.workloads();
        workloads.retain(|id, workload| {
            self.vms.get(id).is_some_and(|vm| {
                !self.flake_of(deploy).matches(vm.flake())
                    || self.departs_from(id, &deploy.rollout.settings_of(workload))
            })
        });
        workloads.into_keys().collect()
    }

    /// The replicas of a group are adjacent, so their definition is hashed once.
    pub(super) fn declarations<'a>(
        &self,
        deploy: &'a Deploy,
        departing: &BTreeSet<&VmId>,
    ) -> Vec<Declaration<'a>> {
        let workloads = deploy.workloads();
        let mut declarations = Vec::with_capacity(deploy.vms.len());
        for alike in deploy.vms.chunk_by(|first, next| {
            first.spec == next.spec && workloads.get(&first.vm) == workloads.get(&next.vm)
        }) {
            let Some(VmDefinition { vm, spec, .. }) = alike.first() else { continue };
            let spec = self.specs.digest_of(spec);
            let settings = Rc::new(match workloads.get(vm) {
                Some(workload) if self.has(Feature::SettingsHistory) => deploy.rollout.settings_of(workload),
                _ => Settings::default(),
            });
            let settings_digest = settings.digest();
            declarations.extend(alike.iter().map(|definition| Declaration {
                definition,
                spec,
                settings: Rc::clone(&settings),
                settings_digest,
                departs: departing.contains(&definition.vm),
            }));
        }
        declarations
    }

    pub(super) fn define_all(
        &mut self,
        deploy: &Deploy,
        declarations: &[Declaration<'_>],
        context: ApplyContext,
    ) -> Vec<DeployedVm> {
        declarations.iter().map(|declaration| self.define(deploy, declaration, context)).collect()
    }

    fn define(
        &mut self,
        deploy: &Deploy,
        declaration: &Declaration<'_>,
        context: ApplyContext,
    ) -> DeployedVm {
        let VmDefinition { vm: id, closure, drv, system, .. } = declaration.definition;
        let mut change = if self.vms.contains_key(id) { VmChange::Changed } else { VmChange::Added };
        let generation = Generation {
            answered: [].into(),
            closure: closure.clone(),
            spec: declaration.spec,
            settings: declaration.settings_digest,
            former: None,
            boot_history: BootHistory::default(),
            drv: drv.clone(),
            system: system.clone(),
            deployment: deploy.deployment,
            builder: deploy.builder.as_ref().map(|signature| signature.node),
            at: context.at,
            by: context.by,
            revision: context.revision,
            health_history: HealthHistory::None,
            // A deployment does not take back a change of secrets that the VM has yet to receive.
            secrets_at: self.next_generation(id).map_or_default(|next| next.secrets_at),
        };
        let has_moved = self.register_vm(deploy, id, context);
        let is_current =
            |vm: &&Vm| vm.target_generation().is_some_and(|target| satisfies(id, target, &generation));
        let number = if let Some(number) = self.vms.get(id).filter(is_current).map(|vm| vm.target) {
            let is_taken_over = has_moved || deploy.take_over == TakeOver::Allow;
            self.keep_target(declaration, &generation, is_taken_over, context);
            if !declaration.departs {
                change = VmChange::Unchanged;
            }
            number
        } else {
            self.queue_generation(declaration, generation, context)
        };
        DeployedVm { vm: id.clone(), generation: number, change }
    }

    /// Creates the VM's record if it has none. Returns whether its flake is at another location than before.
    fn register_vm(&mut self, deploy: &Deploy, id: &VmId, context: ApplyContext) -> bool {
        let group = Some(self.future_workload(id)).filter(|workload| *workload != id).cloned();
        let rollout = VmRollout { group, held: self.is_rolled(id), ..VmRollout::default() };
        let flake = self.flake_of(deploy);
        let vm = self
            .vms
            .entry(id.clone())
            .or_insert_with(|| Vm { rollout, ..new_vm(deploy.source.clone(), self.retired_epoch) });
        let has_moved = set_flake(vm, flake, context.by);
        if self.has(Feature::SettingsHistory)
            && let Some(old) = deploy.rollout.data.renames.get(id)
        {
            self.inherit_generations(old, id, context);
        }
        has_moved
    }

    /// The flake defines the VM's target generation again, as `built`.
    fn keep_target(
        &mut self,
        declaration: &Declaration<'_>,
        built: &Generation,
        is_taken_over: bool,
        context: ApplyContext,
    ) {
        let id = &declaration.definition.vm;
        let Some(vm) = self.vms.get_mut(id) else { return };
        if self.machine_version.has(Feature::RollbackCleared) {
            vm.rollback = None;
        }
        // For a flake at a local path, the deployer in the newest generation identifies the node that has the flake.
        if is_taken_over && let Some(mut newest) = vm.generations.last_entry() {
            newest.get_mut().by = context.by;
        }
        let Some(node) = built.builder else { return };
        // The VM's host may have failed to start it because the closure was missing. This deployment has just built
        // the closure, so retry.
        let retries = self.machine_version.has(Feature::RetryOnDeploy)
            && matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { host_failed: true, .. } });
        if retries {
            vm.reset_failures();
            vm.run = Run::Unplaced { why: Unplaced::Stopped };
        }
        let generation = vm.target;
        let Some(known) = vm.generations.get_mut(&generation) else { return };
        // The builder roots the closure of every changed VM under this deployment.
        if declaration.departs {
            known.deployment = built.deployment;
        }
        // The new builder has the closure and has signed it. The previous one may be gone permanently.
        if known.builder != built.builder || retries {
            known.builder = built.builder;
            known.deployment = built.deployment;
            self.note(context, EventKind::Rebuilt { vm: id.clone(), generation, node });
        }
    }

    /// Adds the generation, unless it already waits. It becomes the target at once if the VM needs no turn.
    fn queue_generation(
        &mut self,
        declaration: &Declaration<'_>,
        mut generation: Generation,
        context: ApplyContext,
    ) -> GenerationNumber {
        let id = &declaration.definition.vm;
        let needs_turn = self.is_rolled(id)
            || self.vms.get(id).is_some_and(|vm| self.gains_guard(id, vm, &declaration.settings));
        let queued = self
            .open_step(id)
            .filter(|step| needs_turn && self.is_pending(id, step) && !step.reverts)
            .map(|step| step.after);
        let revert_point = self.revert_point(id);
        let with_data = self.data.generation_with_data(id);
        let current_options = self.vms.get(id).map(|vm| self.check_options(vm, vm.target));
        let has_same_checks = current_options == Some(&declaration.settings.check_options);
        let Some(vm) = self.vms.get_mut(id) else { return GenerationNumber(0) };
        if let Some(number) = queued
            && let Some(known) =
                vm.generations.get_mut(&number).filter(|known| satisfies(id, known, &generation))
        {
            // This deployment's GC root now protects its closure.
            known.builder = generation.builder;
            known.deployment = generation.deployment;
            return number;
        }
        // If only settings change, the guest has nothing to prove, unless a rollout may still revert it.
        let is_at_rest = revert_point.is_none_or(|point| point == vm.target);
        let proven = vm.target_generation().filter(|target| {
            is_at_rest
                && has_same_checks
                && target.closure == generation.closure
                && target.spec == generation.spec
                && target.secrets_at == generation.secrets_at
        });
        if let Some(target) = proven {
            generation.health_history = target.health_history;
            generation.boot_history = target.boot_history;
            generation.answered.clone_from(&target.answered);
        }
        let waits = needs_turn && !vm.rollout.held && proven.is_none();
        let is_target_needed = waits || proven.is_some();
        let number =
            add_generation(vm, generation, [is_target_needed.then_some(vm.target), revert_point, with_data]);
        self.specs.insert(declaration.spec, &declaration.definition.spec);
        if let Some(digest) = declaration.settings_digest {
            self.settings.entry(digest).or_insert_with(|| Settings::clone(&declaration.settings));
        }
        self.inherit_result(id, number);
        if !waits {
            self.set_target(id, number, context);
        }
        self.note(context, EventKind::GenerationAdded { vm: id.clone(), generation: number });
        number
    }
}

/// Whether a stored generation makes the `built` one unnecessary.
fn satisfies(id: &VmId, stored: &Generation, built: &Generation) -> bool {
    stored.has_same_definition(built) && stored.secrets_at >= built.secrets_at && stored.built_as(id) == id
}

/// Records the flake that deploys a VM. Returns whether the flake is at another location than before.
fn set_flake(vm: &mut Vm, flake: FlakeIdentity<'_>, by: Option<Principal>) -> bool {
    let before = vm.generations.last_key_value().and_then(|(_, newest)| newest.by?.node());
    let other_node =
        flake.named.is_some() && flake.source.is_local() && before != by.and_then(Principal::node);
    vm.named = flake.named.cloned();
    std::mem::replace(&mut vm.source, flake.source.clone()) != *flake.source || other_node
}
