//! When a generation that does not become healthy is rolled back, and to which one. See docs/design/deployments.md.

use std::collections::BTreeMap;

use blixard_model::definition::VmKind;
use blixard_model::{Definition, GenerationNumber, VmId};

use super::retry::{BACKOFF_FIRST_MS, FAILURES_MAX};
use crate::model::{ClusterState, Feature, Generation, InPartition, Run, Unplaced, Vm};

/// Number of failed starts after which a host failure, such as a missing bridge, causes a rollback.
const HOST_ATTEMPTS_MAX: u32 = 2;

/// Why a service cannot return to an earlier generation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RollbackObstacle {
    /// Tasks have no health checks.
    WasTask,
    OtherVolumes,
    ResourceTaken,
    HostUnfit,
    /// The tenant may have used the quota that the failed generation freed.
    TenantLimits,
}

impl RollbackObstacle {
    pub(crate) const ALL: [Self; 5] =
        [Self::WasTask, Self::OtherVolumes, Self::ResourceTaken, Self::HostUnfit, Self::TenantLimits];
}

/// Why a VM has no generation to return to.
#[derive(Debug, Clone, Copy)]
pub(crate) enum NoFallback {
    NotAService,
    /// The VM sets `update.rollback = false`.
    Disabled,
    NeverHealthy,
}

/// The generation that a service returns to, unless there is an obstacle.
pub(crate) struct Fallback<'a> {
    pub(crate) number: GenerationNumber,
    system: &'a str,
    pub(crate) spec: &'a Definition,
    /// The spec that the VM leaves.
    pub(crate) target_spec: &'a Definition,
}

impl Fallback<'_> {
    pub(crate) fn has(&self, obstacle: RollbackObstacle, state: &ClusterState, id: &VmId) -> bool {
        let defined = || BTreeMap::from([(id, self.spec)]);
        match obstacle {
            RollbackObstacle::WasTask => self.spec.kind != VmKind::Service,
            RollbackObstacle::OtherVolumes => {
                !state.has_volumes_for_rollback(id, self.spec, self.target_spec)
            }
            RollbackObstacle::ResourceTaken => !state.can_reclaim(id, self.target_spec, self.spec),
            RollbackObstacle::HostUnfit => !state.stays(&defined(), id, self.system, self.spec),
            RollbackObstacle::TenantLimits => state.check_tenant_limits(&defined()).is_err(),
        }
    }
}

impl ClusterState {
    /// Whether the latest failure of a VM's target generation triggers a rollback.
    ///
    /// A host reports a failed guest only once systemd has used up its restart burst, so one report is enough. A host
    /// failure may be transient, so it is retried once, unless the delay would pass the health deadline. It counts too,
    /// because the previous generation may need less of its host.
    pub(crate) fn is_exhausted(&self, id: &VmId, host_failed: bool) -> bool {
        let Some(vm) = self.vms.get(id) else { return false };
        let has_no_time =
            self.target_spec(vm).is_some_and(|spec| spec.health.deadline_ms <= BACKOFF_FIRST_MS);
        let is_prompt = if host_failed {
            self.has(Feature::HostFailureRollback) && (has_no_time || vm.tries() >= HOST_ATTEMPTS_MAX)
        } else {
            self.has(Feature::PromptRollback)
        };
        is_prompt || vm.tries() >= FAILURES_MAX
    }

    /// Whether a VM that its host could not start is rolled back if its next attempt fails too.
    pub(crate) fn awaits_last_attempt(&self, id: &VmId, vm: &Vm) -> bool {
        self.has(Feature::HostFailureRollback)
            && matches!(vm.run, Run::Unplaced { why: Unplaced::Failed { host_failed: true, .. } })
            && (self.rollback_target(id, vm).is_some()
                || self.owner_of(id) != id && vm.tries() < HOST_ATTEMPTS_MAX)
    }

    /// The generation that the VM had before its latest deployment, or else the newest earlier one. It must have been
    /// healthy. The two differ after a manual rollback.
    pub(crate) fn fallback<'a>(&self, id: &VmId, vm: &'a Vm) -> Option<(GenerationNumber, &'a Generation)> {
        let step = self.latest_step(id).map(|(_, _, step)| step).filter(|step| step.after == vm.target);
        let before = step.and_then(|step| vm.generations.get_key_value(&step.before?));
        // Only the revert of a rename returns to the generations from before it.
        let has_same_name = |(_, generation): &(_, &Generation)| {
            generation.built_as(id) == id && self.rename_of(id).is_none_or(|_| generation.former.is_none())
        };
        let mut earlier =
            before.into_iter().chain(vm.generations.range(..vm.target).rev().filter(has_same_name));
        earlier
            .find(|(_, generation)| generation.was_healthy())
            .map(|(&number, generation)| (number, generation))
    }

    /// The VM's fallback, if automatic rollbacks apply to it.
    pub(crate) fn rollback_candidate<'a>(
        &'a self,
        id: &VmId,
        vm: &'a Vm,
    ) -> Result<Fallback<'a>, NoFallback> {
        let service = self.target_spec(vm).filter(|spec| spec.kind == VmKind::Service);
        let target_spec = service.ok_or(NoFallback::NotAService)?;
        if !target_spec.update.rollback {
            return Err(NoFallback::Disabled);
        }
        let (number, generation) = self.fallback(id, vm).ok_or(NoFallback::NeverHealthy)?;
        let spec = self.specs.get(&generation.spec).ok_or(NoFallback::NeverHealthy)?;
        Ok(Fallback { number, system: &generation.system, spec, target_spec })
    }

    /// The generation that the VM is rolled back to, and whether it keeps running in a partition. It must be able to
    /// run on the VM's current host with the existing volumes.
    pub(crate) fn rollback_target(&self, id: &VmId, vm: &Vm) -> Option<(GenerationNumber, InPartition)> {
        let is_renaming = self.open_step(id).is_some_and(|step| step.renamed.is_some());
        if vm.target_was_healthy() || !vm.wanted() || is_renaming {
            return None;
        }
        let fallback = self.rollback_candidate(id, vm).ok()?;
        let is_possible = !RollbackObstacle::ALL.into_iter().any(|obstacle| fallback.has(obstacle, self, id));
        is_possible.then(|| (fallback.number, self.partition_rule(id, fallback.spec, vm.run.host())))
    }
}
