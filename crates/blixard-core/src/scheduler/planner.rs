//! The planner: what it knows of the hosts and of the vms on them, kept in step with the state.
//!
//! All of it follows from the state; it is kept only so that a decision does not look at every host and
//! every vm. What has changed is read from the events; where those are forgotten all is read anew. The
//! test `a_planner_that_follows_plans_like_one_made_anew` holds it to that.

mod devices;
mod ranking;
mod standby;
mod trial;
mod view;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use blixard_types::{NodeId, Revision, Sha256Hash, VmId};

use super::affinity::AffinityIndex;
use super::choose::{FreeCapacity, Rank};
use super::explain::HostScore;
use super::filter::{self, Gate};
use super::reason::{HostRefusal, REFUSALS_SHOWN, RefusalReason, WaitingOn};
use super::requirements::{Requirement, VmRequirements};
use super::volumes::{Tie, name};
use super::{PlacementDecision, SchedulePlan, backoff, score};
use crate::ports::UnixMillis;
use crate::state_machine::state::{ClusterState, Node, Preemption, Usage, Vm};
use ranking::Orders;
pub use standby::{StandbyChange, StandbyPlan};

/// Plans placements, and remembers what it has read of the state.
#[derive(Debug, Default)]
pub struct Planner {
    /// The newest change that it knows.
    seen: Revision,
    hosts: BTreeMap<NodeId, Host>,
    vms: BTreeMap<VmId, Known>,
    /// What is counted of each vm's volumes.
    volumes: BTreeMap<VmId, BTreeMap<NodeId, Usage>>,
    /// The vms to place: higher priority first, then those that can be on one host only, then by name.
    pending: BTreeSet<(Reverse<i32>, Reverse<bool>, VmId)>,
    /// What generations ask for, by the digest of the spec and the platform.
    shapes: BTreeMap<Sha256Hash, BTreeMap<String, Arc<VmRequirements>>>,
    orders: Orders,
    /// The hosts whose place in the orders is not that of their load any more.
    unsorted: BTreeSet<NodeId>,
    affinity_index: AffinityIndex,
    /// The vms that the last plan has placed here and the state may not have.
    tentative: Vec<VmId>,
}

/// A host, and what is taken of it.
#[derive(Debug, Default)]
struct Host {
    /// None before its daemon has spoken, and where nothing is to be placed.
    capacity: Option<crate::state_machine::state::Capacity>,
    used: Usage,
}

/// A vm as it was when it was looked at.
#[derive(Debug)]
struct Known {
    host: Option<NodeId>,
    /// What is counted of it there.
    takes: Usage,
    /// The host's devices that it has there; of one that is on none, those that it wants.
    devices: BTreeSet<String>,
    requirements: Arc<VmRequirements>,
    /// Whether a host has volumes of it. That room cannot be had elsewhere.
    tied: bool,
}

/// Whether a plan says what is waited for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reasons {
    Given,
    LeftOut,
}

impl Planner {
    /// One that knows this state.
    #[must_use]
    pub fn of(state: &ClusterState) -> Self {
        let mut planner = Self::default();
        planner.rebuild(state);
        planner
    }

    /// Plans placements, with what the other vms wait for.
    pub fn plan(&mut self, state: &ClusterState, now: UnixMillis) -> SchedulePlan {
        self.decide(state, now, usize::MAX, Reasons::Given)
    }

    /// Plans placements. What vms wait for is said only where it is a time or a person.
    pub fn placements(&mut self, state: &ClusterState, now: UnixMillis) -> SchedulePlan {
        self.decide(state, now, usize::MAX, Reasons::LeftOut)
    }

    /// The same up to so many placements: those after them are not decided yet.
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
        let (mut plan, gate) = (SchedulePlan::default(), Gate::of(state));
        // Read once, and only if somebody waits for room.
        let mut makers = None;
        let mut next = self.pending.first().cloned();
        while let Some(key) = next.filter(|_| plan.placements.len() < most) {
            next = self.pending.range((Bound::Excluded(&key), Bound::Unbounded)).next().cloned();
            let (_, _, id) = key;
            let Some(vm) = state.vms.get(&id) else { continue };
            let waiting = if let Some(waiting) = backoff(state, vm, now) {
                Some(waiting)
            } else if let Some((node, new)) = self.choose(state, gate, &id, vm) {
                self.take(&id, node, new);
                plan.placements.push(PlacementDecision { vm: id.clone(), node, epoch: vm.last_epoch.next() });
                self.tentative.push(id.clone());
                None
            } else {
                let makers = makers.get_or_insert_with(|| making_room(state)).get(&id);
                let makers = makers.map(Vec::as_slice).unwrap_or_default();
                let given = reasons == Reasons::Given;
                let waiting = given.then(|| self.refusals_beside(state, &id, makers)).flatten();
                self.keep_room(state, (&id, vm), makers);
                waiting
            };
            if let Some(WaitingOn::Backoff { until, .. }) = waiting {
                plan.again_at = Some(plan.again_at.map_or(until, |at| at.min(until)));
            }
            plan.waiting.extend(waiting.map(|waiting| (id, waiting)));
        }
        plan
    }

    /// While others make room for a vm, nobody else is put where it is made: they do not all stop at once.
    fn keep_room(&mut self, state: &ClusterState, (id, vm): (&VmId, &Vm), makers: &[Maker<'_>]) {
        let Some(&(_, node)) = makers.first() else { return };
        self.take(id, node, Tie::of(state, id, vm).new);
        self.tentative.push(id.clone());
    }

    /// The best host that will do, and what new volumes will take of it.
    pub(super) fn choose(
        &mut self,
        state: &ClusterState,
        gate: Gate,
        id: &VmId,
        vm: &Vm,
    ) -> Option<(NodeId, Usage)> {
        let requirements = Arc::clone(&self.vms.get(id)?.requirements);
        let tie = Tie::of(state, id, vm);
        if let Some(pin) = &tie.pin {
            let good = self.verdict(state, gate, pin.node, &requirements, &tie).is_ok();
            return good.then_some((pin.node, tie.new));
        }
        self.sort();
        let takes = requirements.takes.and(tie.new);
        let rank_of = |hosts: &BTreeMap<NodeId, Host>, node: NodeId| {
            rank(hosts, state, &requirements.requirement, node)
        };
        let order = self.orders.get(&requirements.requirement, |order| {
            for &node in self.hosts.keys() {
                order.set(node, rank_of(&self.hosts, node));
            }
        });
        let good = |node| gate.lets(node) && devices::are_free(&self.vms, node, &requirements).is_ok();
        let room = |node| self.hosts.get(&node).filter(|_| good(node)).and_then(Host::room);
        let points = score::points(state, &self.affinity_index, &requirements, vm);
        let strategy = requirements.requirement.strategy;
        let plain = order.best(strategy, takes, |node| points.contains_key(&node), room);
        let place = |node: NodeId| {
            room(node).filter(|room| room.has(takes))?;
            let points = points.get(&node).map_or(0, |points| points.total());
            Some(order.get(node)?.with(points))
        };
        // Points come before room: one with less than none is no match for a host without any.
        let beside = points.iter().filter(|(_, points)| plain.is_none() || points.total() >= 0);
        let beside = beside.filter_map(|(&node, _)| place(node));
        let Some(best) = beside.chain(plain).max() else {
            let state_dir =
                tie.state_dir.filter(|&node| self.verdict(state, gate, node, &requirements, &tie).is_ok());
            return state_dir.map(|node| (node, tie.new));
        };
        if vm.balances && vm.moves_from.is_some() {
            return Some((best.node(), tie.new));
        }
        let free = |rank: Rank| room(rank.node()).map_or(0, |room| room.free_mib());
        Some((standby::or_copy(vm, best, place, free).node(), tie.new))
    }

    /// Where a vm would go that has to leave its host; it is there from now on, as far as this planner is
    /// concerned, and gone if there is no such place.
    pub(crate) fn move_away(&mut self, state: &ClusterState, id: &VmId) -> Option<NodeId> {
        self.tentative.push(id.clone());
        let vm = state.vms.get(id)?;
        self.look_at_vm(state, id);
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

    /// Takes a vm off its host.
    pub(super) fn leave(&mut self, id: &VmId) {
        let Some(known) = self.vms.get_mut(id) else { return };
        let Some(node) = known.host.take() else { return };
        let (requirements, takes) = (Arc::clone(&known.requirements), known.takes);
        self.affinity_index.remove(id, node, &requirements.labels);
        if let Some(host) = self.hosts.get_mut(&node) {
            host.used = host.used.without(takes);
        }
        self.load_changed(node);
    }

    /// Puts a vm on a host, as far as this planner is concerned.
    pub(super) fn take(&mut self, id: &VmId, node: NodeId, new: Usage) {
        let Some(known) = self.vms.get_mut(id) else { return };
        // What it runs where it was stays there.
        known.devices.clone_from(&known.requirements.requirement.devices);
        let takes = known.requirements.takes;
        if let Some(host) = self.hosts.get_mut(&node).filter(|_| new != Usage::default()) {
            host.used = host.used.and(new);
            let counted = self.volumes.entry(id.clone()).or_default().entry(node).or_default();
            *counted = counted.and(new);
        }
        self.put(id, node, takes);
    }

    /// The same for one that takes this there, its volumes apart.
    fn put(&mut self, id: &VmId, node: NodeId, takes: Usage) {
        let (Some(known), Some(host)) = (self.vms.get_mut(id), self.hosts.get_mut(&node)) else { return };
        (known.host, known.takes) = (Some(node), takes);
        host.used = host.used.and(takes);
        self.affinity_index.add(id, node, &known.requirements.labels);
        self.load_changed(node);
    }

    /// Hosts and why they will not do, as many as are shown.
    pub(crate) fn refusals(&self, state: &ClusterState, id: &VmId) -> Option<WaitingOn> {
        self.refusals_beside(state, id, making_room(state).get(id).map(Vec::as_slice).unwrap_or_default())
    }

    /// The same, where it is known who makes room for the vm.
    fn refusals_beside(&self, state: &ClusterState, id: &VmId, makers: &[Maker<'_>]) -> Option<WaitingOn> {
        let refused = self.host_refusals(state, id, makers)?;
        let by = state.vms.get(id)?.preempted_by.clone();
        Some(match by {
            Some(by) => WaitingOn::Preempted { by, then: Box::new(refused) },
            None => refused,
        })
    }

    fn host_refusals(&self, state: &ClusterState, id: &VmId, makers: &[Maker<'_>]) -> Option<WaitingOn> {
        if !makers.is_empty() {
            return Some(WaitingOn::FreeCapacity { vms: makers.iter().map(|&(vm, _)| vm.clone()).collect() });
        }
        let (gate, requirements) = (Gate::of(state), &self.vms.get(id)?.requirements);
        let tie = Tie::of(state, id, state.vms.get(id)?);
        if let Some(pin) = &tie.pin {
            let reason = self.verdict(state, gate, pin.node, requirements, &tie).err()?;
            let volumes = pin.volumes.iter().cloned().collect();
            return Some(WaitingOn::Volume { vm: id.clone(), host: name(state, pin.node), volumes, reason });
        }
        let refusal = |(&node, of): (&NodeId, &Node)| {
            let reason = self.verdict(state, gate, node, requirements, &tie).err()?;
            Some(HostRefusal { name: of.name.to_string(), reason })
        };
        let refusals: Vec<_> = state.nodes.iter().take(REFUSALS_SHOWN).filter_map(refusal).collect();
        let others = state.nodes.len().saturating_sub(refusals.len());
        Some(WaitingOn::Host { refusals, others })
    }

    /// Whether a host will do for a vm that is on none.
    fn verdict(
        &self,
        state: &ClusterState,
        gate: Gate,
        node: NodeId,
        requirements: &VmRequirements,
        tie: &Tie,
    ) -> Result<(), RefusalReason> {
        let of = state.nodes.get(&node).ok_or(RefusalReason::Role)?;
        tie.admits(state, node)?;
        match filter::admits(of) {
            Err(RefusalReason::Cordoned) if tie.state_dir == Some(node) => {}
            admitted => admitted?,
        }
        filter::meets(of, &requirements.requirement)?;
        self.has_devices(node, requirements).map_err(RefusalReason::Device)?;
        gate.check(state, node)?;
        let facts = &of.session.as_ref().ok_or(RefusalReason::NoSession)?.facts;
        let used = self.hosts.get(&node).map(|host| host.used).unwrap_or_default();
        facts.capacity().fits(used, requirements.takes.and(tie.new)).map_err(RefusalReason::FreeCapacity)
    }

    /// A host's place among those that will do for a vm that this planner does as if it were not there.
    pub(super) fn score(
        &self,
        state: &ClusterState,
        gate: Gate,
        node: NodeId,
        requirements: &VmRequirements,
        (id, vm): (&VmId, &Vm),
    ) -> Result<(Rank, HostScore), RefusalReason> {
        self.verdict(state, gate, node, requirements, &Tie::of(state, id, vm))?;
        let host = self.hosts.get(&node).ok_or(RefusalReason::Role)?;
        let session = state.nodes.get(&node).and_then(|node| node.session.as_ref());
        let capacity = session.ok_or(RefusalReason::NoSession)?.facts.capacity();
        let free_mib = FreeCapacity { capacity, used: host.used }.free_mib();
        let points =
            score::points(state, &self.affinity_index, requirements, vm).remove(&node).unwrap_or_default();
        // Where nothing new is placed, it goes back only if no other host will do.
        let counts = if host.capacity.is_some() { points.total() } else { i32::MIN };
        let rank = Rank::new(requirements.requirement.strategy, free_mib, node).with(counts);
        Ok((rank, HostScore { points, free_mib, closure: vm.closure_at(node) }))
    }

    /// Something came or went there. Between two choices that happens several times to one host.
    fn load_changed(&mut self, node: NodeId) {
        self.unsorted.insert(node);
    }

    /// Puts the hosts whose load has changed at their place in each order.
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

/// A vm that is being stopped for another one, and its host.
type Maker<'a> = (&'a VmId, NodeId);

/// Who makes room, by whom it is for.
fn making_room(state: &ClusterState) -> BTreeMap<&VmId, Vec<Maker<'_>>> {
    let mut makers: BTreeMap<&VmId, Vec<Maker<'_>>> = BTreeMap::new();
    if state.preemption == Preemption::Off {
        return makers;
    }
    for (id, vm) in state.vms.iter().filter(|(_, vm)| !vm.wanted_there()) {
        if let Some((by, node)) = vm.preempted_by.as_ref().zip(vm.run.host()) {
            makers.entry(by).or_default().push((id, node));
        }
    }
    makers
}

impl Host {
    fn room(&self) -> Option<FreeCapacity> {
        self.capacity.map(|capacity| FreeCapacity { capacity, used: self.used })
    }
}

/// A host's place in the order for a shape; none if it will not do whatever its room is.
fn rank(
    hosts: &BTreeMap<NodeId, Host>,
    state: &ClusterState,
    requirement: &Requirement,
    node: NodeId,
) -> Option<Rank> {
    let (host, of) = (hosts.get(&node)?, state.nodes.get(&node)?);
    filter::meets(of, requirement).ok()?;
    Some(Rank::new(requirement.strategy, host.room()?.free_mib(), node))
}
