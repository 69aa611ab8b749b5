//! Starts a VM's second instance, lets it take over once it is healthy, and deletes the instance that is left.

use std::mem::swap;

use blixard_model::{GenerationNumber, NodeId, VmId};

use super::ApplyContext;
use crate::deploy::apply::new_vm;
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Deletion, Eligibility, EventKind, Files, HealthHistory, Rollback, RolloutChange, Run,
    StepPhase, Surge, Vm, VmRollout, second_name,
};

/// What becomes of a second instance that is not being deleted.
enum Verdict {
    Boots,
    TakesOver,
    Obsolete,
    /// The VM was stopped, so its step needs no second instance.
    Requeued,
    Failed(String),
}

impl ClusterState {
    /// Starts a step by booting its goal beside the VM.
    pub(super) fn surge_to(
        &mut self,
        id: &VmId,
        goal: GenerationNumber,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        if self.changes_spec(id, goal) {
            self.check_definitions(&[self.definition_of(id, self.generation(id, goal)?)?])?;
        }
        self.check_room(id, goal)?;
        self.begin_surge(id, goal, Surge::Update, context);
        self.note_rollout(id, RolloutChange::Started, context);
        Ok(())
    }

    pub(crate) fn begin_surge(
        &mut self,
        id: &VmId,
        number: GenerationNumber,
        surge: Surge,
        context: ApplyContext,
    ) {
        let (Some(vm), Some(name), Ok(source)) =
            (self.vms.get(id), second_name(id), format!("surge:{id}").parse())
        else {
            return;
        };
        let generations = vm.generations.get(&number).map(|generation| (number, generation.clone()));
        // Either name must get a higher epoch than it has ever had on any host.
        let mut second = Vm {
            generations: generations.into_iter().collect(),
            target: number,
            last_host: vm.run.host(),
            rollout: VmRollout { beside: vm.rollout.group.clone(), ..VmRollout::default() },
            ..new_vm(source, self.retired_epoch.max(vm.last_epoch))
        };
        if let Surge::Move { from } = surge {
            (second.moves_from, second.balances) = (Some(from), !self.is_being_drained(from));
            second.standbys = vm.standbys.clone();
        }
        self.vms.insert(name.clone(), second);
        self.rollouts.surges.insert(id.clone(), surge);
        self.allocate_addresses([&name]);
        self.note(context, EventKind::GenerationAdded { vm: name, generation: number });
    }

    pub(crate) fn is_being_drained(&self, node: NodeId) -> bool {
        self.nodes.get(&node).is_some_and(|node| matches!(node.eligibility, Eligibility::Draining { .. }))
    }

    /// Acts on every second instance. It runs after each command, so that traffic moves with the report of health.
    /// Returns whether any has taken over or is no longer needed.
    pub(crate) fn settle_surges(&mut self, context: ApplyContext) -> bool {
        let mut has_ended = false;
        let context = ApplyContext { by: None, ..context };
        let open = self.rollouts.surges.iter().filter(|(_, surge)| **surge != Surge::Ending);
        for (id, surge) in open.map(|(id, surge)| (id.clone(), *surge)).collect::<Vec<_>>() {
            let Some((name, second)) = self.successor(&id) else { continue };
            let name = name.clone();
            let goal = second.target;
            match self.judge_second_instance(&id, (&name, second), surge) {
                Verdict::Boots => continue,
                Verdict::TakesOver => self.take_over(&id, &name, context),
                Verdict::Obsolete => {}
                Verdict::Requeued => {
                    if let Some((number, ..)) = self.latest_step(&id) {
                        self.set_phase(number, &id, StepPhase::Waiting);
                    }
                }
                Verdict::Failed(reason) => self.record_failed_surge(&id, goal, reason, context),
            }
            self.rollouts.surges.insert(id, Surge::Ending);
            // This fails only for a VM with a shared volume.
            drop(self.delete_vm(&name, Files::Keep, context));
            has_ended = true;
        }
        has_ended
    }

    fn judge_second_instance(&self, id: &VmId, (name, second): (&VmId, &Vm), surge: Surge) -> Verdict {
        let Some(vm) = self.vms.get(id) else { return Verdict::Obsolete };
        let failure = if self.awaits_last_attempt(name, second) { None } else { second.failure() };
        let step = self.open_step(id);
        let is_needed = match surge {
            Surge::Update => step.is_some_and(|step| {
                matches!(step.phase, StepPhase::Started { .. }) && step.goal() == Some(second.target)
            }),
            Surge::Move { from } => {
                // A drain waits for an instance that fails, unless an update may repair it.
                let gives_way = second.balances || step.is_some_and(|step| !step.is_finished());
                let has_left = self.is_up(vm) && vm.run.host() != Some(from);
                vm.target == second.target
                    && (second.balances || self.is_being_drained(from))
                    && !has_left
                    && !(failure.is_some() && gives_way)
            }
            Surge::Ending => false,
        };
        match (surge, failure) {
            _ if !is_needed => Verdict::Obsolete,
            (Surge::Update, _) if !vm.wanted() => Verdict::Requeued,
            (Surge::Update, _) if !second.wanted() => Verdict::Failed(REMOVED.to_owned()),
            (Surge::Update, Some(reason)) => Verdict::Failed(reason.to_owned()),
            _ if !vm.wanted() || !second.wanted() => Verdict::Obsolete,
            _ if self.runs_healthy(second) => Verdict::TakesOver,
            _ => Verdict::Boots,
        }
    }

    /// The VM's step then fails as it does after an automatic rollback.
    fn record_failed_surge(
        &mut self,
        id: &VmId,
        from: GenerationNumber,
        reason: String,
        context: ApplyContext,
    ) {
        let Some(vm) = self.vms.get_mut(id) else { return };
        vm.rollback = Some(Rollback { from, reason: reason.clone() });
        let to = vm.target;
        self.note(context, EventKind::Rollback { vm: id.clone(), from, to, reason });
    }

    /// Exchanges the placements of the VM and its second instance. Each stays with its unit, its epoch and its address.
    fn take_over(&mut self, id: &VmId, name: &VmId, context: ApplyContext) {
        let has_clients = self.vms.get(id).is_some_and(|vm| self.has_clients(id, vm));
        let (Some(mut vm), Some(mut old)) = (self.vms.get(id).cloned(), self.vms.get(name).cloned()) else {
            return;
        };
        let goal = old.target;
        let answered = old.target_generation().map(|generation| generation.answered.clone());
        exchange_placements(&mut vm, &mut old);
        (old.generations, old.target) = (vm.generations.clone(), old.run.generation().unwrap_or(vm.target));
        if std::mem::replace(&mut vm.target, goal) != goal {
            vm.rollback = None;
        }
        if let Some(generation) = vm.generations.get_mut(&goal) {
            generation.health_history = HealthHistory::EverHealthy;
            generation.answered.extend(answered.into_iter().flatten());
        }
        vm.reset_failures();
        if let Run::Placed { node, epoch, .. } = vm.run {
            vm.standbys.leave(node);
            self.note(context, EventKind::Placed { vm: id.clone(), node, epoch });
        }
        self.vms.insert(id.clone(), vm);
        self.vms.insert(name.clone(), old);
        self.exchange_names(id, name);
        let was_withdrawn = self.rollouts.withdrawn.remove(id).is_some();
        self.note_rollout(id, RolloutChange::TookOver, context);
        if has_clients || was_withdrawn {
            self.withdraw(name, context);
        }
    }

    fn exchange_names(&mut self, id: &VmId, second: &VmId) {
        if !self.rollouts.swapped.remove(id) {
            self.rollouts.swapped.insert(id.clone());
        }
        let addresses = &mut self.network.addresses;
        let moved = [(second, addresses.remove(id)), (id, addresses.remove(second))];
        addresses.extend(moved.into_iter().filter_map(|(id, address)| Some((id.clone(), address?))));
    }

    /// Lets hosts know a VM by its own name again, once it has no instance and will not surge.
    pub(crate) fn restore_name(&mut self, id: &VmId) {
        if !self.rollouts.swapped.contains(id) || self.rollouts.surges.contains_key(id) {
            return;
        }
        let keeps_name = self.vms.get(id).is_some_and(|vm| {
            let surges =
                vm.deletion == Deletion::Keep && self.has_surge_strategy(id) && !self.needs_own_name(id, vm);
            surges || vm.run.host().is_some()
        });
        if keeps_name {
            return;
        }
        let Some(second) = second_name(id) else { return };
        self.exchange_names(id, &second);
        if let Some(vm) = self.vms.get_mut(id) {
            vm.last_epoch = vm.last_epoch.max(self.retired_epoch);
        }
    }

    /// Releases the names and addresses of a VM whose record has just been removed. A VM keeps the address of its second
    /// instance, so that the next one needs no reload of the ingress.
    pub(crate) fn forget_instance(&mut self, id: &VmId, context: ApplyContext) {
        let owner = self.owner_of(id).clone();
        if owner != *id {
            self.rollouts.surges.remove(&owner);
        }
        self.restore_name(&owner);
        if !self.vms.contains_key(&owner) {
            self.network.addresses.remove(&owner);
            if let Some(second) = second_name(&owner).filter(|second| !self.vms.contains_key(second)) {
                self.network.addresses.remove(&second);
            }
        } else if owner != *id {
            self.note_rollout(&owner, RolloutChange::SurgeEnded, context);
        }
    }
}

const REMOVED: &str = "its second instance was stopped or deleted";

fn exchange_placements(first: &mut Vm, second: &mut Vm) {
    swap(&mut first.run, &mut second.run);
    swap(&mut first.last_diagnosis, &mut second.last_diagnosis);
    swap(&mut first.booted, &mut second.booted);
    swap(&mut first.switch, &mut second.switch);
    swap(&mut first.last_epoch, &mut second.last_epoch);
    swap(&mut first.last_host, &mut second.last_host);
    swap(&mut first.came_from, &mut second.came_from);
    swap(&mut first.last_report_sequence, &mut second.last_report_sequence);
    swap(&mut first.in_partition, &mut second.in_partition);
    swap(&mut first.started, &mut second.started);
    swap(&mut first.kill_epoch, &mut second.kill_epoch);
    swap(&mut first.preparing, &mut second.preparing);
    swap(&mut first.restart, &mut second.restart);
    swap(&mut first.moves_from, &mut second.moves_from);
    swap(&mut first.preempted_by, &mut second.preempted_by);
}
