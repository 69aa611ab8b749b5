//! Plans the next steps of all deployments in progress, from the cluster state and the time alone.
//!
//! The leader proposes `Advance` when the plan has actions, and `apply` computes the plan again and executes it. So a
//! rollout needs neither the client nor any particular leader. See docs/design/rollouts.md.

mod judge;
mod wave;

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::VmId;

use super::rules::order;
use crate::model::{Cause, ClusterState, Step, StepPhase};
use crate::time::UnixMillis;
pub use blixard_model::rollout_wait::Wait;

/// How long a replica keeps running after it has left DNS and its published ports. This covers the lifetime of a DNS
/// answer, which is 2 s, and the time that hosts need to update their rules.
pub const WITHDRAW_MS: u64 = 2500;
/// How long a new guard precedes the generation that needs it. The proxies reload, and a replaced worker then still
/// answers on its idle connections for 10 s.
const GUARD_LEAD_MS: u64 = WITHDRAW_MS + 10_000;

/// What to do now, and why the other VMs wait.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RolloutPlan {
    pub actions: Vec<Action>,
    pub waiting: BTreeMap<VmId, Wait>,
    /// When to compute the next plan, even if nothing changes until then.
    pub again_at: Option<UnixMillis>,
}

/// One change of the cluster state. The numbers are those of deployments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Removes a replica from DNS and its published ports.
    Withdraw(VmId),
    /// Ends a withdrawal. The replica serves again, or stops if that is wanted.
    EndWithdrawal(VmId),
    /// Makes the goal of a step the VM's target.
    Start(u64, VmId),
    /// Starts the time that the deployment's new guards get to reach the proxies.
    BeginGuardWait(u64),
    SetPhase(u64, VmId, StepPhase),
    Fail(u64, VmId, Cause),
    End(u64),
}

/// Plans the next steps of all deployments in progress.
pub fn plan(state: &ClusterState, now: UnixMillis) -> RolloutPlan {
    let mut planner = Planner { state, now, plan: RolloutPlan::default(), withdrawn: BTreeSet::new() };
    let open = || state.rollouts.deployments.iter().filter(|(_, deployment)| deployment.is_open());
    let needed = if open().next().is_some() { order::prerequisites(state) } else { BTreeSet::new() };
    for (&number, deployment) in open() {
        if deployment.steps.values().all(Step::is_finished) {
            planner.plan.actions.push(Action::End(number));
        }
        for (id, step) in &deployment.steps {
            planner.judge(number, id, step, &needed);
        }
    }
    // Results come first, because a failure changes which VMs may start.
    let results = std::mem::take(&mut planner.plan.actions);
    for (&number, deployment) in open() {
        planner.next_waves(number, deployment);
    }
    planner.end_withdrawals();
    if !results.is_empty() {
        planner.plan.actions = results;
    }
    planner.plan
}

/// Why each VM that waits for its turn does so.
pub fn waiting(state: &ClusterState, now: UnixMillis) -> BTreeMap<VmId, Wait> {
    plan(state, now).waiting
}

struct Planner<'a> {
    state: &'a ClusterState,
    now: UnixMillis,
    plan: RolloutPlan,
    /// The replicas that must stay withdrawn, because they are replaced next.
    withdrawn: BTreeSet<&'a VmId>,
}

impl Planner<'_> {
    /// Whether `duration_ms` has passed since `since`. If not, asks for another plan at that time.
    fn has_passed(&mut self, since: UnixMillis, duration_ms: u64) -> bool {
        let until = UnixMillis(since.0.saturating_add(duration_ms));
        // A time far in the future comes from a clock that has since been corrected. Do not wait for it.
        if self.now >= until || since.is_future(self.now) {
            return true;
        }
        self.plan.again_at = Some(self.plan.again_at.map_or(until, |at| at.min(until)));
        false
    }

    /// Ends the withdrawals that no step needs. A replica that is moved or removed gets the full time first.
    fn end_withdrawals(&mut self) {
        let state = self.state;
        for (id, &since) in &state.rollouts.withdrawn {
            let stops = state.vms.get(id).is_some_and(|vm| !vm.should_keep_placement());
            if !self.withdrawn.contains(id) && (!stops || self.has_passed(since, WITHDRAW_MS)) {
                self.plan.actions.push(Action::EndWithdrawal(id.clone()));
            }
        }
    }
}

#[cfg(test)]
mod tests;
