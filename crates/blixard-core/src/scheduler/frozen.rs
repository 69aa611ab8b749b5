//! Whether the VMs that a new generation displaces would find other hosts, as the scheduler of version 9 decides that.
//!
//! The result only accepts or rejects a command. The current scheduler chooses the real hosts later.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::{LABEL_VM, Strategy};
use blixard_model::{Definition, NodeId, VmId};

use super::rules::host::{self, Gate, HostRequirement};
use super::rules::pinning::{Pinning, stored_name};
use crate::model::rejection::Rejection;
use crate::model::{ClosurePresence, ClusterState, NoDevice, Node, Preemption, Run, Unplaced, Usage, Vm};
use crate::time::UnixMillis;
use crate::vm::rules::retry::backoff;
use crate::vm::state::pending::{HostRefusal, RefusalReason, WaitingOn};

/// The score of a matched preference or affinity, and the penalty for each VM to avoid.
const RULE_POINTS: i64 = 10;
/// Number of nodes whose refusals a rejection stores.
const REFUSALS_STORED: usize = 8;

/// Finds a host for each VM in `leaving`, after the pending VMs and the earlier moves.
///
/// The rejection names the first VM that no host can run. If no reason can be given, that VM stays where it is instead.
pub(crate) fn destinations(
    state: &ClusterState,
    leaving: &[VmId],
    now: UnixMillis,
) -> Result<Vec<Option<NodeId>>, Rejection> {
    let mut trial = Trial::new(state);
    trial.place_pending(now);
    let leaving = leaving.iter().filter_map(|id| state.vms.get_key_value(id));
    leaving.filter_map(|(id, vm)| Guest::new(state, id, vm)).map(|guest| trial.move_away(&guest)).collect()
}

/// A VM that needs a host.
struct Guest<'a> {
    id: &'a VmId,
    vm: &'a Vm,
    spec: &'a Definition,
    requirement: HostRequirement,
    pinning: Pinning,
}

impl<'a> Guest<'a> {
    fn new(state: &'a ClusterState, id: &'a VmId, vm: &'a Vm) -> Option<Self> {
        let spec = state.target_spec(vm)?;
        let requirement = HostRequirement::of_generation(state, vm.target_generation()?, spec);
        Some(Self { id, vm, spec, requirement, pinning: Pinning::of(state, id, vm) })
    }
}

/// What an affinity rule, or the spreading of replicas, selects a VM by.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Selector<'a> {
    Name(VmId),
    Label(&'a str, &'a str),
    Group(&'a VmId),
}

/// The hosts with their VMs, as they would be after the decisions so far.
struct Trial<'a> {
    state: &'a ClusterState,
    gate: Gate,
    used: BTreeMap<NodeId, Usage>,
    /// The devices of the VMs that have any, by host.
    devices: BTreeMap<NodeId, BTreeMap<&'a VmId, BTreeSet<String>>>,
    /// Number of selected VMs on each host.
    selected: BTreeMap<Selector<'a>, BTreeMap<NodeId, i64>>,
    /// The VMs that are being stopped for each VM with a higher priority, with their hosts.
    victims: BTreeMap<&'a VmId, Vec<(&'a VmId, NodeId)>>,
}

impl<'a> Trial<'a> {
    fn new(state: &'a ClusterState) -> Self {
        let mut trial = Self {
            state,
            gate: Gate::of(state),
            used: state.usage_by_host(),
            devices: BTreeMap::new(),
            selected: BTreeMap::new(),
            victims: BTreeMap::new(),
        };
        for (id, vm) in &state.vms {
            let Some(node) = vm.run.host() else { continue };
            trial.index(id, vm, node, 1, state.devices_of(vm));
            let is_victim = state.preemption == Preemption::On && !vm.should_keep_placement();
            if let Some(by) = vm.preempted_by.as_ref().filter(|_| is_victim) {
                trial.victims.entry(by).or_default().push((id, node));
            }
        }
        trial
    }

    /// Adds a VM to a host's counts (`change` is 1), or removes it (-1), and replaces its devices there.
    fn index(&mut self, id: &'a VmId, vm: &'a Vm, node: NodeId, change: i64, devices: BTreeSet<String>) {
        let labels = self.state.target_spec(vm).into_iter().flat_map(|spec| &spec.labels);
        let labels = labels.map(|(key, value)| Selector::Label(key, value));
        let group = vm.rollout.group.as_ref().map(Selector::Group);
        for selector in labels.chain(group).chain([Selector::Name(id.clone())]) {
            *self.selected.entry(selector).or_default().entry(node).or_default() += change;
        }
        let holders = self.devices.entry(node).or_default();
        holders.remove(id);
        holders.extend((!devices.is_empty()).then_some((id, devices)));
    }

    fn place(&mut self, guest: &Guest<'a>, node: NodeId) {
        let used = self.used.entry(node).or_default();
        *used = used.plus(guest.spec).and(guest.pinning.new);
        self.index(guest.id, guest.vm, node, 1, guest.requirement.devices.clone());
    }

    fn place_pending(&mut self, now: UnixMillis) {
        let state = self.state;
        let is_due = |vm: &Vm| vm.run.host().is_none() && vm.wanted() && backoff(state, vm, now).is_none();
        let pending = state.vms.iter().filter(|(_, vm)| is_due(vm));
        let mut pending: Vec<_> = pending.filter_map(|(id, vm)| Guest::new(state, id, vm)).collect();
        pending.sort_by_key(|guest| {
            Reverse((guest.spec.placement.priority, state.volumes_on(guest.id, guest.spec).is_some()))
        });
        for guest in pending {
            let reserved = || Some(self.victims.get(guest.id)?.first()?.1);
            if let Some(node) = self.choose(&guest).or_else(reserved) {
                self.place(&guest, node);
            }
        }
    }

    fn move_away(&mut self, guest: &Guest<'a>) -> Result<Option<NodeId>, Rejection> {
        let Guest { id, vm, .. } = *guest;
        let Some(from) = vm.run.host() else { return Ok(None) };
        let before = self.used.get(&from).copied().unwrap_or_default();
        self.used.insert(from, before.without(self.state.usage_of(id, vm)));
        self.index(id, vm, from, -1, BTreeSet::new());
        if let Some(node) = self.choose(guest) {
            self.place(guest, node);
            return Ok(Some(node));
        }
        let Some(waiting) = self.refusals(guest) else {
            self.used.insert(from, before);
            self.index(id, vm, from, 1, self.state.devices_of(vm));
            return Ok(None);
        };
        let waiting = match vm.preempted_by.clone() {
            Some(by) => WaitingOn::Preempted { by, then: Box::new(waiting) },
            None => waiting,
        };
        Err(Rejection::NoPlace { vm: id.clone(), waiting: Box::new(waiting) })
    }

    /// The host with the highest score, or one that has the closure and is about as good.
    fn choose(&self, guest: &Guest<'a>) -> Option<NodeId> {
        let is_eligible = |node: &NodeId| self.free_mib(guest, *node).is_ok();
        if let Some(pin) = &guest.pinning.pin {
            return Some(pin.node).filter(is_eligible);
        }
        let open = self.state.nodes.iter().filter(|(_, node)| host::admits(node).is_ok());
        let rated = open.filter_map(|(&id, node)| {
            let free_mib = self.free_mib(guest, id).ok()?;
            let room = if guest.spec.placement.strategy == Strategy::Spread {
                free_mib
            } else {
                u64::MAX - free_mib
            };
            Some(Rating { score: self.score(guest, id, node), room, node: Reverse(id), free_mib })
        });
        let rated: Vec<Rating> = rated.collect();
        let Some(best) = rated.iter().max() else { return guest.pinning.previous_host.filter(is_eligible) };
        let may_prefer_copy = !(guest.vm.balances && guest.vm.moves_from.is_some());
        let is_close = |other: &&Rating| {
            let is_within_half =
                best.free_mib.max(other.free_mib) <= best.free_mib.min(other.free_mib).saturating_mul(2);
            may_prefer_copy && other.score == best.score && is_within_half
        };
        let copies = rated.iter().filter(is_close).map(|other| (guest.vm.closure_at(other.node.0), other));
        let copy = copies.filter(|(closure, _)| *closure != ClosurePresence::No).max();
        Some(copy.map_or(best, |(_, rating)| rating).node.0)
    }

    /// The free memory of an eligible host.
    fn free_mib(&self, guest: &Guest<'_>, id: NodeId) -> Result<u64, RefusalReason> {
        let node = self.state.nodes.get(&id).ok_or(RefusalReason::Role)?;
        guest.pinning.admits(self.state, id)?;
        match host::admits(node) {
            Err(RefusalReason::Cordoned) if guest.pinning.previous_host == Some(id) => {}
            admitted => admitted?,
        }
        host::meets(node, &guest.requirement)?;
        for (&vm, held) in self.devices.get(&id).into_iter().flatten() {
            if let Some(device) = held.intersection(&guest.requirement.devices).next() {
                return Err(RefusalReason::Device(NoDevice::Taken {
                    device: device.clone(),
                    vm: vm.clone(),
                }));
            }
        }
        self.gate.check(self.state, id)?;
        let capacity = node.session.as_ref().ok_or(RefusalReason::NoSession)?.facts.capacity();
        let used = self.used.get(&id).copied().unwrap_or_default();
        capacity.fits(used, guest.pinning.new.plus(guest.spec)).map_err(RefusalReason::FreeCapacity)?;
        Ok(capacity.memory_mib.saturating_sub(used.memory_mib))
    }

    fn score(&self, guest: &Guest<'a>, id: NodeId, node: &Node) -> i64 {
        let Guest { vm, spec: Definition { placement, .. }, .. } = *guest;
        let count = |selector: Selector<'a>| {
            self.selected.get(&selector).and_then(|hosts| hosts.get(&id)).copied().unwrap_or(0)
        };
        let selects = |(key, value): (&'a String, &'a String)| match (key == LABEL_VM).then(|| value.parse())
        {
            Some(Ok(name)) => count(Selector::Name(name)),
            _ => count(Selector::Label(key, value)),
        };
        let preferred =
            placement.preferences.iter().map(|rule| i64::from(rule.holds(node.label(&rule.label))));
        let near = placement.affinity.iter().map(|rule| selects(rule).min(1));
        let apart = placement.anti_affinity.iter().map(selects);
        let apart = apart.chain(vm.rollout.group.as_ref().map(|group| count(Selector::Group(group))));
        let history = match &vm.run {
            _ if vm.last_host != Some(id) => -25 * i64::from(vm.failed_on.contains(&id)),
            _ if vm.moves_from == Some(id) => -50,
            Run::Unplaced { why: Unplaced::Failed { generation, .. } } if *generation == vm.target => -50,
            Run::Unplaced { why: Unplaced::Lost { .. } } => 0,
            Run::Unplaced { .. } | Run::Placed { .. } => 5,
        };
        RULE_POINTS * (preferred.chain(near).sum::<i64>() - apart.sum::<i64>()) + history
    }

    fn refusals(&self, guest: &Guest<'_>) -> Option<WaitingOn> {
        if let Some(victims) = self.victims.get(guest.id) {
            return Some(WaitingOn::FreeCapacity {
                vms: victims.iter().map(|&(vm, _)| vm.clone()).collect(),
            });
        }
        if let Some(pin) = &guest.pinning.pin {
            return Some(WaitingOn::Volume {
                vm: guest.id.clone(),
                host: stored_name(self.state, pin.node),
                volumes: pin.volumes.iter().cloned().collect(),
                reason: self.free_mib(guest, pin.node).err()?,
                backup: crate::data::state::LastBackup::Unknown,
            });
        }
        let refusals = self.state.nodes.iter().take(REFUSALS_STORED).filter_map(|(&id, node)| {
            Some(HostRefusal { name: node.name.to_string(), reason: self.free_mib(guest, id).err()? })
        });
        let refusals: Vec<_> = refusals.collect();
        Some(WaitingOn::Host { others: self.state.nodes.len() - refusals.len(), refusals })
    }
}

/// An eligible host. Greater is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rating {
    score: i64,
    /// The free memory, or its complement if the VM's strategy packs hosts.
    room: u64,
    node: Reverse<NodeId>,
    free_mib: u64,
}

#[cfg(test)]
mod tests;
