//! Applies fencing commands: lost and returning hosts, lease timings and incarnations. [`crate::fencing`] explains the
//! rules.

pub(crate) mod failover;

use blixard_model::{CertificateSerial, DaemonId, Epoch, Incarnation, NodeId, Revision, VmId};

use super::state::timings::LeaseTimings;
use crate::apply::ApplyContext;
use crate::model::command::{FenceCommand, Outcome};
use crate::model::rejection::Rejection;
use crate::model::{
    ClusterState, Deadlines, Eligibility, EventKind, Feature, Fence, InPartition, LeaderStamp, Node,
    Presence, Quarantine, Role, Run, Unplaced, Vm, floor_of,
};

impl ClusterState {
    pub(crate) fn fence(
        &mut self,
        command: &FenceCommand,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        match *command {
            FenceCommand::NodeLost { node, stamp } => self.node_lost(node, stamp, context),
            FenceCommand::NodeBack { node, stamp } => self.node_back(node, stamp, context),
            FenceCommand::DeclareLost { node } => self.declare_lost(node, context),
            FenceCommand::FenceArmed { node, daemon, held } => self.fence_armed(node, daemon, held, context),
            FenceCommand::SetLeaseTimings { timings } => self.set_lease_timings(timings, context),
            FenceCommand::CommitLeaseTimings { stamp, since } => {
                self.check_leader_stamp(stamp, context)?;
                // The wait for old leases to expire after one change of the lease timings does not count for the next
                // change.
                if since != self.fencing.pending_change_since {
                    return Ok(Outcome::Unchanged);
                }
                let settled = self.fencing.pending_change.take();
                Ok(settled.map_or(Outcome::Unchanged, |_| context.changed()))
            }
            FenceCommand::BeginIncarnation { incarnation, survivor } => {
                self.begin_incarnation(incarnation, survivor, context)
            }
            FenceCommand::EndQuarantine { stamp } => {
                self.check_leader_stamp(stamp, context)?;
                self.registry.awaited.clear();
                let before = std::mem::take(&mut self.fencing.quarantine);
                Ok(if before == Quarantine::Over { Outcome::Unchanged } else { context.changed() })
            }
            FenceCommand::Drain { node, max_parallel, within_ms, moves_volumes } => {
                let deadline = within_ms.map(|ms| context.at.plus(ms));
                let draining = Eligibility::Draining { max_parallel, deadline };
                self.set_eligibility(node, draining, moves_volumes, context)
            }
            FenceCommand::SetEligibility { node, eligibility } => {
                self.set_eligibility(node, eligibility, false, context)
            }
            FenceCommand::PauseFailover { server } => self.pause_failover(server, context),
            FenceCommand::ResumeFailover { server } => Ok(self.resume_failover(server, context)),
            FenceCommand::ConfirmPause { node, since } => Ok(self.confirm_pause(node, since, context)),
            FenceCommand::ExtendLease { node, daemon } => self.extend_lease(node, daemon, context),
            FenceCommand::EndExtension { node, since, stamp } => {
                self.check_leader_stamp(stamp, context)?;
                Ok(self.end_extension(node, since, context))
            }
        }
    }

    /// Rejects a command from a former leader. A heartbeat timeout that one leader has waited out does not count under
    /// the next (lease rule R6).
    fn check_leader_stamp(&self, stamp: LeaderStamp, context: ApplyContext) -> Result<(), Rejection> {
        let now = LeaderStamp { incarnation: self.incarnation(), term: context.term };
        if stamp == now { Ok(()) } else { Err(Rejection::OtherLeadership { term: stamp.term }) }
    }

    pub(crate) fn known_node(&mut self, node: NodeId) -> Result<&mut Node, Rejection> {
        self.nodes.get_mut(&node).ok_or(Rejection::UnknownNode { node })
    }

    fn node_with_session(&mut self, node: NodeId, daemon: DaemonId) -> Result<&mut Node, Rejection> {
        let host = self.known_node(node)?;
        let is_open = host.session.as_ref().is_some_and(|session| session.daemon == daemon);
        if is_open { Ok(host) } else { Err(Rejection::StaleSession { node }) }
    }

    fn node_lost(
        &mut self,
        node: NodeId,
        stamp: LeaderStamp,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_leader_stamp(stamp, context)?;
        let host = self.known_node(node)?;
        if host.presence == Presence::Lost {
            return Ok(Outcome::Unchanged);
        }
        // Without a lease deadline, missed heartbeats prove nothing. Only an operator can confirm that the host is off.
        if host.presence == Presence::Present && host.fence != Fence::Armed {
            return Err(Rejection::NoDeadline { node });
        }
        if host.extension.is_some() {
            return Err(Rejection::LeaseExtended { node });
        }
        let declared = host.presence == Presence::DeclaredLost;
        host.presence = Presence::Lost;
        self.note(context, EventKind::NodeLost { node });
        // A heartbeat timeout ends the placements of VMs that stop with the host's lease, and of those that are allowed
        // to run twice. An operator's confirmation that the host is off ends all of its placements.
        let over = |_: &Self, vm: &Vm| {
            declared || matches!(vm.in_partition, InPartition::Stops | InPartition::Replaced)
        };
        self.end_placements(Some(node), over, context);
        Ok(context.changed())
    }

    fn node_back(
        &mut self,
        node: NodeId,
        stamp: LeaderStamp,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        self.check_leader_stamp(stamp, context)?;
        let host = self.known_node(node)?;
        match host.presence {
            Presence::Present => Ok(Outcome::Unchanged),
            Presence::DeclaredLost => Err(Rejection::DeclaredLost { node }),
            Presence::Lost => {
                host.presence = Presence::Present;
                self.note(context, EventKind::NodeBack { node });
                Ok(context.changed())
            }
        }
    }

    /// Applies an operator's confirmation that a host is off. The placements of VMs with `onPartition = "keep"` end
    /// immediately, because they have no lease to wait for. VMs that may depend on the lease wait for `NodeLost`,
    /// unless that has already happened (lease rule R11).
    fn declare_lost(&mut self, node: NodeId, context: ApplyContext) -> Result<Outcome, Rejection> {
        let host = self.known_node(node)?;
        let newly = host.presence == Presence::Present;
        let waited = host.presence == Presence::Lost;
        if newly {
            host.presence = Presence::DeclaredLost;
            self.note(context, EventKind::NodeDeclaredLost { node });
        }
        let over = |_: &Self, vm: &Vm| {
            waited || matches!(vm.in_partition, InPartition::MayRun | InPartition::Replaced)
        };
        let ended = self.end_placements(Some(node), over, context);
        let was_awaited = self.stop_awaiting(node);
        Ok(if newly || was_awaited || ended > 0 { context.changed() } else { Outcome::Unchanged })
    }

    /// Records that a node runs no VM from before the recovery. The last one ends the quarantine. Returns whether it was awaited.
    pub(crate) fn stop_awaiting(&mut self, node: NodeId) -> bool {
        let was_awaited = self.registry.awaited.remove(&node);
        if was_awaited && self.registry.awaited.is_empty() {
            self.fencing.quarantine = Quarantine::Over;
        }
        was_awaited
    }

    /// Ends the placements of the VMs that match `which`, on one host or on all hosts.
    pub(crate) fn end_placements(
        &mut self,
        host: Option<NodeId>,
        which: impl Fn(&Self, &Vm) -> bool,
        context: ApplyContext,
    ) -> usize {
        let placed = self.vms.iter().filter(|(_, vm)| which(self, vm));
        let placed: Vec<(VmId, Epoch, NodeId)> = placed
            .filter_map(|(id, vm)| match vm.run {
                Run::Placed { node, epoch, .. } if host.is_none_or(|host| host == node) => {
                    Some((id.clone(), epoch, node))
                }
                Run::Placed { .. } | Run::Unplaced { .. } => None,
            })
            .collect();
        for (id, epoch, node) in &placed {
            self.end(id, *epoch, Unplaced::Lost { node: *node }, context);
        }
        placed.len()
    }

    fn fence_armed(
        &mut self,
        node: NodeId,
        daemon: DaemonId,
        held: Revision,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let since = if self.pause.is_none() { self.fencing.since } else { None };
        let host = self.node_with_session(node, daemon)?;
        // Only leases granted from revision `since` onwards have a deadline. An older one dates from when there was one
        // host, or from before the end of a pause.
        if since.is_none_or(|since| held < since) {
            return Err(Rejection::NoDeadline { node });
        }
        if !matches!(host.fence, Fence::Open | Fence::Disarmed) {
            return Ok(Outcome::Unchanged);
        }
        host.fence = Fence::Armed;
        self.note(context, EventKind::NodeFenced { node });
        Ok(context.changed())
    }

    fn set_lease_timings(
        &mut self,
        timings: LeaseTimings,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        if self.fencing.timings == timings {
            return Ok(Outcome::Unchanged);
        }
        timings.check().map_err(|error| Rejection::LeaseTimings { reason: error.stored_text() })?;
        if self.fencing.pending_change.is_some() {
            return Err(Rejection::TimingChangePending);
        }
        // New lease timings take effect without a wait if no host can hold a lease with the old ones, so a new cluster
        // uses its configured timings immediately.
        self.fencing.pending_change_since = context.revision;
        self.fencing.pending_change = self.fencing.may_be_held().then_some(self.fencing.timings);
        self.fencing.max_heartbeat_timeout_ms =
            self.fencing.max_heartbeat_timeout_ms.max(self.fencing.heartbeat_timeout_ms());
        self.fencing.timings = timings;
        self.note(context, EventKind::LeaseTimingsSet { timings });
        Ok(context.changed())
    }

    fn begin_incarnation(
        &mut self,
        incarnation: Incarnation,
        survivor: Option<NodeId>,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        survivor.map(|node| self.known_node(node).map(drop)).transpose()?;
        let identity = self.identity.as_mut().ok_or(Rejection::NotInitialised)?;
        if incarnation == identity.incarnation {
            return Ok(Outcome::Unchanged);
        }
        if incarnation < identity.incarnation {
            return Err(Rejection::OtherIncarnation { incarnation });
        }
        identity.incarnation = incarnation;
        self.fencing.quarantine = Quarantine::Waiting;
        self.note(context, EventKind::IncarnationBegun { incarnation });
        self.end_placements(None, |state, vm| !state.outlives_recovery(vm), context);
        if survivor.is_some() {
            self.fencing.max_heartbeat_timeout_ms = self.recovery_quarantine_ms();
        } else if let extended_ms @ 1.. = self.longest_restart_lease_ms() {
            let timeout_ms = self.extension_timeout_ms(extended_ms);
            self.fencing.max_heartbeat_timeout_ms = self.fencing.max_heartbeat_timeout_ms.max(timeout_ms);
        }
        // Daemon sessions belong to the cluster from before the recovery or restore, so every daemon must open a new
        // one.
        self.nodes.values_mut().for_each(|node| node.session = None);
        let floor = Epoch(floor_of(incarnation));
        self.retired_epoch = self.retired_epoch.max(floor);
        self.vms.values_mut().for_each(|vm| vm.last_epoch = vm.last_epoch.max(floor));
        self.registry.awaited.clear();
        if let Some(survivor) = survivor {
            self.cut_off_all_but(survivor, incarnation);
            if self.has(Feature::ShortQuarantine) {
                self.registry.awaited.extend(self.nodes.keys().filter(|node| **node != survivor));
            }
            self.review_version();
            self.review_pause(context);
        }
        if self.has(Feature::DataIdentity) {
            self.end_open_work(context);
        }
        Ok(context.changed())
    }

    /// Excludes all nodes but the survivor of a recovery, because they may come back without knowing about the
    /// recovery. Their certificates and all tokens are revoked, and they lose the server role. They stay listed, for
    /// their volumes, until they are removed. The survivor may not know recent nodes and certificates, so new IDs and
    /// serials skip past any that could have been issued.
    fn cut_off_all_but(&mut self, survivor: NodeId, incarnation: Incarnation) {
        if self.nodes.iter().any(|(&id, node)| id != survivor && node.roles.contains(&Role::Server)) {
            self.expose_authority();
        }
        for (_, node) in self.nodes.iter_mut().filter(|(id, _)| **id != survivor) {
            node.certificates.clear();
            node.roles.remove(&Role::Server);
        }
        let registry = &mut self.registry;
        registry.tokens.clear();
        // A backup lacks the keys of a certificate authority rotation. A rotation that has issued no certificate yet
        // can be abandoned.
        registry.rotation.take_if(|rotation| !rotation.switching);
        registry.highest_serial = registry.highest_serial.max(CertificateSerial(floor_of(incarnation)));
        // Node IDs are shown to users, so a recovery raises the counter only a little. If two recoveries issue the same
        // ID, the nodes' certificates still differ.
        registry.highest_node = registry.highest_node.max(NodeId(incarnation.0));
    }

    fn set_eligibility(
        &mut self,
        node: NodeId,
        eligibility: Eligibility,
        moves_volumes: bool,
        context: ApplyContext,
    ) -> Result<Outcome, Rejection> {
        let host = self.known_node(node)?;
        if (host.eligibility, host.moves_volumes) == (eligibility, moves_volumes) {
            return Ok(Outcome::Unchanged);
        }
        (host.eligibility, host.moves_volumes) = (eligibility, moves_volumes);
        self.note(context, EventKind::EligibilitySet { node, eligibility });
        Ok(context.changed())
    }

    /// Turns lease deadlines on or off according to the number of hosts.
    pub(crate) fn review_fencing(&mut self, context: ApplyContext) {
        let hosts: Vec<NodeId> = self.hosts().collect();
        match (hosts.as_slice(), self.fencing.since) {
            ([_, _, ..], None) => {
                self.fencing.since = Some(context.revision);
                self.fencing.deadlines = Deadlines::Granted;
            }
            ([] | [_], Some(_)) => {
                self.fencing.since = None;
                let alone = hosts.first().and_then(|host| self.nodes.get_mut(host));
                if let Some(alone) = alone {
                    alone.fence = Fence::Open;
                }
            }
            _ => {}
        }
        self.review_pause(context);
    }

    /// Whether a node counts as enforcing its lease once it has these roles. A host that joins other hosts does from
    /// the start, because it has never had a lease without a deadline.
    pub(crate) fn fence_of(&self, id: NodeId, runs_vms: bool) -> Fence {
        let before = self.nodes.get(&id).map_or(Fence::None, |node| node.fence);
        let runs = !self.vms.on(id).is_empty();
        match (before, runs_vms) {
            (Fence::None, true) if self.hosts().any(|host| host != id) => Fence::Armed,
            (Fence::None, true) => Fence::Open,
            (Fence::Open | Fence::Armed | Fence::Disarmed, false) if !runs => Fence::None,
            (before, _) => before,
        }
    }
}

/// Whether a VM keeps running in a network partition during its current placement, once it is to run a generation whose
/// setting is `next`.
pub(crate) fn in_partition(vm: &Vm, next: InPartition) -> InPartition {
    let before = vm.run.host().map(|_| vm.in_partition);
    if before.is_none_or(|before| before == next) { next } else { InPartition::Either }
}

/// Updates whether a VM keeps running in a network partition, when it gets a new target generation. The behaviour is
/// fixed per placement, so a change requests a restart. Otherwise the placement would stay ambiguous (`Either`)
/// indefinitely, and the VM would not fail over from a lost host.
pub(crate) fn set_partition_rule(vm: &mut Vm, next: InPartition) {
    vm.in_partition = in_partition(vm, next);
    if vm.in_partition == InPartition::Either && vm.run.host().is_some() && vm.wanted() {
        vm.restart = vm.restart.requested();
    }
}
