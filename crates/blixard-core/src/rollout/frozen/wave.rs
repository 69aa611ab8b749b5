//! Chooses the VMs whose turn it is: by `update.after`, by the canaries, and by the group's budget.

use std::collections::BTreeMap;

use blixard_model::VmId;
use blixard_model::settings::Promote;

use super::judge::STUCK_MS;
use super::{Action, GUARD_LEAD_MS, Planner, WITHDRAW_MS, Wait};
use crate::model::{
    Budget, Cause, Deployment, DeploymentKind, Desired, HealthHistory, HealthStatus, Phase, Run, StepPhase,
};
use crate::rollout::rules::order::{self, Member};

/// The steps of one group or VM in one deployment.
struct Workload<'a, 'm> {
    number: u64,
    deployment: &'a Deployment,
    name: &'a VmId,
    members: &'m [Member<'a>],
}

/// Whether a VM or group lets those that come after it start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Readiness {
    Ready,
    NotYet,
    Never,
}

/// How far the replicas of a group have got, without those that are stopped or unreachable.
#[derive(Default)]
struct WaveProgress {
    active: usize,
    done: usize,
}

impl<'a> Planner<'a> {
    pub(super) fn next_waves(&mut self, number: u64, deployment: &'a Deployment) {
        if deployment.steps.values().all(|step| step.phase != StepPhase::Waiting) {
            return;
        }
        let workloads = order::workloads(self.state, deployment);
        let goes_back = |members: &[Member<'_>]| {
            deployment.kind.is_rollback() || members.iter().any(|member| member.step.reverts)
        };
        // On the way back the order is reversed: an application returns before its database.
        let mut blocked_by = BTreeMap::new();
        for (&name, members) in workloads.iter().filter(|(_, members)| goes_back(members)) {
            if members
                .iter()
                .any(|member| !member.step.is_finished() && !self.is_unreachable(member.vm, member.step))
            {
                blocked_by.extend(
                    order::earlier(self.state, name, &workloads).into_iter().map(|first| (first, name)),
                );
            }
        }
        let mut known = BTreeMap::new();
        for (&name, members) in &workloads {
            let workload = Workload { number, deployment, name, members };
            let Some(first) = workload.waiting().next() else { continue };
            let has_begun = members.iter().any(|member| member.step.phase != StepPhase::Waiting);
            let blocker = match goes_back(members) {
                true => blocked_by.get(name).map(|&other| (other, Readiness::NotYet)),
                false if has_begun => None,
                false => self.first_blocker(&workload, &workloads, &mut known),
            };
            let awaits_guard = self.needs_guard(first) && !self.has_waited_for_guards(number, deployment);
            match blocker {
                _ if deployment.paused && !first.step.reverts => self.hold(&workload, &Wait::Paused(number)),
                Some((other, Readiness::Never)) => {
                    let cause = Cause::Dependency(other.clone());
                    self.plan.actions.push(Action::Fail(number, first.id.clone(), cause));
                }
                Some((other, _)) => self.hold(&workload, &Wait::Order(other.clone())),
                None if awaits_guard => self.hold(&workload, &Wait::Guard),
                None if first.vm.rollout.group.is_none() => {
                    self.start(number, first, None);
                }
                None => self.roll(&workload),
            }
        }
    }

    /// No log before version 12 has a generation with settings. A revert finds its guards still in force.
    fn needs_guard(&self, &Member { id, vm, step }: &Member<'_>) -> bool {
        let state = self.state;
        !step.reverts
            && !step.is_settings_only
            && vm
                .generations
                .get(&step.after)
                .is_some_and(|next| state.gains_guard(id, vm, state.settings_of(next)))
    }

    fn has_waited_for_guards(&mut self, number: u64, deployment: &Deployment) -> bool {
        match deployment.guard_wait {
            Some(wait) if wait.term == self.state.applied.term => self.has_passed(wait.since, GUARD_LEAD_MS),
            _ => {
                self.plan.actions.push(Action::BeginGuardWait(number));
                false
            }
        }
    }

    /// Starts a step, unless it has to `wait`, or needs a second instance that cannot start yet.
    fn start(&mut self, number: u64, &Member { id, step, .. }: &Member<'_>, wait: Option<Wait>) {
        let state = self.state;
        let wait = wait.or_else(|| {
            let goal = state.surge_goal(id, step)?;
            if state.rollouts.surges.contains_key(id) {
                return Some(Wait::Instance);
            }
            (state.has_passing_instances() && state.check_room(id, goal).is_err()).then_some(Wait::Room)
        });
        match wait {
            Some(wait) => drop(self.plan.waiting.insert(id.clone(), wait)),
            None => self.plan.actions.push(Action::Start(number, id.clone())),
        }
    }

    /// Whether a step keeps its VM serving: it needs no restart, or a second instance boots first.
    fn keeps_serving(&self, &Member { id, vm, step }: &Member<'_>) -> bool {
        self.state.surge_goal(id, step).is_some()
            || step.goal().is_some_and(|goal| self.state.updates_in_place(id, vm, goal))
    }

    fn hold(&mut self, workload: &Workload<'a, '_>, wait: &Wait) {
        self.plan.waiting.extend(workload.waiting().map(|member| (member.id.clone(), wait.clone())));
    }

    /// `known` caches the readiness of the workloads in this plan.
    fn first_blocker(
        &mut self,
        workload: &Workload<'a, '_>,
        workloads: &order::Workloads<'a>,
        known: &mut BTreeMap<&'a VmId, Readiness>,
    ) -> Option<(&'a VmId, Readiness)> {
        // A change of secrets alone needs no migration, and no prerequisite outside its deployment.
        let is_free = matches!(workload.deployment.kind, DeploymentKind::Secret { .. })
            && workload.members.iter().all(has_same_definition);
        let earlier = order::earlier(self.state, workload.name, workloads).into_iter();
        let blockers = earlier.filter(|other| !is_free || workloads.contains_key(other)).map(|other| {
            (
                other,
                *known
                    .entry(other)
                    .or_insert_with(|| self.readiness(other, workload.deployment, workloads.get(other))),
            )
        });
        let blockers = blockers.filter(|(_, readiness)| *readiness != Readiness::Ready);
        blockers.min_by_key(|(_, readiness)| *readiness != Readiness::Never)
    }

    /// `steps` are the workload's steps in the same deployment, if it has any.
    fn readiness(
        &mut self,
        name: &VmId,
        deployment: &Deployment,
        steps: Option<&Vec<Member<'a>>>,
    ) -> Readiness {
        let state = self.state;
        let has_failed = |member: &Member<'_>| {
            let is_rolled_back = member.step.phase == StepPhase::Superseded
                && state.latest_step(member.id).is_some_and(|(_, later, _)| later.kind.is_rollback());
            member.step.reverts
                || is_rolled_back
                || matches!(member.step.phase, StepPhase::Failed | StepPhase::Skipped)
        };
        if steps.is_some_and(|steps| steps.iter().any(has_failed)) {
            return Readiness::Never;
        }
        let mut readiness = Readiness::Never;
        for (id, vm) in state.members_of(name) {
            let step = state.open_step(id).filter(|step| !step.is_finished());
            if step.is_some_and(|step| !self.is_unreachable(vm, step)) {
                return Readiness::NotYet;
            }
            let (is_ready, may_become_ready) = if state.is_task(vm) {
                (vm.is_done(), state.run_result(vm).is_none())
            } else {
                (state.runs_healthy(vm), vm.wanted() && self.failure_of(id, vm).is_none())
            };
            // A VM without a step has no deadline of its own for finding a host.
            let lacks_host = vm.run.host().is_none() && !state.is_offline(vm) && vm.failures == 0;
            let may_become_ready =
                may_become_ready && !(lacks_host && self.has_passed(deployment.started, 2 * STUCK_MS));
            if is_ready && step.is_none() {
                readiness = Readiness::Ready;
            } else if (may_become_ready || step.is_some()) && readiness == Readiness::Never {
                readiness = Readiness::NotYet;
            }
        }
        readiness
    }

    /// Withdraws and replaces the next replicas of a group. A replica is withdrawn during the last moments of its
    /// predecessor's `minHealthyMs`, so that the withdrawal adds no time.
    fn roll(&mut self, workload: &Workload<'a, '_>) {
        let state = self.state;
        let now = self.turns(workload, 0);
        let soon = self.turns(workload, WITHDRAW_MS);
        let blocked = workload.waiting().find(|member| now.get(member.id) == Some(&Wait::Budget));
        if let Some((member, failed)) =
            blocked.and_then(|member| Some((member, self.failed_replica(workload.name)?)))
        {
            self.plan.actions.push(Action::Fail(
                workload.number,
                member.id.clone(),
                Cause::Replica(failed.clone()),
            ));
            return;
        }
        for member in workload.waiting() {
            let turn = |turns: &BTreeMap<&VmId, Wait>| turns.get(member.id).cloned();
            let must_withdraw = member.step.goal() != Some(member.vm.target)
                && state.has_clients(member.id, member.vm)
                && !self.keeps_serving(member)
// No log before version 11 has a switch.
&& !member.step.goal().is_some_and(|goal| state.serves_during_switch(member.id, member.vm, goal));
            let wait = match state.rollouts.withdrawn.get(member.id) {
                _ if turn(&soon).is_some() && turn(&now).is_some() => turn(&now),
                Some(&since) => {
                    self.withdrawn.insert(member.id);
                    if self.has_passed(since, WITHDRAW_MS) { turn(&now) } else { Some(Wait::Withdrawal) }
                }
                None if must_withdraw => {
                    self.plan.actions.push(Action::Withdraw(member.id.clone()));
                    Some(Wait::Withdrawal)
                }
                None => turn(&now),
            };
            self.start(workload.number, member, wait);
        }
    }

    /// A replica that has failed and that no deployment replaces. It would use the budget indefinitely.
    fn failed_replica(&self, group: &VmId) -> Option<&'a VmId> {
        let state = self.state;
        let mut replicas = state.replicas_of(group).into_iter();
        let failed = replicas.find(|&(id, vm)| {
            let is_replaced = state.open_step(id).is_some_and(|step| !step.is_finished());
            vm.wanted() && !state.is_offline(vm) && !is_replaced && self.failure_of(id, vm).is_some()
        });
        failed.map(|(id, _)| id)
    }

    /// The replicas that must still wait in `ahead_ms`, if nothing but the time changes.
    fn turns(&mut self, workload: &Workload<'a, '_>, ahead_ms: u64) -> BTreeMap<&'a VmId, Wait> {
        let state = self.state;
        let (WaveProgress { mut active, done }, mut budget) = self.progress(workload, ahead_ms);
        let is_absent =
            |member: &Member<'_>| state.is_offline(member.vm) || member.vm.desired == Desired::Stopped;
        let candidates = workload.waiting().filter(|member| !is_absent(member)).count();
        let canaries = order::canaries(state, workload.deployment, workload.name, workload.members);
        let canaries = canaries.min(active + done + candidates);
        let is_manual = state
            .rollouts
            .settings
            .get(workload.name)
            .is_some_and(|settings| settings.promote == Promote::Manual);
        let is_approved = !is_manual || canaries == 0 || workload.deployment.promoted.contains(workload.name);
        let gate = match (done >= canaries, is_approved) {
            (true, true) => None,
            (true, false) => Some(Wait::Promotion(workload.number)),
            (false, _) => Some(Wait::Canary),
        };
        let mut queue: Vec<_> = workload.waiting().collect();
        queue.sort_by_key(|member| {
            // The start of such a VM may stop a replica that still serves under its old name.
            let displaces = member.step.renamed.is_some() && member.vm.rollout.held;
            (displaces, state.runs_healthy(member.vm), !state.rollouts.withdrawn.contains_key(member.id))
        });
        let mut waits = BTreeMap::new();
        for member in queue {
            let is_harmless = !state.runs_healthy(member.vm) || member.step.goal() == Some(member.vm.target);
            let wait = match &gate {
                Some(wait) if is_absent(member) || active + done >= canaries => Some(wait.clone()),
                _ if is_absent(member) => None,
                _ if is_recovering(member) => Some(Wait::Budget),
                // No log before version 12 has a renamed step. Its start may stop the old VM.
                _ if member.step.renamed.is_some() && !member.step.reverts && active >= budget.limit => {
                    Some(Wait::Turn)
                }
                _ if is_harmless => None,
                _ if active >= budget.limit => Some(Wait::Turn),
                _ if self.keeps_serving(member) => None,
                _ => (!budget.take()).then_some(Wait::Budget),
            };
            match wait {
                Some(wait) => drop(waits.insert(member.id, wait)),
                None => active += usize::from(!is_absent(member)),
            }
        }
        waits
    }

    /// Also returns the group's budget, as it would be if this deployment had withdrawn no replica.
    fn progress(&mut self, workload: &Workload<'a, '_>, ahead_ms: u64) -> (WaveProgress, Budget) {
        let state = self.state;
        let mut progress = WaveProgress::default();
        let mut budget = state.budget(workload.name);
        for &Member { id, vm, step } in workload.members.iter().filter(|member| member.vm.wanted()) {
            match step.phase {
                _ if state.is_offline(vm) => {}
                _ if self.is_unreachable(vm, step) => {
                    budget.unavailable = budget.unavailable.saturating_sub(1);
                    budget.offline += 1;
                }
                StepPhase::Waiting if state.runs_healthy(vm) && !state.serves(id, vm) => {
                    budget.unavailable = budget.unavailable.saturating_sub(1);
                    budget.serving += 1;
                }
                StepPhase::Healthy { since, .. }
                    if self.has_passed(since, self.min_healthy(id, step).saturating_sub(ahead_ms)) =>
                {
                    progress.done += 1;
                }
                StepPhase::Started { .. } | StepPhase::Healthy { .. } => progress.active += 1,
                StepPhase::Done => progress.done += 1,
                StepPhase::Waiting | StepPhase::Failed | StepPhase::Skipped | StepPhase::Superseded => {}
            }
        }
        (progress, budget)
    }
}

fn has_same_definition(Member { vm, step, .. }: &Member<'_>) -> bool {
    let definition = |number| vm.generations.get(&number).map(|one| (&one.closure, one.spec));
    step.before.and_then(definition) == definition(step.after)
}

/// Whether a replica will probably be healthy again in a moment, as after a restart of its host's daemon.
fn is_recovering(Member { vm, step, .. }: &Member<'_>) -> bool {
    let pending = Phase::Running { generation: vm.target, health: HealthStatus::Pending };
    let was_healthy = vm
        .target_generation()
        .is_some_and(|generation| generation.health_history == HealthHistory::EverHealthy);
    was_healthy
        && step.goal() != Some(vm.target)
        && step.cause.is_none()
        && matches!(&vm.run, Run::Placed { phase, .. } if *phase == pending)
}

impl<'a, 'm> Workload<'a, 'm> {
    fn waiting(&self) -> impl Iterator<Item = &'m Member<'a>> + use<'a, 'm> {
        self.members.iter().filter(|member| member.step.phase == StepPhase::Waiting)
    }
}
