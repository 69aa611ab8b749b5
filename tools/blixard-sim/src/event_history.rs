//! The complete event history, including events that servers have dropped, and the placements that have ended.
//!
//! The simulation driver updates it after every step, from the most advanced server. What watchers and clients
//! received is checked against it. Events are part of the replicated state, which is compared between replicas
//! separately.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_api::v1::Event;
use blixard_convert::event_view;
use blixard_core::model::{Run, Vm};
use blixard_model::{Epoch, NodeId, Revision, VmId};
use blixard_server::StateStore;
use parking_lot::{Mutex, MutexGuard};

use crate::budget::BudgetCheck;
use crate::invariants::InvariantChecker;
use crate::profile::FaultProfile;
use crate::server::value_in;

/// Strips the node name, which is resolved when the event is read and may change.
pub(crate) fn lasting(event: Event) -> Event {
    Event { node_name: String::new(), ..event }
}

/// Clones share the same history.
#[derive(Debug, Clone, Default)]
pub(crate) struct EventHistory(Arc<Mutex<Inner>>);

#[derive(Debug, Default)]
struct Inner {
    up_to: Revision,
    events: Vec<Event>,
    /// Set if one step produced more events than servers retain.
    lost: bool,
    /// The newest ended epoch of each VM.
    over: BTreeMap<VmId, Epoch>,
    /// The newest epoch of any deleted VM.
    retired: Epoch,
    budget: BudgetCheck,
}

impl EventHistory {
    /// Records a server's events that are not yet in the history, and checks the unavailability budget.
    pub(crate) fn record(
        &self,
        state_store: &StateStore,
        invariants: &InvariantChecker,
        profile: &FaultProfile,
    ) {
        let mut inner = self.lock();
        state_store.read(|state| {
            let newest = state.applied.revision();
            if newest <= inner.up_to {
                return;
            }
            match state.events_after(inner.up_to) {
                Ok(events) => inner.events.extend(events.map(|event| lasting(event_view(state, event)))),
                Err(_) => inner.lost = true,
            }
            inner.up_to = newest;
            inner.over = state
                .vms
                .iter()
                .map(|(id, vm)| (state.instance_name(id).for_host(), newest_ended(vm)))
                .collect();
            inner.retired = state.retired_epoch;
            if let Some(violation) = inner.budget.look(state, profile) {
                invariants.violate(violation);
            }
        });
    }

    /// Returns whether a placement has ended. It must never run again.
    pub(crate) fn is_over(&self, vm: &VmId, epoch: Epoch) -> bool {
        let inner = self.lock();
        epoch <= inner.over.get(vm).copied().unwrap_or(inner.retired)
    }

    /// Returns all events in order, or `None` if some were lost.
    pub(crate) fn events(&self) -> Option<Vec<Event>> {
        let inner = self.lock();
        (!inner.lost).then(|| inner.events.clone())
    }

    /// Returns the highest ID of any node that has opened a session.
    pub(crate) fn joined(&self) -> u64 {
        let inner = self.lock();
        let spoken = inner.events.iter().filter(|event| event.kind == "session-opened");
        spoken.filter_map(|event| event.node).max().unwrap_or_default()
    }

    pub(crate) fn removed(&self) -> BTreeSet<NodeId> {
        let inner = self.lock();
        let removed = inner.events.iter().filter(|event| event.kind == "node-removed");
        removed.filter_map(|event| event.node.map(NodeId)).collect()
    }

    /// Returns how often a rollout or a drain stopped a serving replica.
    pub(crate) fn replica_stops(&self) -> usize {
        self.lock().budget.stops
    }

    /// Returns the number of events of this kind.
    pub(crate) fn count(&self, kind: &str) -> usize {
        self.lock().events.iter().filter(|event| event.kind == kind).count()
    }

    /// The values that were written, in order.
    pub(crate) fn values_written(&self) -> Option<Vec<u64>> {
        let value =
            |event: &Event| (event.kind == "node-registered").then(|| value_in(&event.detail)).flatten();
        self.events().map(|events| events.iter().filter_map(value).collect())
    }

    /// Returns the IDs and names of the nodes that existed at a revision.
    pub(crate) fn nodes_at(&self, revision: u64) -> BTreeSet<(u64, String)> {
        let mut nodes = BTreeMap::new();
        for event in self.lock().events.iter().filter(|event| event.revision <= revision) {
            let Some(node) = event.node else { continue };
            match event.kind.as_str() {
                "node-registered" => drop(nodes.insert(node, event.detail.clone())),
                "node-removed" => drop(nodes.remove(&node)),
                _ => {}
            }
        }
        nodes.into_iter().collect()
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.0.lock()
    }
}

fn newest_ended(vm: &Vm) -> Epoch {
    match vm.run {
        Run::Placed { epoch, .. } => Epoch(epoch.0.saturating_sub(1)),
        Run::Unplaced { .. } => vm.last_epoch,
    }
}
