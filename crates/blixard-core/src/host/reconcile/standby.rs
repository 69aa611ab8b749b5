//! Prefetches the closures of VMs that run elsewhere and may fail over to this host. The host's own VMs take priority.

use std::collections::BTreeMap;

use blixard_model::{Epoch, GenerationNumber, VmId};

use super::prefetch::retry;
use super::{Action, HostPlan, PrefetchOutcome, Step, VmMemory, Work, report, report_then};
use crate::fencing::assignment::{AssignmentSet, StandbyCopy, WantedClosure};
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

/// Maximum number of closures that a host prefetches at once for failover. With only one, a slow peer would block all
/// others.
const MAX_CONCURRENT: usize = 2;

/// Plans the actions for standby copies: closures that this host keeps for VMs that may fail over to it.
pub(super) fn plan(
    granted: &AssignmentSet,
    units: &BTreeMap<VmId, ObservedUnit>,
    memories: &BTreeMap<VmId, impl AsRef<VmMemory>>,
    now: BootMillis,
    plan: &mut HostPlan,
) {
    let is_own = |vm: &VmId| granted.assignments.contains_key(vm);
    let mut free = cancel_obsolete_prefetches(granted, memories, plan);
    let nothing = VmMemory::default();
    for (vm, copy) in &granted.copies {
        let Some(wanted) = &copy.lacks else { continue };
        let memory = memories.get(vm).map_or(&nothing, AsRef::as_ref);
        if is_own(vm) || units.contains_key(vm) || plan.actions.contains_key(vm) || memory.is_busy() {
            continue;
        }
        let step = step(copy, wanted, memory, now);
        if matches!(&step, Step::Do(action) if fetches(action)) {
            // No timer is needed, because the host plans again when another operation finishes.
            let Some(remaining) = free.checked_sub(1) else { continue };
            free = remaining;
        }
        plan.add(vm, step);
    }
}

/// Cancels prefetches that are no longer wanted or that would delay one of the host's own VMs, because closures are
/// fetched one at a time. Paths that were already fetched are kept for the next attempt. Returns how many more
/// prefetches may start.
fn cancel_obsolete_prefetches(
    granted: &AssignmentSet,
    memories: &BTreeMap<VmId, impl AsRef<VmMemory>>,
    plan: &mut HostPlan,
) -> usize {
    let is_own = |vm: &VmId| granted.assignments.contains_key(vm);
    let must_yield =
        plan.actions.iter().any(|(vm, action)| is_waited_for(action, memories.get(vm).map(AsRef::as_ref)))
            || memories.values().any(|memory| matches!(memory.as_ref().work, Work::Fetching { .. }));
    let mut is_fetching = must_yield || plan.actions.values().any(fetches);
    let mut copying = 0;
    for (vm, memory) in memories {
        let under_way = memory.as_ref().prefetch.as_ref().filter(|prefetch| prefetch.is_under_way());
        let Some(prefetch) = under_way else { continue };
        if is_own(vm) {
            is_fetching = true;
            continue;
        }
        copying += 1;
        let wanted = granted.copies.get(vm).is_some_and(|copy| {
            copy.lacks.as_ref().is_some_and(|lacks| prefetch.is_for(copy.epoch, lacks.generation))
        });
        if wanted && !must_yield {
            plan.obsolete.remove(vm);
        } else {
            plan.obsolete.insert(vm.clone());
        }
    }
    if is_fetching { 0 } else { MAX_CONCURRENT.saturating_sub(copying) }
}

/// Whether an action fetches a closure that one of the host's VMs waits for. A retry of a failed prefetch does not
/// count: it may never succeed, and each retry would cancel the prefetches for failover, so that a large store path
/// would never finish downloading.
fn is_waited_for(action: &Action, memory: Option<&VmMemory>) -> bool {
    match action {
        Action::Fetch { .. } => true,
        Action::Prefetch { epoch, wanted, fetch: true } => {
            let earlier = memory.and_then(|memory| outcome_of(memory, *epoch, wanted.generation));
            !matches!(earlier, Some(PrefetchOutcome::Failed { .. }))
        }
        _ => false,
    }
}

fn fetches(action: &Action) -> bool {
    matches!(action, Action::Fetch { .. } | Action::Prefetch { .. })
}

/// The outcome of the VM's last prefetch, if that was of this generation and has ended.
fn outcome_of(memory: &VmMemory, epoch: Epoch, generation: GenerationNumber) -> Option<&PrefetchOutcome> {
    memory.prefetch.as_ref().filter(|prefetch| prefetch.is_for(epoch, generation))?.outcome.as_ref()
}

fn step(copy: &StandbyCopy, wanted: &WantedClosure, memory: &VmMemory, now: BootMillis) -> Step {
    let epoch = copy.epoch;
    let fetch = || Step::Do(Action::Prefetch { epoch, wanted: Box::new(wanted.clone()), fetch: true });
    let prefetched = |last_error| VmReport::Prefetched { generation: wanted.generation, last_error };
    match outcome_of(memory, epoch, wanted.generation) {
        None | Some(PrefetchOutcome::Lacking) => fetch(),
        Some(PrefetchOutcome::Ready) => report(memory, epoch, prefetched(None), None),
        Some(PrefetchOutcome::Failed { reason, at }) => {
            report_then(memory, epoch, prefetched(Some(reason.clone())), || retry(*at, now, fetch))
        }
    }
}
