//! The planner: an incremental view of the hosts and their VMs.
//!
//! The view is derived from the state, so that a decision does not scan every host and VM. It is updated from events,
//! and rebuilt if they have expired. A property test compares a followed planner with a rebuilt one.

mod addresses;
mod devices;
mod ranking;
mod standby;
mod trial;
mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use blixard_model::definition::Claim;
use blixard_model::{NodeId, Revision, Sha256Hash, VmId};

use super::affinity::AffinityIndex;
use super::choose::{FreeCapacity, Rank};
use super::explain::HostScore;
use super::requirements::{Requirement, VmRequirements};
use super::rules::host::{self, Gate};
use super::rules::pinning::{Pinning, stored_name};
use super::{PlacementDecision, SchedulePlan, filter, score};
use crate::model::{ClusterState, Node, Preemption, Usage, Vm};
use crate::time::UnixMillis;
use crate::vm::rules::retry::backoff;
use crate::vm::state::pending::{HostRefusal, REFUSALS_SHOWN, RefusalReason, WaitingOn};
use ranking::Orders;

pub use standby::{StandbyChange, StandbyPlan};

/// Plans VM placements from a cached view of the cluster state.
#[derive(Debug, Default)]
pub struct Planner {
    /// The newest revision of the cluster state that the planner has processed.
    seen: Revision,
    hosts: BTreeMap<NodeId, Host>,
    vms: BTreeMap<VmId, Known>,
    /// The disk space that the planner counts for each VM's volumes, per host.
    volumes: BTreeMap<VmId, BTreeMap<NodeId, Usage>>,
    /// The VMs to place: higher priority first, then those pinned to one host, then by name.
    pending: BTreeSet<(Reverse<i32>, Reverse<bool>, VmId)>,
    /// Cached scheduling requirements of VMs, keyed by the hash of their spec and by their Nix platform.
    shapes: BTreeMap<(Sha256Hash, Option<Sha256Hash>), BTreeMap<String, Arc<VmRequirements>>>,
    orders: Orders,
    /// The hosts whose usage has changed. They are sorted again only before the next choice, because it can change
    /// several times until then.
    unsorted: BTreeSet<NodeId>,
    affinity_index: AffinityIndex,
    claim_index: devices::ClaimIndex,
    /// The VMs that the last plan placed in the planner's cached view, but that the cluster state may not have placed.
    tentative: Vec<VmId>,
}

/// A host's capacity and usage.
#[derive(Debug, Default)]
struct Host {
    /// The host's total capacity. `None` if the host has no connected daemon or accepts no new VMs.
    capacity: Option<crate::model::Capacity>,
    used: Usage,
}

/// The scheduler's cached data about one VM.
#[derive(Debug)]
struct Known {
    host: Option<NodeId>,
    /// The resources that the planner counts for the VM on its host.
    takes: Usage,
    /// The PCI devices that the VM holds on its host, or that it needs if it has no host.
    devices: BTreeSet<String>,
    /// Its entries in `claim_index`.
    claims: BTreeSet<Claim>,
    requirements: Arc<VmRequirements>,
    /// Whether the VM has volumes on a host, which pins it there.
    tied: bool,
    /// The group of which the VM is a replica.
    group: Option<VmId>,
}

/// Whether a plan includes the reasons why VMs are pending.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reasons {
    Given,
    LeftOut,
}

/// The VM for which the scheduler is scoring a host.
#[derive(Clone, Copy)]
pub(super) struct Subject<'a> {
    pub(super) id: &'a VmId,
    pub(super) vm: &'a Vm,
}

impl Planner {
    pub fn of(state: &ClusterState) -> Self {
        let mut planner = Self::default();
        planner.rebuild(state);
        planner
    }

    /// Plans placements, and gives the reason for each pending VM.
    pub fn plan(&mut self, state: &ClusterState, now: UnixMillis) -> SchedulePlan {
        self.decide(state, now, usize::MAX, Reasons::Given)
    }

    /// Plans VM placements without explaining why hosts are ineligible. A pending VM gets a reason only if it has
    /// failed and waits for a retry or an operator.
    pub fn placements(&mut self, state: &ClusterState, now: UnixMillis) -> SchedulePlan {
        self.decide(state, now, usize::MAX, Reasons::LeftOut)
    }

    /// Like [`Self::placements`], but stops after `most` placements.
    pub fn next_placements(&mut self, state: &ClusterState, now: UnixMillis, most: usize) -> SchedulePlan {
        self.decide(state, now, most, Reasons::LeftOut)
    }

    fn decide(
        &mut self,
        state: &ClusterState,
        now: UnixMillis,
        most: usize,
        reasons: Reasons,
    ) -> SchedulePlan {
        self.follow(state);
        let mut plan = SchedulePlan::default();
        let gate = Gate::of(state);
        // The VMs that are being preempted. They are looked up once, and only if a VM finds no host.
        let mut victims = None;
        let mut next = self.pending.first().cloned();
        while plan.placements.len() < most
            && let Some(key) = next
        {
            next = self.pending.range((Bound::Excluded(&key), Bound::Unbounded)).next().cloned();
            let (_, _, id) = key;
            let Some(vm) = state.vms.get(&id).filter(|vm| !state.needs_own_name(&id, vm)) else { continue };
            let held = state
                .held_by(&id)
                .map(WaitingOn::operation)
                .or_else(|| state.blocked_reason(&id, now))
                .or_else(|| state.undecided_host(&id, vm));
            let waiting = if let Some(waiting) = held.or_else(|| backoff(state, vm, now)) {
                Some(waiting)
            } else if let Some((node, new)) = self.choose(state, gate, &id, vm) {
                self.take(&id, node, new);
                plan.placements.push(PlacementDecision { vm: id.clone(), node, epoch: vm.last_epoch.next() });
                self.tentative.push(id.clone());
                None
            } else {
                let victims = victims.get_or_insert_with(|| preemption_victims(state)).get(&id);
                let victims = victims.map_or_default(Vec::as_slice);
                let given = reasons == Reasons::Given;
                let mut waiting = given.then(|| self.refusals_given(state, &id, victims)).flatten();
                if let Some(WaitingOn::Volume { backup, .. }) = &mut waiting {
                    *backup = state.last_backup(&id, now);
                }
                // The victims do not all stop at the same time, and no other VM may take the freed capacity meanwhile.
                if let Some(&(_, node)) = victims.first() {
                    self.take(&id, node, Pinning::of(state, &id, vm).new);
                    self.tentative.push(id.clone());
                }
                waiting
            };
            if let Some(WaitingOn::Backoff { until, .. }) = waiting {
                plan.again_at = Some(plan.again_at.map_or(until, |at| at.min(until)));
            }
            plan.waiting.extend(waiting.map(|waiting| (id, waiting)));
        }
        plan
    }

    /// The best eligible host for a VM, and the disk space that the VM's new volumes will use there.
    pub(super) fn choose(
        &mut self,
        state: &ClusterState,
        gate: Gate,
        id: &VmId,
        vm: &Vm,
    ) -> Option<(NodeId, Usage)> {
        if self.exhausted_range(state, id).is_some() {
            return None;
        }
        let requirements = Arc::clone(&self.vms.get(id)?.requirements);
        let pinning = Pinning::of(state, id, vm);
        if let Some(pin) = &pinning.pin {
            let good = self.verdict(state, gate, pin.node, &requirements, &pinning).is_ok();
            return good.then_some((pin.node, pinning.new));
        }
        self.sort();
        let takes = requirements.takes.and(pinning.new);
        let order = self.orders.get(&requirements.requirement, |order| {
            for &node in self.hosts.keys() {
                order.set(node, rank(&self.hosts, state, &requirements.requirement, node));
            }
        });
        let applicant = devices::Applicant { requirements: &requirements, last_host: vm.last_host };
        let good = |node| {
            gate.lets(node) && devices::are_free(state, &self.vms, &self.claim_index, node, applicant).is_ok()
        };
        let room = |node| if good(node) { self.hosts.get(&node)?.room() } else { None };
        let points = score::points(state, &self.affinity_index, &requirements, vm);
        let strategy = requirements.requirement.strategy;
        let plain = order.best(strategy, takes, |node| points.contains_key(&node), room);
        let place = |node: NodeId| {
            room(node).filter(|room| room.has(takes))?;
            let points = points.get(&node).map_or(0, |points| points.total());
            Some(order.get(node)?.with(points))
        };
        // Score outranks free memory, so a host with a negative score cannot beat one without a score.
        let beside = points.iter().filter(|(_, points)| plain.is_none() || points.total() >= 0);
        let beside = beside.filter_map(|(&node, _)| place(node));
        let Some(best) = beside.chain(plain).max() else {
            let previous_host = pinning
                .previous_host
                .filter(|&node| self.verdict(state, gate, node, &requirements, &pinning).is_ok());
            return previous_host.map(|node| (node, pinning.new));
        };
        if vm.balances && vm.moves_from.is_some() {
            return Some((best.node(), pinning.new));
        }
        let free = |rank: Rank| room(rank.node()).map_or(0, |room| room.free_mib());
        Some((standby::or_copy(vm, best, place, free).node(), pinning.new))
    }

    /// Chooses a destination for a VM that must leave its host, and moves it there in the planner's cached view.
    /// Without a destination, the VM stays.
    pub(crate) fn move_away(&mut self, state: &ClusterState, id: &VmId) -> Option<NodeId> {
        self.tentative.push(id.clone());
        let vm = state.vms.get(id)?;
        self.refresh_vm(state, id);
        let before = self.vms.get(id).and_then(|known| Some((known.host?, known.takes)));
        self.leave(id);
        let found = self.choose(state, Gate::of(state), id, vm);
        match (found, before) {
            (Some((node, new)), _) => self.take(id, node, new),
            (None, Some((node, takes))) => self.put(id, node, takes),
            (None, None) => {}
        }
        found.map(|(node, _)| node)
    }

    /// Removes a VM from its host in the planner's cached view. The cluster state is unchanged.
    pub(super) fn leave(&mut self, id: &VmId) {
        let Some(known) = self.vms.get_mut(id) else { return };
        let Some(node) = known.host.take() else { return };
        let requirements = Arc::clone(&known.requirements);
        let takes = known.takes;
        self.affinity_index.remove(id, node, &requirements.labels, known.group.as_ref());
        if let Some(host) = self.hosts.get_mut(&node) {
            host.used = host.used.without(takes);
        }
        self.unsorted.insert(node);
    }

    /// Places a VM on a host in the planner's cached view. The cluster state is unchanged.
    pub(super) fn take(&mut self, id: &VmId, node: NodeId, new: Usage) {
        let Some(known) = self.vms.get_mut(id) else { return };
        // On the new host the VM needs the devices of its target generation, not of the one that it ran.
        known.devices.clone_from(&known.requirements.requirement.host.devices);
        let takes = known.requirements.takes;
        if new != Usage::default()
            && let Some(host) = self.hosts.get_mut(&node)
        {
            host.used = host.used.and(new);
            let counted = self.volumes.entry(id.clone()).or_default().entry(node).or_default();
            *counted = counted.and(new);
        }
        self.put(id, node, takes);
    }

    /// Counts a VM and its resource usage, except its volumes, on a host in the planner's cached view.
    fn put(&mut self, id: &VmId, node: NodeId, takes: Usage) {
        let (Some(known), Some(host)) = (self.vms.get_mut(id), self.hosts.get_mut(&node)) else { return };
        (known.host, known.takes) = (Some(node), takes);
        host.used = host.used.and(takes);
        self.affinity_index.add(id, node, &known.requirements.labels, known.group.as_ref());
        self.unsorted.insert(node);
    }

    /// The reasons why hosts are not eligible for a VM, for as many hosts as are shown to the user.
    pub(crate) fn refusals(&self, state: &ClusterState, id: &VmId) -> Option<WaitingOn> {
        self.refusals_given(state, id, preemption_victims(state).get(id).map_or_default(Vec::as_slice))
    }

    /// Why hosts are not eligible for a VM, as in `refusals`, given the VMs that are being preempted for it.
    fn refusals_given(&self, state: &ClusterState, id: &VmId, victims: &[Victim<'_>]) -> Option<WaitingOn> {
        let refused = self.host_refusals(state, id, victims)?;
        let by = state.vms.get(id)?.preempted_by.clone();
        Some(match by {
            Some(by) => WaitingOn::Preempted { by, then: Box::new(refused) },
            None => refused,
        })
    }

    fn host_refusals(&self, state: &ClusterState, id: &VmId, victims: &[Victim<'_>]) -> Option<WaitingOn> {
        if let Some(range) = self.exhausted_range(state, id) {
            return Some(WaitingOn::Address { range });
        }
        if !victims.is_empty() {
            let vms = victims.iter().map(|&(vm, _)| vm.clone()).collect();
            return Some(WaitingOn::FreeCapacity { vms });
        }
        let gate = Gate::of(state);
        let requirements = &self.vms.get(id)?.requirements;
        let pinning = Pinning::of(state, id, state.vms.get(id)?);
        if let Some(pin) = &pinning.pin {
            let reason = self.verdict(state, gate, pin.node, requirements, &pinning).err()?;
            let volumes = pin.volumes.iter().cloned().collect();
            return Some(WaitingOn::Volume {
                vm: id.clone(),
                host: stored_name(state, pin.node),
                volumes,
                reason,
                backup: crate::data::state::LastBackup::Unknown,
            });
        }
        let refusal = |(&node, host): (&NodeId, &Node)| {
            let reason = self.verdict(state, gate, node, requirements, &pinning).err()?;
            Some(HostRefusal { name: host.name.to_string(), reason })
        };
        let refusals: Vec<_> = state.nodes.iter().take(REFUSALS_SHOWN).filter_map(refusal).collect();
        let others = state.nodes.len().saturating_sub(refusals.len());
        Some(WaitingOn::Host { refusals, others })
    }

    /// Checks that a host is eligible for an unplaced VM.
    fn verdict(
        &self,
        state: &ClusterState,
        gate: Gate,
        node: NodeId,
        requirements: &VmRequirements,
        pinning: &Pinning,
    ) -> Result<(), RefusalReason> {
        let host = state.nodes.get(&node).ok_or(RefusalReason::Role)?;
        pinning.admits(state, node)?;
        match host::admits(host) {
            Err(RefusalReason::Cordoned) if pinning.previous_host == Some(node) => {}
            admitted => admitted?,
        }
        filter::meets(host, &requirements.requirement)?;
        self.has_devices(state, node, requirements, pinning.last_host).map_err(RefusalReason::Device)?;
        gate.check(state, node)?;
        let facts = &host.session.as_ref().ok_or(RefusalReason::NoSession)?.facts;
        let used = self.hosts.get(&node).map_or_default(|host| host.used);
        facts.capacity().fits(used, requirements.takes.and(pinning.new)).map_err(RefusalReason::FreeCapacity)
    }

    /// A host's rank and score for a VM that has been removed from the planner's cached view.
    pub(super) fn score(
        &self,
        state: &ClusterState,
        gate: Gate,
        node: NodeId,
        requirements: &VmRequirements,
        Subject { id, vm }: Subject<'_>,
    ) -> Result<(Rank, HostScore), RefusalReason> {
        self.verdict(state, gate, node, requirements, &Pinning::of(state, id, vm))?;
        let host = self.hosts.get(&node).ok_or(RefusalReason::Role)?;
        let session = state.nodes.get(&node).and_then(|node| node.session.as_ref());
        let capacity = session.ok_or(RefusalReason::NoSession)?.facts.capacity();
        let free_mib = FreeCapacity { capacity, used: host.used }.free_mib();
        let points =
            score::points(state, &self.affinity_index, requirements, vm).remove(&node).unwrap_or_default();
        // A VM returns to a cordoned host only if no other host is eligible.
        let counts = if host.capacity.is_some() { points.total() } else { i32::MIN };
        let rank = Rank::new(requirements.requirement.strategy, free_mib, node).with(counts);
        Ok((rank, HostScore { points, free_mib, closure: vm.closure_at(node) }))
    }

    /// The free memory of a host, or 0 if it accepts no VMs.
    fn free_mib(&self, node: NodeId) -> u64 {
        self.hosts.get(&node).and_then(Host::room).map_or(0, |room| room.free_mib())
    }

    /// Updates the position of each host whose usage changed in all cached host rankings.
    fn sort(&mut self) {
        while let Some(node) = self.unsorted.pop_first() {
            let Some(room) = self.hosts.get(&node).and_then(Host::room) else { continue };
            self.orders.update(|requirement, order| {
                if order.get(node).is_some() {
                    order.set(node, Some(Rank::new(requirement.strategy, room.free_mib(), node)));
                }
            });
        }
    }
}

/// A VM that is being preempted, and its host.
type Victim<'a> = (&'a VmId, NodeId);

/// The VMs that are being preempted, keyed by the higher-priority VM that needs their capacity.
fn preemption_victims(state: &ClusterState) -> BTreeMap<&VmId, Vec<Victim<'_>>> {
    let mut victims: BTreeMap<&VmId, Vec<Victim<'_>>> = BTreeMap::new();
    if state.preemption == Preemption::Off {
        return victims;
    }
    for (id, vm) in state.vms.iter().filter(|(_, vm)| !vm.should_keep_placement()) {
        if let Some((by, node)) = vm.preempted_by.as_ref().zip(vm.run.host()) {
            victims.entry(by).or_default().push((id, node));
        }
    }
    victims
}

impl Host {
    fn room(&self) -> Option<FreeCapacity> {
        self.capacity.map(|capacity| FreeCapacity { capacity, used: self.used })
    }
}

/// A host's sort key for a set of VM requirements, or `None` if the host is not eligible, whatever its free capacity.
fn rank(
    hosts: &BTreeMap<NodeId, Host>,
    state: &ClusterState,
    requirement: &Requirement,
    node: NodeId,
) -> Option<Rank> {
    filter::meets(state.nodes.get(&node)?, requirement).ok()?;
    Some(Rank::new(requirement.strategy, hosts.get(&node)?.room()?.free_mib(), node))
}
