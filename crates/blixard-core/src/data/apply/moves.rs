//! The phases of a move, and its commit. [`crate::data::state::Move`] has a diagram.

use blixard_model::{Epoch, GenerationNumber, NodeId, Sha256Hash, VmId, VolumeName};

use super::{ApplyContext, cut};
use crate::data::state::{
    CopySource, Image, Move, MoveMethod, Operation, OperationKind, OperationPhase, OperationResult,
};
use crate::model::command::Outcome;
use crate::model::{
    Budgets, ClusterState, Creation, EventKind, HealthStatus, Phase, Run, Surge, VmReport, Volume,
    VolumeDisposition,
};

fn not_live(reason: &str) -> String {
    format!("the move is not live, because {reason}")
}

impl ClusterState {
    fn move_of(&self, id: &VmId) -> Option<(Operation, Move)> {
        let operation = self.data.operations.get(id)?;
        Some((operation.clone(), operation.as_move()?.clone()))
    }

    /// Enters the phase after the one that has just been completed.
    pub(super) fn advance_move(&mut self, id: &VmId, context: ApplyContext) {
        use OperationPhase::{
            Comparing, Copying, Fetching, Migrating, Preparing, Starting, Stopping, Switching, Verifying,
        };
        let Some((operation, moved)) = self.move_of(id) else { return };
        let next = match (operation.phase, moved.method) {
            (Preparing, _) if operation.generation.is_some() => Fetching,
            (Fetching, MoveMethod::Live) if moved.comparison.is_some() => Comparing,
            (Fetching | Comparing, MoveMethod::Live) => Starting,
            (Preparing | Fetching | Comparing, MoveMethod::Offline) | (Verifying, MoveMethod::Restart) => {
                Stopping
            }
            (Stopping, MoveMethod::Offline) if operation.volumes.is_empty() => {
                return self.commit_move(id, context);
            }
            (Preparing | Fetching | Comparing | Starting, _) | (Stopping, MoveMethod::Offline) => Copying,
            (Copying, _) => Verifying,
            (Verifying, MoveMethod::Live) => Migrating,
            (Migrating | Stopping, _) => Switching,
            _ => return self.commit_move(id, context),
        };
        if next == Switching {
            let is_healthy = self.vms.get(id).is_some_and(|vm| self.runs_healthy(vm));
            if let Some(Operation { kind: OperationKind::Move(moved), .. }) = self.data.operations.get_mut(id)
            {
                moved.was_healthy = is_healthy;
            }
        }
        self.enter_phase(id, next, context);
    }

    /// Records a host's copy of the closure. With both, the move goes on, changes its method, or fails.
    pub(super) fn compare_closure(
        &mut self,
        id: &VmId,
        node: NodeId,
        digest: Sha256Hash,
        context: ApplyContext,
    ) {
        let Some((mut operation, mut moved)) = self.move_of(id) else { return };
        let Some(comparison) = &mut moved.comparison else { return };
        comparison.digests.insert(node, digest);
        let is_complete = comparison.digests.len() == 2;
        let fallback = comparison.fallback;
        let mut failure = None;
        match (self.closure_obstacle(&moved), fallback) {
            (None, _) => {}
            (Some(reason), None) => {
                failure = Some(format!("it cannot move live, because {reason}; move it with `--restart`"));
            }
            (Some(reason), Some(method)) => {
                moved.method = method;
                operation.warning = Some(not_live(&reason));
                if method == MoveMethod::Offline {
                    operation.source = CopySource::Stopped;
                }
            }
        }
        operation.kind = OperationKind::Move(Box::new(moved));
        self.data.operations.insert(id.clone(), operation);
        if let Some(reason) = failure {
            self.end_operation(id, OperationResult::Failed(reason.into()), context);
        } else if is_complete {
            self.advance_move(id, context);
        }
    }

    /// Applies a report of a move's target about its reserved epoch. Returns `None` for any other report.
    pub(crate) fn report_arrival(
        &mut self,
        id: &VmId,
        (node, epoch): (NodeId, Epoch),
        report: &VmReport,
        context: ApplyContext,
    ) -> Option<Outcome> {
        let (operation, _) =
            self.data.pending_move(id).filter(|(_, moved)| (moved.to, moved.epoch) == (node, epoch))?;
        let target = self.name_of(node);
        let failure = match (report, operation.phase) {
            (VmReport::Prefetched { last_error: None, .. }, OperationPhase::Fetching)
            | (VmReport::Starting { .. }, OperationPhase::Starting) => {
                self.advance_move(id, context);
                return Some(context.changed());
            }
            (VmReport::Prefetched { last_error: Some(reason), .. }, OperationPhase::Fetching) => {
                format!("{target} cannot fetch the VM's closure: {reason}")
            }
            (VmReport::Failed { reason, .. } | VmReport::HostFailed { reason, .. }, _) => {
                format!("the hypervisor on {target} has failed: {reason}")
            }
            (VmReport::Stopped, _) => format!("{target} has lost its lease"),
            _ => return Some(Outcome::Unchanged),
        };
        self.end_operation(id, OperationResult::Failed(cut(&failure).into()), context);
        Some(context.changed())
    }

    /// Takes one step that needs no host. Returns whether there was one.
    pub(super) fn settle_move(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let Some(operation) = self.data.operations.get(id) else { return false };
        let Some(moved) = operation.as_move() else { return false };
        let placed = self.vms.get(id).filter(|vm| vm.run.host().is_some());
        match (operation.phase, placed) {
            (OperationPhase::Stopping, Some(vm)) => {
                // The host pauses a guest that cannot shut down, because a kill would end the mirrors too.
                let is_paused = moved.method == MoveMethod::Restart
                    && self.target_spec(vm).is_some_and(|spec| !spec.can_shutdown);
                if !is_paused && (!moved.is_drain || Budgets::default().take(self, id)) {
                    self.stop_for_operation(id, context);
                }
                return false;
            }
            (OperationPhase::Stopping | OperationPhase::Switching, None) => self.advance_move(id, context),
            (OperationPhase::Booting, _) => return self.await_arrival(id, context),
            _ => return false,
        }
        true
    }

    /// Makes the images on the target the VM's volumes, and places the VM there. The VM has no placement.
    fn commit_move(&mut self, id: &VmId, context: ApplyContext) {
        let Some((operation, moved)) = self.move_of(id) else { return };
        self.enter_phase(id, OperationPhase::Booting, context);
        let names: Vec<VolumeName> = operation.volumes.keys().cloned().collect();
        let superseded = VolumeDisposition::Superseded { by: moved.epoch };
        for (name, old) in self.take_volumes(id, &names) {
            let earlier = self.abandoned.entry(id.clone()).or_default();
            for (_, image) in earlier.iter_mut().filter(|(known, image)| {
                *known == name && image.disposition == VolumeDisposition::Superseded { by: old.instance }
            }) {
                image.disposition = superseded;
            }
            earlier.push((name.clone(), Volume { disposition: superseded, ..old.clone() }));
            let new = Volume { node: moved.to, instance: moved.epoch, ..old };
            self.volumes.entry(id.clone()).or_default().insert(name, new);
        }
        if let Some(operation) = self.data.operations.get_mut(id) {
            (operation.node, operation.copied) = (Some(moved.to), Some(context.at));
        }
        if let Some(host) = self.data.share_hosts.get_mut(id) {
            *host = moved.to;
        }
        self.place_on_target(id, &moved, operation.generation, context);
    }

    /// If the target cannot take the VM now, the scheduler places it later, and it boots.
    fn place_on_target(
        &mut self,
        id: &VmId,
        moved: &Move,
        prepared: Option<GenerationNumber>,
        context: ApplyContext,
    ) {
        let Some(vm) = self.vms.get_mut(id) else { return };
        vm.record_placement(moved.to);
        vm.moves_from = None;
        if !vm.wanted() {
            return;
        }
        crate::vm::apply::reset_for_retry(vm);
        let is_live = moved.method == MoveMethod::Live;
        let epoch = if is_live { moved.epoch } else { vm.last_epoch.next() };
        if self.assign(id, moved.to, epoch, context).is_ok()
            && is_live
            && let Some(vm) = self.vms.get_mut(id)
        {
            vm.in_partition = moved.in_partition;
            // The guest keeps its names and ports until the target's checks disagree.
            let health = if moved.was_healthy { HealthStatus::Healthy } else { HealthStatus::Pending };
            let generation = prepared.unwrap_or(vm.target);
            vm.run = Run::Placed { node: moved.to, epoch, phase: Phase::Running { generation, health } };
        }
    }

    /// Ends a committed move once the target has judged the VM, or never will.
    fn await_arrival(&mut self, id: &VmId, context: ApplyContext) -> bool {
        let Some((operation, moved)) = self.move_of(id) else { return false };
        let vm = self.vms.get(id).filter(|vm| vm.wanted() && self.moves_target_guest(vm, &operation));
        let result = match vm.map(|vm| (vm, vm.failure())) {
            Some((_, Some(reason))) => {
                let reason =
                    format!("the VM is on {} now, but is not healthy: {reason}", self.name_of(moved.to));
                OperationResult::Failed(cut(&reason).into())
            }
            Some((vm, None)) if vm.last_report_sequence == 0 || !self.runs_healthy(vm) => return false,
            Some(_) | None => OperationResult::Succeeded,
        };
        let warning = self.move_notes(id, &moved);
        if let Some(operation) = self.data.operations.get_mut(id) {
            operation.warning = warning;
        }
        self.end_operation(id, result, context);
        true
    }

    fn move_notes(&self, id: &VmId, moved: &Move) -> Option<String> {
        let from = moved.from;
        let source = self.name_of(from);
        let is_waiting = |image: &Volume| {
            image.node == from && matches!(image.disposition, VolumeDisposition::Superseded { .. })
        };
        let has_snapshots =
            self.data.snapshots_of(id).any(|(_, snapshot)| snapshot.node == from && !snapshot.deleting);
        let notes = [
            self.closure_obstacle(moved).map(|reason| not_live(&reason)),
            self.images_of(id)
                .any(|(_, image)| is_waiting(image))
                .then(|| format!("the old images stay on {source} until the VM is healthy")),
            has_snapshots.then(|| format!("the VM's snapshots stay on {source}")),
        ];
        notes.into_iter().flatten().reduce(|first, second| format!("{first}; {second}"))
    }

    /// Has the target delete the copy of a move that has ended before its commit.
    pub(super) fn discard_copy(&mut self, operation: &Operation, moved: &Move) {
        if !self.nodes.contains_key(&moved.to) {
            return;
        }
        // A recovered cluster may have lost the commit, and the copy would then have the newest data.
        let is_recovered = self.incarnation() != moved.incarnation;
        let disposition = if is_recovered { VolumeDisposition::Keep } else { VolumeDisposition::Delete };
        for (name, image) in &operation.volumes {
            let image = Image { instance: moved.epoch, ..image.clone() };
            let copy = Volume { disposition, ..Volume::new(moved.to, image, Creation::Begun) };
            self.abandoned.entry(operation.vm.clone()).or_default().push((name.clone(), copy));
        }
    }

    /// Has the images deleted from which a healthy VM's volumes were moved.
    pub(crate) fn delete_superseded(&mut self, id: &VmId, context: ApplyContext) {
        let Some(current) = self.volumes.get(id) else { return };
        let mut deleted = Vec::new();
        for (name, image) in self.abandoned.get_mut(id).into_iter().flatten() {
            let Some(volume) = current.get(name) else { continue };
            if image.disposition == (VolumeDisposition::Superseded { by: volume.instance }) {
                image.disposition = VolumeDisposition::Delete;
                deleted.push((name.clone(), image.node));
            }
        }
        for (volume, node) in deleted {
            self.note(context, EventKind::VolumeDeletionRequested { vm: id.clone(), volume, node });
        }
    }

    /// Records that a drain or a rebalance restarts a VM on another host.
    pub(crate) fn begin_relocation(&mut self, id: &VmId, from: NodeId, context: ApplyContext) {
        let spec = self.target_spec_of(id);
        // A VM with local volumes only stops, and waits for its host.
        if self.check_idle(id).is_ok()
            && spec
                .is_some_and(|spec| self.volumes_on(id, spec).or_else(|| self.share_pin(id, spec)).is_none())
        {
            let operation = self.new_operation(id, OperationKind::Relocation { from }, CopySource::Stopped);
            let surges = self.rollouts.surges.contains_key(id);
            let phase = if surges { OperationPhase::Booting } else { OperationPhase::Stopping };
            self.begin_operation(Operation { phase, ..operation }, context);
        }
    }

    /// Follows the VM of a relocation. Returns whether the record has changed.
    pub(super) fn settle_relocation(&mut self, id: &VmId, from: NodeId, context: ApplyContext) -> bool {
        let Some(operation) = self.data.operations.get_mut(id) else { return false };
        let phase = operation.phase;
        let generation = operation.generation;
        let vm = self.vms.get(id).filter(|vm| vm.wanted());
        operation.node = vm.and_then(|vm| vm.run.host()).filter(|host| *host != from);
        let cancelled = |reason: &str| OperationResult::Cancelled(reason.to_owned());
        let result = match vm {
            None => cancelled("the VM was stopped or deleted"),
            Some(vm) if Some(vm.target) != generation => cancelled("a deployment changed the VM"),
            Some(_) if self.rollouts.surges.get(id) == Some(&Surge::Move { from }) => return false,
            Some(vm) if vm.moves_from == Some(from) => match vm.failure() {
                _ if vm.run.host() == Some(from) => return false,
                Some(reason) => {
                    OperationResult::Failed(cut(&format!("the VM is not healthy: {reason}")).into())
                }
                None if phase == OperationPhase::Booting => return false,
                None => {
                    self.enter_phase(id, OperationPhase::Booting, context);
                    return true;
                }
            },
            Some(vm) if vm.run.host() == Some(from) => cancelled("the VM has stayed on its host"),
            Some(_) => OperationResult::Succeeded,
        };
        self.end_operation(id, result, context);
        true
    }
}
