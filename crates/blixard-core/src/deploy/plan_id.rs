//! The ID of a plan: a hash of the VMs to deploy or prune, and of their current generations and settings.
//!
//! A deployment computes the ID again and compares it, so no plan is ever stored.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::settings::OnFailure;
use blixard_model::{Settings, Sha256Hash, VmId};
use serde_json::{Value, json};

use super::spec_diff;
use crate::model::ClusterState;
use crate::model::command::{DeployRollout, VmDefinition};

/// Returns the ID, as 16 hexadecimal digits, of the plan that deploys `vms` and prunes `removed`.
pub fn plan_id(
    state: &ClusterState,
    vms: &[VmDefinition],
    removed: &BTreeSet<VmId>,
    rollout: &DeployRollout,
) -> String {
    let current = |id: &VmId| {
        let Some(vm) = state.vms.get(id) else { return Value::Null };
        // The revision distinguishes a VM that was deleted and deployed again, whose numbers start at 1 again.
        let newest = vm.generations.last_key_value().map(|(number, newest)| (number, newest.revision));
        let owner = vm.named.as_ref().map_or_else(|| vm.source.to_string(), |named| named.name.to_string());
        let settings = state.settings_in_force(id);
        let kept = spec_diff::kept(state, state.workload_of(id), &settings);
        let kept: Vec<_> = kept.into_iter().map(|change| (change.key, change.before)).collect();
        if settings == Settings::default() && kept.is_empty() {
            json!([owner, vm.target, newest, vm.deletion])
        } else {
            json!([owner, vm.target, newest, vm.deletion, settings.digest(), kept])
        }
    };
    let deployed = vms.iter().map(|definition| {
        let VmDefinition { vm, closure, system, spec, .. } = definition;
        (vm.to_string(), json!([current(vm), closure.closure_digest, system, spec.to_legacy()]))
    });
    let pruned =
        removed.iter().chain(rollout.data.renames.values()).map(|id| (id.to_string(), json!([current(id)])));
    let vms: BTreeMap<_, _> = deployed.chain(pruned).collect();
    let DeployRollout { settings, on_failure, protection, routes, .. } = rollout;
    let plan = if !routes.is_empty() {
        json!(["blixard-plan-v1", vms, settings, on_failure, protection, routes])
    } else if !protection.is_empty() {
        json!(["blixard-plan-v1", vms, settings, on_failure, protection])
    } else if settings.is_empty() && *on_failure == OnFailure::default() {
        json!(["blixard-plan-v1", vms])
    } else {
        json!(["blixard-plan-v1", vms, settings, on_failure])
    };
    let plan = if rollout.data.settings.is_empty() { plan } else { json!([plan, rollout.data.settings]) };
    let plan = if rollout.guarded_paths.is_empty() { plan } else { json!([plan, rollout.guarded_paths]) };
    let plan = if rollout.check_options.is_empty() { plan } else { json!([plan, rollout.check_options]) };
    let hash = Sha256Hash::of(plan.to_string().as_bytes());
    format!("{:016x}", u64::from_be_bytes(hash.0.first_chunk().copied().unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::{Cluster, definition, delete, spec, vm};

    fn id(cluster: &Cluster, runner: &str, memory_mib: u64, removed: &[&str]) -> String {
        let removed = removed.iter().copied().map(vm).collect();
        let vms = [definition("web", runner, spec(memory_mib))];
        plan_id(&cluster.state, &vms, &removed, &DeployRollout::default())
    }

    #[test]
    fn id_covers_runner_spec_and_pruned_vms() {
        let cluster = Cluster::with_hosts(&[]);
        let ids = [("a", 100, &[][..]), ("b", 100, &[]), ("a", 200, &[]), ("a", 100, &["db"])];
        let ids = ids.map(|(runner, memory_mib, removed)| id(&cluster, runner, memory_mib, removed));
        assert_eq!(BTreeSet::from(ids).len(), 4);
    }

    #[test]
    fn only_affected_vms_make_plan_stale() {
        let mut cluster = Cluster::with_hosts(&[]);
        cluster.deploy("web", "a", spec(100));
        cluster.deploy("db", "a", spec(100));
        let plain = id(&cluster, "z", 100, &[]);
        let pruning = id(&cluster, "z", 100, &["db"]);
        cluster.deploy("db", "b", spec(100));
        assert_eq!(id(&cluster, "z", 100, &[]), plain);
        assert_ne!(id(&cluster, "z", 100, &["db"]), pruning);
        cluster.deploy("web", "b", spec(100));
        assert_ne!(id(&cluster, "z", 100, &[]), plain);
    }

    #[test]
    fn recreated_vm_makes_plan_stale() {
        let mut cluster = Cluster::with_hosts(&[]);
        cluster.deploy("web", "a", spec(100));
        let before = id(&cluster, "z", 100, &[]);
        cluster.ok(delete("web"));
        cluster.deploy("web", "b", spec(100));
        assert_ne!(id(&cluster, "z", 100, &[]), before);
    }
}
