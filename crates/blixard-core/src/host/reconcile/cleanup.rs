//! Decides which of a VM's files a host removes: on request, or because the VM no longer needs them.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{Epoch, GenerationNumber, VmId, VolumeName};

use super::{Action, Step, VmMemory, report};
use crate::fencing::assignment::AssignmentSet;
use crate::model::VmReport;
use crate::ports::units::ObservedUnit;
use crate::time::BootMillis;

/// What a VM keeps on a host between its runs, apart from volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VmFiles {
    /// The generations that have a GC root.
    pub generations: BTreeSet<GenerationNumber>,
    /// Whether the VM has a state directory or network interfaces.
    pub state_dir: bool,
}

impl VmFiles {
    pub fn is_empty(&self) -> bool {
        self.generations.is_empty() && !self.state_dir
    }

    /// The part that the host may remove: the GC roots of generations that neither run nor are retained by the leader,
    /// and the state directory of a VM that has left this host permanently.
    #[must_use]
    pub fn unneeded(
        &self,
        vm: &VmId,
        granted: &AssignmentSet,
        unit: Option<&ObservedUnit>,
        memory: &VmMemory,
    ) -> Self {
        // An operation in progress may need another generation than the running one.
        // A guest that has switched may still run programs of each generation since its boot.
        if memory.is_busy() || memory.switch.is_some() {
            return Self::default();
        }
        let retained = granted.retained.get(vm);
        let is_needed = |generation: &GenerationNumber| {
            retained.is_some_and(|retained| retained.contains(generation))
                || granted.copies.get(vm).is_some_and(|copy| copy.retained.contains(generation))
                || unit.is_some_and(|unit| unit.generation.is_none_or(|running| running == *generation))
        };
        let has_left = retained.is_none() && !granted.assignments.contains_key(vm) && unit.is_none();
        Self {
            generations: self
                .generations
                .iter()
                .copied()
                .filter(|generation| !is_needed(generation))
                .collect(),
            state_dir: self.state_dir && has_left,
        }
    }
}

/// Plans the deletion of a VM's files. Only called when the VM has no process and cannot be started.
pub(super) fn discard(epoch: Epoch, memory: &VmMemory) -> Step {
    if memory.discarded == Some(epoch) {
        report(memory, epoch, VmReport::FilesGone, None)
    } else {
        Step::Do(Action::Discard { epoch })
    }
}

/// Plans the deletion of a VM's volumes. Only called for volumes that no local run of the VM uses.
pub(super) fn delete_volumes(
    volumes: &BTreeMap<VolumeName, Epoch>,
    memory: &VmMemory,
    again: Option<BootMillis>,
) -> Step {
    for (volume, instance) in volumes {
        if !memory.deleted.contains(&(volume.clone(), *instance)) {
            return Step::Do(Action::DeleteVolume { volume: volume.clone(), instance: *instance });
        }
        let gone = VmReport::VolumeGone { volume: volume.clone() };
        if let Step::Do(action) = report(memory, *instance, gone, None) {
            return Step::Do(action);
        }
    }
    Step::Wait(again)
}
