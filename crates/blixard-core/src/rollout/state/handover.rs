//! The VMs that a deployment replaces with VMs of other names. Set only from state machine version 11.
//!
//! ```text
//! Waiting ──▶ Forward ──▶ Done         the old VM stops, its data passes, and the successors start
//!    └───────────┴──▶ Reverted         the successors stop, the data passes back, and the old VM starts
//! ```

use std::collections::BTreeSet;

use blixard_model::VmId;
use serde::{Deserialize, Serialize};

use crate::model::{ClusterState, Vm};

/// How a VM gives way to others: it is renamed, or is to be pruned and cannot run beside them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Handover {
    pub successors: BTreeSet<VmId>,
    /// The successor that names the VM in `renamedFrom`.
    pub heir: Option<VmId>,
    pub stage: HandoverStage,
    /// Whether the VM and its successors must not run at the same time.
    pub is_exclusive: bool,
    /// Whether the heir has the data.
    pub has_passed: bool,
    /// Whether the handover holds the old VM, and must release it after a revert.
    pub has_stopped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum HandoverStage {
    /// No successor's turn has come.
    #[default]
    Waiting,
    Forward,
    Done,
    Reverted,
}

impl Handover {
    pub(crate) fn is_reverted(&self) -> bool {
        self.stage == HandoverStage::Reverted
    }

    /// Whether the data may still change its name.
    pub(crate) fn is_renaming(&self) -> bool {
        self.heir.is_some() && self.stage != HandoverStage::Done && (self.has_passed || !self.is_reverted())
    }
}

impl ClusterState {
    /// Whether a deployment in progress deletes the VM if it succeeds, because it prunes or renames it.
    pub fn is_outgoing(&self, id: &VmId) -> bool {
        self.rollouts.pruned.contains_key(id)
            || self.rollouts.handovers.get(id).is_some_and(|handover| !handover.is_reverted())
    }

    /// The VMs that give way to this one.
    pub(crate) fn predecessors<'a>(&'a self, id: &'a VmId) -> impl Iterator<Item = (&'a VmId, &'a Handover)> {
        self.rollouts.handovers.iter().filter(move |(_, handover)| handover.successors.contains(id))
    }

    /// The VM that runs in place of this one, because their rename has not begun or was reverted.
    pub fn returning_vm(&self, heir: &VmId) -> Option<(&VmId, &Vm)> {
        let (old, handover) = self.rename_of(heir).filter(|(old, _)| *old != heir)?;
        matches!(handover.stage, HandoverStage::Waiting | HandoverStage::Reverted)
            .then(|| self.vms.get_key_value(old))?
    }

    /// The old name and the record of the rename in which a VM has either part.
    pub(crate) fn rename_of(&self, id: &VmId) -> Option<(&VmId, &Handover)> {
        let mut all = self.rollouts.handovers.iter();
        all.find(|(old, handover)| handover.heir.as_ref().is_some_and(|heir| heir == id || *old == id))
    }

    /// The name that the data of either VM of a rename has now.
    pub(crate) fn data_owner<'a>(&'a self, id: &'a VmId) -> &'a VmId {
        match self.rename_of(id) {
            Some((_, Handover { heir: Some(heir), has_passed: true, .. })) => heir,
            Some((old, _)) => old,
            None => id,
        }
    }

    /// Whether a handover keeps two VMs from running at the same time.
    pub(crate) fn are_exclusive(&self, first: &VmId, second: &VmId) -> bool {
        [(first, second), (second, first)].into_iter().any(|(old, new)| {
            let handover = self.rollouts.handovers.get(old);
            handover.is_some_and(|handover| handover.is_exclusive && handover.successors.contains(new))
        })
    }
}
