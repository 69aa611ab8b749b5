//! The unavailability budget: rollouts and drains together never stop more replicas than `update.maxParallel`.
//!
//! The check does not use the product's own count. It notes each replica that goes out of service by a decision of the
//! cluster, until the replica is back. Replicas that fail by themselves, or lose their host, are not counted.
//! A group that surges has no budget: it may stop no serving replica.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::model::{ClusterState, HealthStatus, Phase, Run, Vm};
use blixard_model::{GenerationNumber, VmId};
use serde_json::{Value, json};

use crate::invariants::Violation;
use crate::profile::{BrokenRule, Changes, FaultProfile};

/// The number of the VM that has replicas.
pub(crate) const GROUP: u64 = 1;
pub(crate) const REPLICAS: u64 = 3;
const MAX_PARALLEL: usize = 1;
/// The number of the single VM that may surge.
const SINGLE: u64 = 2;
pub(crate) const SECRET: &str = "key";

/// Turns one VM into a group.
pub(crate) fn adapt_spec(profile: &FaultProfile, vm: u64, spec: &mut Value) {
    let Some(spec) = spec.as_object_mut() else { return };
    let surges = profile.changes == Changes::Surging && profile.broken != Some(BrokenRule::ExceedsBudget);
    if surges && vm == SINGLE {
        spec.insert("update".to_owned(), json!({ "strategy": "surge" }));
    }
    if !profile.has_replicas || vm != GROUP {
        return;
    }
    if profile.changes != Changes::Runners {
        spec.insert("secrets".to_owned(), json!([SECRET]));
    }
    let mut update = if profile.broken == Some(BrokenRule::ExceedsBudget) {
        json!({ "maxParallel": REPLICAS, "minHealthyMs": 300 })
    } else {
        json!({ "maxParallel": MAX_PARALLEL, "canary": 1, "minHealthyMs": 300 })
    };
    if surges && let Some(update) = update.as_object_mut() {
        update.insert("strategy".to_owned(), json!("surge"));
    }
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
    pub(crate) fn look(&mut self, state: &ClusterState, profile: &FaultProfile) -> Option<Violation> {
        let replicas = state.vms.iter().filter(|(_, vm)| vm.rollout.group.is_some());
        for (id, vm) in replicas {
            let is_withdrawn = state.rollouts.withdrawn.contains_key(id);
            let before = self.serving.remove(id);
            if state.is_offline(vm) || !vm.wanted() {
                self.stopped.remove(id);
            } else if !is_withdrawn && let Some(generation) = serving(vm) {
                self.stopped.remove(id);
                self.serving.insert(id.clone(), generation);
            } else if let Some(generation) = before {
                let is_replaced =
                    !is_like_target(vm, generation) && vm.rollback.is_none() && !boots_again(vm, generation);
                if is_withdrawn || is_replaced || vm.moves_from.is_some() {
                    self.stopped.insert(id.clone());
                    self.stops += 1;
                }
            }
        }
        let limit = if profile.changes == Changes::Surging { 0 } else { MAX_PARALLEL };
        (self.stopped.len() > limit).then(|| Violation::OverBudget {
            replicas: self.stopped.iter().map(ToString::to_string).collect(),
        })
    }
}

/// The generation with which a VM is healthy, unless it is about to stop or to get another runner or secret.
fn serving(vm: &Vm) -> Option<GenerationNumber> {
    let Run::Placed { phase: Phase::Running { generation, health: HealthStatus::Healthy }, .. } = vm.run
    else {
        return None;
    };
    (vm.should_keep_placement() && is_like_target(vm, generation)).then_some(generation)
}

/// Whether the host has found the guest stopped. A rollout may then replace it before this check sees the next state.
fn boots_again(vm: &Vm, served: GenerationNumber) -> bool {
    matches!(vm.run, Run::Placed { phase: Phase::Starting { generation }, .. } if generation == served)
}

/// The workload's generations differ in their runner, their secret or a label.
fn is_like_target(vm: &Vm, generation: GenerationNumber) -> bool {
    let guest = |number| vm.generations.get(&number).map(|one| (&one.closure, one.secrets_at));
    guest(generation) == guest(vm.target)
}
