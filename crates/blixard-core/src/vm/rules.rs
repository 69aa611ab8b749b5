//! Why a VM must not run although it is wanted: its data awaits a decision, is being renamed, or belongs to another VM.

pub(crate) mod claims;
pub(crate) mod in_place;
pub mod retention;
pub mod retry;
pub(crate) mod rollback;
pub(crate) mod settings;
pub mod switch;

use blixard_model::{NodeId, VmId, VolumeName};

use super::state::pending::{WaitingOn, backup_note};
use crate::data::state::Hold;
use crate::model::{ClusterState, HandoverStage, Volume, VolumeDisposition};
use crate::time::UnixMillis;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Blocker<'a> {
    Hold(&'a Hold),
    /// This host has an image that may be newer than the VM's volume.
    Rival(NodeId),
    Rename,
    /// This VM must stop first.
    Running(&'a VmId),
    /// This successor has taken the VM's place.
    Replaced(&'a VmId),
    /// The VM has failed to replace this one.
    Reverted(&'a VmId),
}

impl ClusterState {
    pub(crate) fn blocker<'a>(&'a self, id: &'a VmId) -> Option<Blocker<'a>> {
        self.blocker_needing_choice(id)
            .or_else(|| self.handover_blocker(id))
            .or_else(|| self.awaits_volume_rename(id).then_some(Blocker::Rename))
    }

    /// The blocker that only an operator's choice or a restore removes.
    pub(crate) fn blocker_needing_choice(&self, id: &VmId) -> Option<Blocker<'_>> {
        let newest = self.rivals_of(id).max_by_key(|(_, image)| image.instance);
        newest
            .map(|(_, image)| Blocker::Rival(image.node))
            .or_else(|| self.data.holds.get(id).map(Blocker::Hold))
    }

    /// Whether the VM waits for an operator's choice of its data, or for a restore.
    pub fn awaits_data_choice(&self, id: &VmId) -> bool {
        self.blocker_needing_choice(id).is_some()
    }

    pub(crate) fn rivals_of(&self, id: &VmId) -> impl Iterator<Item = &(VolumeName, Volume)> {
        let abandoned = self.abandoned.get(id).into_iter().flatten();
        abandoned.filter(|(_, image)| image.disposition == VolumeDisposition::Rival)
    }

    fn handover_blocker<'a>(&'a self, id: &'a VmId) -> Option<Blocker<'a>> {
        let handover = self.rollouts.handovers.get(id).filter(|handover| handover.is_exclusive);
        let as_old = handover.and_then(|handover| match handover.stage {
            HandoverStage::Waiting => None,
            HandoverStage::Forward | HandoverStage::Done => {
                handover.successors.first().map(Blocker::Replaced)
            }
            HandoverStage::Reverted => {
                let running = handover.successors.iter().find(|other| self.is_placed(other));
                running.map(Blocker::Running).or(handover.has_passed.then_some(Blocker::Rename))
            }
        });
        as_old.or_else(|| {
            self.predecessors(id).find_map(|(old, handover)| match handover.stage {
                // A VM whose turn has not come still runs its earlier generation.
                HandoverStage::Waiting if handover.heir.is_none() && self.open_step(id)?.before.is_some() => {
                    None
                }
                HandoverStage::Reverted => Some(Blocker::Reverted(old)),
                _ if handover.is_exclusive && self.is_placed(old) => Some(Blocker::Running(old)),
                _ => (handover.heir.is_some() && !handover.has_passed).then_some(Blocker::Rename),
            })
        })
    }

    /// Describes a VM's blocker, with the commands that remove it.
    pub fn blocked_reason(&self, id: &VmId, now: UnixMillis) -> Option<WaitingOn> {
        let blocker = self.blocker(id)?;
        let choose = format!("blixard volume choose {id}");
        let reason = match blocker {
            Blocker::Hold(Hold::ForeignBackup(taken)) => format!(
                "only another cluster has backups of it; run `blixard backup restore {id}` ({}), or `{choose} --empty`",
                backup_note(&crate::data::state::LastBackup::AgeMs(now.since(*taken)))
            ),
            Blocker::Hold(Hold::InterruptedRestore) => format!(
                "its restore has ended early, so its volumes may be incomplete or may not fit its generation; restore again, or run `{choose} --current`"
            ),
            Blocker::Hold(Hold::UnfinishedUpdate(name)) if self.data.snapshot(id, name).is_none() => format!(
                "an unfinished update may have changed its data, and its snapshot was deleted; restore a backup, or run `{choose} --current`"
            ),
            Blocker::Hold(Hold::UnfinishedUpdate(name)) => format!(
                "an unfinished update may have changed its data; run `blixard snapshot restore {id} {name}`, or `{choose} --current`"
            ),
            Blocker::Hold(Hold::FoundAs(other)) => format!(
                "its data may have been renamed to {other} since the cluster's backup; delete this VM and deploy that one without \
                 `renamedFrom`, or run `{choose} --current`"
            ),
            Blocker::Rival(node) => format!(
                "{node} has images of its volumes that may be newer than those that the recovered cluster knows; run \
                 `{choose} --node {node}`, or keep the known ones with `--current`",
                node = self.name_of(node)
            ),
            Blocker::Rename => "waiting for the rename of its volumes".to_owned(),
            Blocker::Running(other) => format!("waiting for {other} to stop"),
            Blocker::Replaced(other) => format!("{other} has taken its place"),
            Blocker::Reverted(old) => {
                format!("it has failed to replace {old}; deploy it again, or delete it")
            }
        };
        Some(WaitingOn::Blocked {
            reason,
            needs_operator: !matches!(blocker, Blocker::Rename | Blocker::Running(_)),
        })
    }
}
