//! Whether a generation has booted, or a running guest has only switched to it. Recorded from state machine version 12.

use blixard_model::{GenerationNumber, VmId};
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, HealthStatus, Phase, Run, Vm, VmReport};

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum BootHistory {
    /// If the generation has been healthy, it has been so after a boot.
    #[default]
    Booted,
    OnlySwitched,
    /// A generation that was only switched to has begun to boot, and has not become healthy since.
    FirstBoot,
}

impl BootHistory {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::Booted
    }
}

/// The boot of a generation that has only been switched to. The numbers are those that `vm rollback` takes.
pub(crate) struct FirstBoot<'a> {
    /// The VM, or its group.
    pub(crate) workload: &'a VmId,
    pub(crate) generation: GenerationNumber,
    pub(crate) last_booted: Option<GenerationNumber>,
}

impl ClusterState {
    /// `None` unless the VM has begun such a boot, and has not become healthy since.
    pub(crate) fn first_boot<'a>(&'a self, id: &'a VmId) -> Option<FirstBoot<'a>> {
        let vm = self.vms.get(id)?;
        let target = vm.target_generation()?;
        let workload = self.workload_of(id);
        // The numbers of a group's generations are those of its first replica.
        let (_, first) = *self.members_of(workload).first()?;
        let is_only_switched = first.target_generation().is_some_and(|generation| {
            generation.closure == target.closure && generation.boot_history != BootHistory::Booted
        });
        let is_new_replica = workload != id && !vm.has_been_healthy();
        let is_first_boot =
            target.boot_history == BootHistory::FirstBoot || is_new_replica && is_only_switched;
        is_first_boot.then(|| FirstBoot {
            workload,
            generation: first.target,
            last_booted: first.last_booted(),
        })
    }
}

impl Vm {
    /// The newest generation that has been healthy after a boot.
    pub(crate) fn last_booted(&self) -> Option<GenerationNumber> {
        self.generations.keys().copied().rfind(|number| self.has_booted(*number))
    }

    fn has_booted(&self, number: GenerationNumber) -> bool {
        let generation = self.generations.get(&number);
        generation.is_some_and(|generation| {
            generation.was_healthy() && generation.boot_history == BootHistory::Booted
        })
    }

    /// Must be called before the report changes the VM's phase.
    pub(crate) fn record_boot(&mut self, report: &VmReport) {
        let (VmReport::Starting { generation } | VmReport::Running { generation, .. }) = report else {
            return;
        };
        if self.has_booted(*generation) {
            return;
        }
        let health = if let VmReport::Running { health, .. } = report { Some(health) } else { None };
        let inherited = health.and_then(|_| self.history_without_boot(*generation));
        let Some(generation) = self.generations.get_mut(generation) else { return };
        generation.boot_history = match (inherited.unwrap_or(generation.boot_history), health) {
            (BootHistory::OnlySwitched, None | Some(HealthStatus::Pending)) if inherited.is_none() => {
                BootHistory::FirstBoot
            }
            (BootHistory::FirstBoot, Some(HealthStatus::Healthy)) => BootHistory::Booted,
            (history, _) => history,
        };
    }

    /// The history of a generation that takes the place of another in the running guest.
    fn history_without_boot(&self, next: GenerationNumber) -> Option<BootHistory> {
        match self.run {
            Run::Placed { phase: Phase::Running { generation, .. }, .. } if generation != next => {
                if self.is_switching() {
                    Some(BootHistory::OnlySwitched)
                } else {
                    // An update in place keeps the closure.
                    self.generations.get(&generation).map(|running| running.boot_history)
                }
            }
            _ => None,
        }
    }
}
