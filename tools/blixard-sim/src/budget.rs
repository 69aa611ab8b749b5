//! The unavailability budget: rollouts and drains together never stop more replicas than `update.maxParallel`.
//!
//! The check does not use the product's own count. It notes each replica that goes out of service by a decision of the
//! cluster, until the replica is back. Replicas that fail by themselves, or lose their host, are not counted.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::model::{ClusterState, HealthStatus, Phase, Run, Vm};
use blixard_types::{GenerationNumber, VmId};
use serde_json::{Value, json};

use crate::invariants::Violation;
use crate::profile::{BrokenRule, FaultProfile};

/// The number of the VM that has replicas.
pub(crate) const GROUP: u64 = 1;
pub(crate) const REPLICAS: u64 = 3;
const MAX_PARALLEL: usize = 1;

/// Turns one VM into a group.
pub(crate) fn adapt_spec(profile: &FaultProfile, vm: u64, spec: &mut Value) {
    let Some(spec) = spec.as_object_mut().filter(|_| profile.has_replicas && vm == GROUP) else { return };
    let update = if profile.broken == Some(BrokenRule::ExceedsBudget) {
        json!({ "maxParallel": REPLICAS, "minHealthyMs": 300 })
    } else {
        json!({ "maxParallel": MAX_PARALLEL, "canary": 1, "minHealthyMs": 300 })
    };
    let keys = [("replicas", json!(REPLICAS)), ("update", update), ("health", json!({ "activeForMs": 200 }))];
    spec.extend(keys.map(|(key, value)| (key.to_owned(), value)));
}

/// Follows the replicas through successive states.
#[derive(Debug, Default)]
pub(crate) struct BudgetCheck {
    /// The generation with which each replica served in the previous state.
    serving: BTreeMap<VmId, GenerationNumber>,
    stopped: BTreeSet<VmId>,
    /// How often a serving replica was stopped on purpose.
    pub(crate) stops: usize,
}

impl BudgetCheck {
    pub(crate) fn look(&mut self, state: &ClusterState) -> Option<Violation> {
        let replicas = state.vms.iter().filter(|(_, vm)| vm.rollout.group.is_some());
        for (id, vm) in replicas {
            let is_withdrawn = state.rollouts.withdrawn.contains_key(id);
            let before = self.serving.remove(id);
            if state.is_offline(vm) || !vm.wanted() {
                self.stopped.remove(id);
            } else if is_healthy(vm) && !is_withdrawn {
                self.stopped.remove(id);
                self.serving.insert(id.clone(), vm.target);
            } else if let Some(generation) = before {
                let is_replaced = vm.target != generation && vm.rollback.is_none();
                if is_withdrawn || is_replaced || vm.moves_from.is_some() {
                    self.stopped.insert(id.clone());
                    self.stops += 1;
                }
            }
        }
        (self.stopped.len() > MAX_PARALLEL).then(|| Violation::OverBudget {
            replicas: self.stopped.iter().map(ToString::to_string).collect(),
        })
    }
}

fn is_healthy(vm: &Vm) -> bool {
    let healthy = Phase::Running { generation: vm.target, health: HealthStatus::Healthy };
    vm.should_keep_placement() && matches!(&vm.run, Run::Placed { phase, .. } if *phase == healthy)
}
