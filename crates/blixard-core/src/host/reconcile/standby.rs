//! Prefetches the closures of VMs that run elsewhere and may fail over to this host. The host's own VMs take priority.

use std::collections::BTreeMap;

use blixard_types::VmId;

use super::prepare::RETRY_AFTER_MS;
use super::{Action, HostPlan, Prepared, Step, VmMemory, Work, report};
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
    memory: &BTreeMap<VmId, VmMemory>,
    now: BootMillis,
    plan: &mut HostPlan,
) {
    let is_own = |vm: &VmId| granted.assignments.contains_key(vm);
    let mut free = cancel_obsolete_prefetches(granted, memory, plan);
    let nothing = VmMemory::default();
    for (vm, copy) in &granted.copies {
        let Some(wanted) = &copy.lacks else { continue };
        let memory = memory.get(vm).unwrap_or(&nothing);
        if is_own(vm) || units.contains_key(vm) || plan.actions.contains_key(vm) || memory.is_busy() {
            continue;
        }
        match step(copy, wanted, memory, now) {
            Step::Do(action) if !fetches(&action) => drop(plan.actions.insert(vm.clone(), action)),
            Step::Do(action) if free > 0 => {
                free -= 1;
                plan.actions.insert(vm.clone(), action);
            }
            // No timer is needed, because the host plans again when another operation finishes.
            Step::Do(_) | Step::Wait(None) => {}
            Step::Wait(Some(until)) => plan.again_at = Some(plan.again_at.map_or(until, |at| at.min(until))),
        }
    }
}

/// Cancels prefetches that are no longer wanted or that would delay one of the host's own VMs, because closures are
/// fetched one at a time. Paths that were already fetched are kept for the next attempt. Returns how many more
/// prefetches may start.
fn cancel_obsolete_prefetches(
    granted: &AssignmentSet,
    memory: &BTreeMap<VmId, VmMemory>,
    plan: &mut HostPlan,
) -> usize {
    let is_own = |vm: &VmId| granted.assignments.contains_key(vm);
    let is_fetched = |memory: &VmMemory| matches!(memory.work, Work::Fetching { .. });
    let needs = |(vm, action): (&VmId, &Action)| is_waited_for(action, memory.get(vm));
    let must_yield = plan.actions.iter().any(needs) || memory.values().any(is_fetched);
    let (mut own, mut copying) = (must_yield || plan.actions.values().any(fetches), 0);
    for (vm, memory) in memory {
        let under_way = memory.preparation.as_ref().filter(|one| one.is_under_way());
        let Some(preparation) = under_way else { continue };
        if is_own(vm) {
            own = true;
            continue;
        }
        copying += 1;
        let wanted = granted.copies.get(vm).is_some_and(|copy| {
            let lacks = copy.lacks.as_ref().map(|lacks| lacks.generation);
            (copy.epoch, lacks) == (preparation.epoch, Some(preparation.generation))
        });
        if wanted && !must_yield {
            plan.obsolete.remove(vm);
        } else {
            plan.obsolete.insert(vm.clone());
        }
    }
    if own { 0 } else { MAX_CONCURRENT.saturating_sub(copying) }
}

/// Whether an action fetches a closure that one of the host's VMs waits for. A retry of a failed prefetch does not
/// count: it may never succeed, and each retry would cancel the prefetches for failover, so that a large store path
/// would never finish downloading.
fn is_waited_for(action: &Action, memory: Option<&VmMemory>) -> bool {
    match action {
        Action::Fetch { .. } => true,
        Action::Prepare { epoch, wanted, fetch: true } => {
            let before = memory.and_then(|memory| memory.preparation.as_ref());
            let before = before.filter(|one| (one.epoch, one.generation) == (*epoch, wanted.generation));
            !matches!(before.and_then(|one| one.outcome.as_ref()), Some(Prepared::Failed { .. }))
        }
        _ => false,
    }
}

fn fetches(action: &Action) -> bool {
    matches!(action, Action::Fetch { .. } | Action::Prepare { .. })
}

fn step(copy: &StandbyCopy, wanted: &WantedClosure, memory: &VmMemory, now: BootMillis) -> Step {
    let (epoch, generation) = (copy.epoch, wanted.generation);
    let fetch = || Step::Do(Action::Prepare { epoch, wanted: Box::new(wanted.clone()), fetch: true });
    let send_report =
        |last_error| report(memory, epoch, VmReport::Prefetched { generation, last_error }, None);
    let ours = memory.preparation.as_ref().filter(|one| (one.epoch, one.generation) == (epoch, generation));
    match ours.and_then(|one| one.outcome.as_ref()) {
        None | Some(Prepared::Lacking) => fetch(),
        Some(Prepared::Ready) => send_report(None),
        Some(Prepared::Failed { reason, at }) => match send_report(Some(reason.clone())) {
            Step::Wait(_) if now.since(*at) >= RETRY_AFTER_MS => fetch(),
            Step::Wait(_) => Step::Wait(Some(BootMillis(at.0.saturating_add(RETRY_AFTER_MS)))),
            first @ Step::Do(_) => first,
        },
    }
}
