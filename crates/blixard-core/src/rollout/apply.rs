//! Executes the plan of [`super::frozen`], and an operator's requests for a deployment in progress.

mod groups;
mod handover;
mod outgoing;
mod prune;
mod record;
mod rename;
mod retention;
mod retire;
mod revert;
mod scale;
pub(crate) mod secret;
mod surge;
mod target;
mod undo;

use blixard_model::{NodeId, VmId};

use super::frozen::{self, Action, Wait};
use crate::apply::ApplyContext;
use crate::model::command::{Control, Outcome, RolloutCommand};
use crate::model::rejection::{Rejection, RolloutRejection};
use crate::model::{
    Budgets, Cause, ClusterState, Eligibility, EventKind, Feature, GuardWait, RolloutChange, Step, StepPhase,
};

/// Maximum number of plans that one command executes. The leader proposes another command for the rest.
const ROUNDS_MAX: usize = 8;
/// Maximum number of VMs with a changed spec that one command starts. The checks for each of them visit all VMs.
const CHECKED_STARTS_MAX: usize = 64;

impl ClusterState {
    pub(crate) fn change_rollout(
        &mut self,
        command: &RolloutCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if !self.has(Feature::Rollouts) {
            return Err(RolloutRejection::Unsupported.into());
        }
        match command {
            RolloutCommand::Advance => Ok(self.advance(context)),
            RolloutCommand::MakeRoom { vms, successor } => Ok(self.make_room(vms, successor, context)),
            RolloutCommand::Control { deployment, control } => self.control(*deployment, *control, context),
            RolloutCommand::Rollback { to } => self.undo_deployments(None, *to, None, context),
            RolloutCommand::Undo { of, to, shown } => self.undo_deployments(Some(*of), *to, *shown, context),
            RolloutCommand::RollbackVm { vm, generation } => self.undo_generation(vm, *generation, context),
            RolloutCommand::Scale { group, replicas } if self.has(Feature::Scaling) => {
                self.scale(group, *replicas, context)
            }
            RolloutCommand::Scale { .. } => Err(RolloutRejection::Unsupported.into()),
        }
    }

    /// Takes the steps that are due. They are the cluster's own decisions, so their events name no user.
    fn advance(&mut self, context: ApplyContext) -> Outcome {
        let context = ApplyContext { by: None, ..context };
        let mut outcome = Outcome::Unchanged;
        let mut checked = 0;
        for _ in 0..ROUNDS_MAX {
            let actions = frozen::plan(self, context.at).actions;
            if actions.is_empty() {
                break;
            }
            outcome = context.changed();
            for action in actions {
                if let Action::Start(_, id) = &action {
                    let goal = self.open_step(id).and_then(Step::goal);
                    checked += usize::from(goal.is_some_and(|goal| self.changes_spec(id, goal)));
                    if checked > CHECKED_STARTS_MAX {
                        return outcome;
                    }
                }
                // A failure changes other steps, so the remaining actions are outdated.
                if let Err((number, id, cause)) = self.execute(action, context) {
                    self.fail_step(number, &id, cause);
                    if self.affects_others(number, &id) {
                        break;
                    }
                }
            }
        }
        outcome
    }

    fn execute(&mut self, action: Action, context: ApplyContext) -> Result<(), (u64, VmId, Cause)> {
        match action {
            Action::Withdraw(id) => self.withdraw(&id, context),
            Action::EndWithdrawal(id) => {
                self.rollouts.withdrawn.remove(&id);
                self.note_rollout(&id, RolloutChange::WithdrawalEnded, context);
            }
            Action::Start(number, id) => {
                let goal = self.step_mut(number, &id).and_then(|step| step.goal());
                let started = match self.open_step(&id).and_then(|step| self.surge_goal(&id, step)) {
                    // Another VM of this plan has just taken the room. The next plan lets this one wait.
                    Some(goal) if self.has_passing_instances() && self.check_room(&id, goal).is_err() => {
                        return Ok(());
                    }
                    Some(goal) => self.surge_to(&id, goal, context),
                    None => self.start_goal(&id, goal, context),
                };
                if let Err(rejection) = started {
                    return Err((number, id, Cause::Refused(Box::new(rejection))));
                }
                self.set_phase(number, &id, StepPhase::Started { at: context.at, stuck: false });
            }
            Action::BeginGuardWait(number) => {
                if let Some(deployment) = self.rollouts.deployments.get_mut(&number) {
                    deployment.guard_wait = Some(GuardWait { term: context.term, since: context.at });
                }
            }
            Action::SetPhase(number, id, phase) => self.set_phase(number, &id, phase),
            Action::Fail(number, id, cause) => return Err((number, id, cause)),
            Action::End(number) => self.end_deployment(number, context),
        }
        Ok(())
    }

    /// Removes a replica from DNS and its published ports, and keeps it running for now.
    pub(crate) fn withdraw(&mut self, id: &VmId, context: ApplyContext) {
        if !self.rollouts.withdrawn.contains_key(id) {
            self.rollouts.withdrawn.insert(id.clone(), context.at);
            self.note_rollout(id, RolloutChange::Withdrawn, context);
        }
    }

    fn withdraw_from_clients(&mut self, id: &VmId, context: ApplyContext) {
        if self.vms.get(id).is_some_and(|vm| self.has_clients(id, vm)) {
            self.withdraw(id, context);
        }
    }

    /// Whether the deadline of a host's drain has passed.
    pub(crate) fn is_drain_overdue(&self, node: NodeId, context: ApplyContext) -> bool {
        self.nodes.get(&node).is_some_and(|host| {
            matches!(host.eligibility, Eligibility::Draining { deadline: Some(deadline), .. } if context.at >= deadline)
        })
    }

    /// Checks the move of a replica against its group's budget, and withdraws it. A drain's deadline overrides the
    /// budget.
    pub(crate) fn admit_move(
        &mut self,
        id: &VmId,
        from: NodeId,
        context: ApplyContext,
    ) -> Result<(), Rejection> {
        if self.vms.get(id).is_none_or(|vm| vm.rollout.group.is_none()) {
            return Ok(());
        }
        if !self.is_drain_overdue(from, context) && !Budgets::default().take(self, id) {
            return Err(RolloutRejection::Budget { vm: id.clone() }.into());
        }
        self.withdraw_from_clients(id, context);
        Ok(())
    }

    /// Restarts `minHealthyMs` for the VMs of a host whose daemon has restarted. The new daemon reports them as not yet
    /// healthy, which is not their fault.
    pub(crate) fn restart_health_periods(&mut self, node: NodeId, context: ApplyContext) {
        let open = self.rollouts.deployments.values_mut().filter(|record| record.is_open());
        for (id, step) in open.flat_map(|record| &mut record.steps) {
            let is_there = self.vms.get(id).is_some_and(|vm| vm.run.host() == Some(node));
            if is_there && matches!(step.phase, StepPhase::Healthy { .. }) {
                step.phase = StepPhase::Started { at: context.at, stuck: false };
            }
        }
    }

    /// Restarts the wait for the new guards of a host's VMs, because its proxy got none while its daemon was down.
    pub(crate) fn restart_guard_waits(&mut self, node: NodeId) {
        let is_on_host = |id: &VmId| self.vms.get(id).is_some_and(|vm| vm.run.host() == Some(node));
        for record in self.rollouts.deployments.values_mut().filter(|record| record.guard_wait.is_some()) {
            if record.steps.iter().any(|(id, step)| step.phase == StepPhase::Waiting && is_on_host(id)) {
                record.guard_wait = None;
            }
        }
    }

    /// A new placement gives a started step the full time again for its host to react.
    pub(crate) fn restart_step_timer(&mut self, id: &VmId, context: ApplyContext) {
        let number = self.latest_step(id).map(|(number, ..)| number);
        if let Some(Step { phase: StepPhase::Started { at, .. }, .. }) =
            number.and_then(|number| self.step_mut(number, id))
        {
            *at = context.at;
        }
    }

    fn control(
        &mut self,
        number: u64,
        control: Control,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let deployment =
            self.rollouts.deployments.get(&number).ok_or(RolloutRejection::Unknown { number })?;
        self.check_deployer(deployment.vms(), context.by)?;
        if !deployment.is_open() {
            return Err(RolloutRejection::Ended { number }.into());
        }
        let waiting = frozen::waiting(self, context.at).into_iter();
        let ready = waiting.filter(|(_, wait)| *wait == Wait::Promotion(number));
        let ready: Vec<VmId> = ready.map(|(id, _)| self.workload_of(&id).clone()).collect();
        let Some(deployment) = self.rollouts.deployments.get_mut(&number) else {
            return Ok(Outcome::Unchanged);
        };
        match control {
            Control::Promote if deployment.paused => return Err(RolloutRejection::Paused { number }.into()),
            Control::Promote if ready.is_empty() => return Err(RolloutRejection::NoCanary { number }.into()),
            Control::Promote => deployment.promoted.extend(ready),
            Control::Pause | Control::Resume => {
                let paused = control == Control::Pause;
                if std::mem::replace(&mut deployment.paused, paused) == paused {
                    return Ok(Outcome::Unchanged);
                }
            }
            Control::Abort => self.abort(number),
        }
        self.advance(context);
        Ok(context.changed())
    }

    fn step_mut(&mut self, number: u64, id: &VmId) -> Option<&mut Step> {
        self.unsettled.insert(id.clone());
        self.rollouts.deployments.get_mut(&number)?.steps.get_mut(id)
    }

    fn set_phase(&mut self, number: u64, id: &VmId, phase: StepPhase) {
        if let Some(step) = self.step_mut(number, id) {
            step.phase = phase;
        }
    }

    fn note_rollout(&mut self, id: &VmId, change: RolloutChange, context: ApplyContext) {
        self.note(context, EventKind::Rollout { vm: id.clone(), change });
    }
}
