//! Whether a VM can move to a host, by which method, and what ends its move early.

use blixard_model::codec::HasBacking;
use blixard_model::definition::{Hypervisor, MovePolicy, VolumeKind};
use blixard_model::{Definition, FailureCause, NodeId, VmId, VolumeName};

use crate::data::state::{
    Comparison, CopySource, Images, Move, MoveMethod, Operation, OperationKind, OperationPhase,
    OperationResult,
};
use crate::model::command::MoveRequest;
use crate::model::rejection::{DataRejection as Refused, Rejection, Unmovable};
use crate::model::{
    ClusterState, Creation, Deletion, Feature, HostSession, Node, NodeFacts, Phase, Presence, Restart, Run,
    Usage, Vm, VolumeDisposition,
};
use crate::scheduler::rules::host::{self, Gate};
use crate::vm::state::pending::RefusalReason;

impl ClusterState {
    /// The host that a VM would move from, and the images that it would take along. Fails if it can move nowhere.
    pub fn move_source(&self, id: &VmId) -> Result<(NodeId, Images), Rejection> {
        self.check_idle(id)?;
        if self.blocker_needing_choice(id).is_some() {
            return Err(Refused::Blocked { vm: id.clone() }.into());
        }
        let (vm, refused) = (self.vms.get(id), |reason| Refused::Unmovable { vm: id.clone(), reason });
        if let Some(reason) = self.move_obstacle(id, vm) {
            return Err(refused(reason).into());
        }
        let placed = vm.and_then(|vm| vm.run.host());
        if vm.is_some_and(|vm| placed.is_some() && running_epoch(vm).is_none()) {
            return Err(Refused::Changing { vm: id.clone() }.into());
        }
        let is_local =
            |name: &VolumeName| self.volume_record(id, name).is_some_and(|volume| volume.rbd.is_none());
        let (from, volumes) = match (self.created_images(id, is_local), placed) {
            (Err(Rejection::Data(Refused::NoVolumes { .. })), _) => {
                (placed.ok_or_else(|| refused(Unmovable::Nowhere))?, Images::new())
            }
            (Ok((node, _)), Some(host)) if node != host => {
                return Err(Refused::OnSeveralHosts { vm: id.clone() }.into());
            }
            (found, _) => found?,
        };
        self.data_host(id, from)?;
        Ok((from, volumes))
    }

    fn move_obstacle(&self, id: &VmId, vm: Option<&Vm>) -> Option<Unmovable> {
        let spec = vm.and_then(|vm| self.target_spec(vm));
        let is_unused = |volume: &crate::model::Volume| {
            volume.made != Creation::Created || volume.disposition != VolumeDisposition::Keep
        };
        let is_placed = vm.is_some_and(|vm| vm.run.host().is_some());
        let obstacles = [
            (spec.is_some_and(|spec| spec.placement.move_policy == MovePolicy::Never), Unmovable::Never),
            (spec.is_some_and(|spec| spec.isolated) || self.owner_of(id) != id, Unmovable::Temporary),
            (self.volumes_of(id).any(|(_, volume)| !volume.backing().is_managed_image()), Unmovable::Place),
            (is_placed && vm.is_some_and(|vm| self.is_task(vm)), Unmovable::Task),
            (self.is_on_trial(id) || self.rollouts.surges.contains_key(id), Unmovable::Updating),
            (
                self.volumes_of(id).any(|(_, volume)| is_unused(volume))
                    && vm.is_none_or(|vm| !is_placed || running_epoch(vm).is_some()),
                Unmovable::Volume,
            ),
        ];
        obstacles.into_iter().find_map(|(applies, reason)| applies.then_some(reason))
    }

    pub(super) fn plan_move(&self, id: &VmId, request: MoveRequest) -> Result<Operation, Rejection> {
        let MoveRequest { to, live, is_drain } = request;
        let (from, volumes) = self.move_source(id)?;
        let source = self.data_host(id, from)?;
        let target = self.nodes.get(&to);
        let target = target.ok_or(Rejection::UnknownNode { node: to })?;
        if to == from {
            return Err(Refused::AlreadyThere { vm: id.clone(), node: target.name.clone() }.into());
        }
        let vm = self.vms.get(id);
        let spec = vm.and_then(|vm| self.target_spec(vm));
        let needs = if vm.is_some_and(Vm::wanted) { spec.map(|spec| self.needs(id, spec)) } else { None };
        let disk_mib = volumes.values().map(|image| image.size_mib).sum();
        let reserved = needs.unwrap_or_default().and(Usage { disk_mib, ..Usage::default() });
        let refused =
            |reason| Refused::Target { vm: id.clone(), node: target.name.clone(), reason: Box::new(reason) };
        let session = self.check_move_target(id, to, target, reserved).map_err(refused)?;
        let fallback = self.method_with_restart(id, &volumes);
        let placed = vm.filter(|vm| vm.run.host().is_some());
        let live = live.or_else(|| live_by_policy(self.target_spec(placed?)?));
        let method = match (live, self.live_obstacle(id, from, to)) {
            (None | Some(true), None) => MoveMethod::Live,
            (Some(true), Some(reason)) => return Err(Refused::NoLiveMove { vm: id.clone(), reason }.into()),
            _ => fallback,
        };
        let compares = method == MoveMethod::Live
            && [from, to].iter().all(|host| self.host_has(*host, Feature::ComparedClosures));
        let moved = Move {
            from,
            to,
            method,
            epoch: vm.map_or(self.retired_epoch, |vm| vm.last_epoch).next(),
            in_partition: spec.map_or_default(|spec| self.partition_rule(id, spec, Some(to))),
            reserved,
            daemons: [source.session.as_ref().map_or(session.daemon, |open| open.daemon), session.daemon],
            incarnation: self.incarnation(),
            is_drain,
            was_healthy: false,
            downtime_ms: None,
            comparison: compares
                .then(|| Comparison { fallback: live.is_none().then_some(fallback), digests: [].into() }),
        };
        let epoch = if method == MoveMethod::Offline { None } else { vm.and_then(running_epoch) };
        let source = epoch.map_or(CopySource::Stopped, |epoch| CopySource::Running { epoch });
        let operation = self.new_operation(id, OperationKind::Move(Box::new(moved)), source);
        Ok(Operation { phase: OperationPhase::Preparing, node: Some(from), volumes, ..operation })
    }

    fn check_move_target<'a>(
        &self,
        id: &VmId,
        to: NodeId,
        target: &'a Node,
        reserved: Usage,
    ) -> Result<&'a HostSession, RefusalReason> {
        host::admits(target)?;
        let session = target.session.as_ref().ok_or(RefusalReason::NoSession)?;
        let facts = &session.facts;
        if !facts.machine_version.has(Feature::Moves) {
            return Err(RefusalReason::Outdated);
        }
        if !facts.policy.tenants.is_empty() && !facts.policy.tenants.contains(id.tenant()) {
            return Err(RefusalReason::Tenant { tenant: id.tenant().to_string() });
        }
        if let Some((vm, spec)) = self.vms.get(id).and_then(|vm| Some((vm, self.target_spec(vm)?))) {
            host::meets_target(self, vm, target)?;
            self.check_devices(&[].into(), to, id, spec).map_err(RefusalReason::Device)?;
        }
        Gate::of(self).check(self, to)?;
        facts.capacity().fits(self.usage(to), reserved).map_err(RefusalReason::FreeCapacity)?;
        Ok(session)
    }

    /// The method of a move that is not live.
    fn method_with_restart(&self, id: &VmId, volumes: &Images) -> MoveMethod {
        let placed = self.vms.get(id).filter(|vm| vm.run.host().is_some());
        let can_mirror = placed
            .and_then(|vm| self.target_spec(vm))
            .is_some_and(|spec| spec.hypervisor == Hypervisor::Qemu && !self.lacks_mirrors(id, spec))
            && volumes.keys().any(|name| self.uses(id, name));
        if can_mirror { MoveMethod::Restart } else { MoveMethod::Offline }
    }

    /// Whether a QEMU guest is known not to allow a copy while it runs.
    fn lacks_mirrors(&self, id: &VmId, spec: &Definition) -> bool {
        self.has(Feature::MoveMethods)
            && (spec.runner.lacks_qmp || self.failed_moves(id, FailureCause::NoLiveCopy).next().is_some())
    }

    /// The retained operations of the VM's target generation.
    fn ended_operations(&self, id: &VmId) -> impl Iterator<Item = &Operation> {
        let generation = self.vms.get(id).map(|vm| vm.target);
        self.data.ended.iter().filter(move |ended| ended.vm == *id && ended.generation == generation)
    }

    /// The retained moves of the VM's generation that have failed with this cause.
    fn failed_moves(&self, id: &VmId, cause: FailureCause) -> impl Iterator<Item = &Move> {
        self.ended_operations(id)
            .filter_map(move |ended| ended.end.as_ref()?.result.has_cause(cause).then_some(ended.as_move()?))
    }

    /// Why a VM cannot move between two hosts without a restart. The text continues "because".
    pub fn live_obstacle(&self, id: &VmId, from: NodeId, to: NodeId) -> Option<String> {
        let placed = self.vms.get(id).filter(|vm| vm.run.host().is_some());
        let Some(spec) = placed.and_then(|vm| self.target_spec(vm)) else {
            return Some("it is not running".to_owned());
        };
        if placed.is_some_and(|vm| vm.switch.is_some()) {
            return Some("its guest has switched generations since it started".to_owned());
        }
        if self.rollouts.swapped.contains(id) {
            return Some("it runs as the second instance of its last surge".to_owned());
        }
        let facts = |node| self.host_session(node).map(|session| &session.facts);
        let differs = |(source, target): (&NodeFacts, &NodeFacts)| {
            // These hosts compare the guest's CPUs before they copy anything.
            let is_portable = spec.runner.portable_cpu.is_some()
                && self.has(Feature::MoveMethods)
                && [source, target].iter().all(|host| host.machine_version.has(Feature::MoveMethods))
                && self.failed_moves(id, FailureCause::CpuDiffers).all(|failed| failed.to != to);
            let from = self.name_of(from);
            let to = self.name_of(to);
            if source.cpu.is_empty() || target.cpu.is_empty() {
                Some(format!("the CPU model of {from} or {to} is unknown"))
            } else if source.cpu != target.cpu && !is_portable {
                Some(format!("the CPUs differ: {from} has {}, and {to} has {}", source.cpu, target.cpu))
            } else {
                (source.kvm != target.kvm).then(|| format!("only one of {from} and {to} has KVM"))
            }
        };
        bound_to_host(spec)
            .or_else(|| self.lacks_mirrors(id, spec).then(|| FailureCause::NoLiveCopy.words()))
            .or_else(|| facts(from).zip(facts(to)).and_then(differs))
            .or_else(|| self.known_closure_obstacle(id, from, to))
    }

    /// Set if the move's hosts have found their copies of the closure to differ. The text continues "because".
    pub(crate) fn closure_obstacle(&self, moved: &Move) -> Option<String> {
        let [from, to] = [moved.from, moved.to].map(|node| self.name_of(node));
        moved
            .has_different_closures()
            .then(|| format!("{from} and {to} have different builds of its closure"))
    }

    /// The same for the retained moves of the VM's generation between these hosts, so that a drain tries another.
    fn known_closure_obstacle(&self, id: &VmId, from: NodeId, to: NodeId) -> Option<String> {
        let moves = self.ended_operations(id).filter_map(Operation::as_move);
        moves
            .filter(|moved| moved.from == from && moved.to == to)
            .find_map(|moved| self.closure_obstacle(moved))
    }

    /// Whether a move was prepared for the VM's target generation, or for one that differs only in its settings.
    pub(crate) fn moves_target_guest(&self, vm: &Vm, operation: &Operation) -> bool {
        operation
            .generation
            .is_some_and(|moved| moved == vm.target || self.is_same_guest(vm, moved, vm.target))
    }

    /// The result of a move that cannot reach its commit.
    pub(super) fn move_conflict(&self, operation: &Operation, moved: &Move) -> Option<OperationResult> {
        let cancelled = |reason: &str| Some(OperationResult::Cancelled(reason.to_owned()));
        if self.incarnation() != moved.incarnation {
            return cancelled("the cluster was recovered");
        }
        if let Some(reason) = self.host_conflict(operation, moved) {
            return Some(OperationResult::Failed(reason.into()));
        }
        if !self.has_volumes_of(operation) {
            return cancelled("a volume was deleted or abandoned");
        }
        let vm = self.vms.get(&operation.vm);
        if operation.generation.is_some() && vm.is_none_or(|vm| vm.deletion != Deletion::Keep) {
            return cancelled("the VM was deleted");
        }
        let vm = vm?;
        let has_switched = moved.method == MoveMethod::Live && vm.switch.is_some();
        if !self.moves_target_guest(vm, operation)
            || has_switched
            || self.rollouts.surges.contains_key(&operation.vm)
        {
            return cancelled("a deployment changed the VM");
        }
        let CopySource::Running { epoch } = operation.source else {
            let has_left = vm.run.host().is_some_and(|host| host != moved.from);
            return has_left
                .then(|| OperationResult::Cancelled("the VM has started on another host".to_owned()));
        };
        let is_placed = matches!(vm.run, Run::Placed { epoch: current, .. } if current == epoch);
        match operation.phase {
            _ if !vm.wanted() => cancelled("the VM was stopped"),
            OperationPhase::Switching => None,
            OperationPhase::Stopping if is_placed => None,
            OperationPhase::Stopping => Some(OperationResult::Failed(
                "the guest did not shut down in time, or has crashed; stop the VM, and move it then".into(),
            )),
            _ if is_placed && vm.restart == Restart::No => None,
            _ => cancelled(super::obstacle::why_ending(vm)),
        }
    }

    fn host_conflict(&self, operation: &Operation, moved: &Move) -> Option<String> {
        [moved.from, moved.to].into_iter().zip(moved.daemons).find_map(|(node, daemon)| {
            let Some(host) = self.nodes.get(&node) else {
                return Some("one of its hosts was removed".to_owned());
            };
            let name = &host.name;
            let has_restarted = host.session.as_ref().is_none_or(|session| session.daemon != daemon);
            if host.presence != Presence::Present {
                Some(format!("the host {name} is lost"))
            } else if has_restarted && operation.phase != OperationPhase::Switching {
                Some(format!("blixardd on {name} has restarted"))
            } else {
                (node == moved.to && host::admits(host).is_err())
                    .then(|| format!("{name} no longer accepts VMs"))
            }
        })
    }
}

/// Whether the VM's moves must be live, or must not be.
const fn live_by_policy(spec: &Definition) -> Option<bool> {
    match spec.placement.move_policy {
        MovePolicy::Auto | MovePolicy::Never => None,
        MovePolicy::Live => Some(true),
        MovePolicy::Restart => Some(false),
    }
}

/// The epoch of a VM that runs its target generation, and is not about to stop.
fn running_epoch(vm: &Vm) -> Option<blixard_model::Epoch> {
    match vm.run {
        Run::Placed { epoch, phase: Phase::Running { generation, .. }, .. } => {
            (generation == vm.target && vm.should_keep_placement()).then_some(epoch)
        }
        _ => None,
    }
}

/// What a guest has that cannot follow it to another host.
fn bound_to_host(spec: &Definition) -> Option<String> {
    if spec.hypervisor != Hypervisor::Qemu {
        return Some(format!("it runs under {}, and only QEMU guests can", spec.hypervisor.name()));
    }
    let obstacles = [
        (!spec.shares.is_empty(), "it shares directories of its host"),
        (!spec.devices.is_empty(), "it has PCI devices"),
        (spec.volumes_of(VolumeKind::Shared).next().is_some(), "it has a shared volume"),
        (spec.volumes_of(VolumeKind::Rbd).next().is_some(), "it has an RBD volume"),
        (!spec.interfaces.is_empty(), "it has network interfaces of its own"),
        (spec.is_on_lan(), "it is on its host's LAN"),
        (spec.vsock_cid.is_some() || spec.notify, "it has a vsock device"),
        (!spec.live_migration, "its runner lacks `liveMigration`, which Blixard's guest module provides"),
    ];
    obstacles.into_iter().find_map(|(applies, reason)| applies.then(|| reason.to_owned()))
}
