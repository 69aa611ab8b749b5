//! Explains to a plan why a new generation would not be rolled back.

use blixard_model::VmId;

use crate::model::{ClusterState, Restart, Vm};
use crate::vm::rules::rollback::{NoFallback, RollbackObstacle};

/// The conditions of `rollback_target` that the VM's new target generation does not meet, as warnings.
pub(super) fn rollback_obstacles(state: &ClusterState, id: &VmId) -> Vec<String> {
    let Some(vm) = state.vms.get(id) else { return Vec::new() };
    let fallback = match state.rollback_candidate(id, vm) {
        Ok(fallback) => fallback,
        // A task is never rolled back, so a warning would appear in each of its plans.
        Err(NoFallback::NotAService) => return Vec::new(),
        Err(NoFallback::Disabled) => {
            return vec!["no automatic rollback: `update.rollback` is false".to_owned()];
        }
        Err(NoFallback::NeverHealthy) => {
            return vec!["no automatic rollback: no earlier generation was ever healthy".to_owned()];
        }
    };
    let differs = fallback.target_spec != fallback.spec;
    // A new volume also ends the placement, but the VM may then return to the same host.
    let moves = vm.restart == Restart::Leaves;
    let explain = |obstacle: RollbackObstacle| {
        // Several checks visit every VM. Skip them in the common case that only the runner changes.
        let (needs_check, reason) = match obstacle {
            RollbackObstacle::WasTask => (true, "it is a task"),
            RollbackObstacle::OtherVolumes => (true, "the volumes differ"),
            RollbackObstacle::ResourceTaken => (differs, "another VM takes one of its exclusive resources"),
            RollbackObstacle::HostUnfit if moves => {
                let reason = "the VM moves, and the new host may be unable to run it";
                return state.has_same_volumes(id, fallback.target_spec, fallback.spec).then_some(reason);
            }
            RollbackObstacle::HostUnfit => (differs, "the VM's host cannot run it"),
            RollbackObstacle::TenantLimits => (differs, "the tenant's quota or `allow` forbids it"),
        };
        (needs_check && fallback.has(obstacle, state, id)).then_some(reason)
    };
    let reasons = RollbackObstacle::ALL.into_iter().filter_map(explain);
    reasons
        .map(|reason| format!("no automatic rollback to generation {}: {reason}", fallback.number))
        .collect()
}

/// Why a generation that has never been healthy stays, although an earlier one was.
pub(crate) fn skipped_rollback(state: &ClusterState, id: &VmId, vm: &Vm) -> Vec<String> {
    let is_due = !vm.target_was_healthy() && state.rollback_candidate(id, vm).is_ok();
    if is_due { rollback_obstacles(state, id) } else { Vec::new() }
}

#[cfg(test)]
mod tests {
    use blixard_model::Definition;
    use blixard_model::definition::VolumeKind;

    use super::{rollback_obstacles, skipped_rollback};
    use crate::fixture::{Cluster, place, policy, report, running, spec, starting, vm, volume};
    use crate::model::HealthStatus;

    fn with_volume() -> Definition {
        Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..spec(200) }
    }

    fn with_spec(spec: Definition, health: HealthStatus) -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("web", "a", spec);
        cluster.ok(place("web", 1, 1));
        cluster.ok(report(1, "web", 1, starting(1)));
        cluster.ok(report(1, "web", 1, running(1, health)));
        cluster
    }

    /// Also checks that the warnings agree with the decision of `apply`.
    fn obstacles(cluster: &Cluster) -> String {
        let found = rollback_obstacles(&cluster.state, &vm("web"));
        assert_eq!(found.is_empty(), cluster.state.rollback_target(&vm("web"), cluster.vm("web")).is_some());
        found.join("\n")
    }

    #[test]
    fn warning_names_the_unmet_condition() {
        use HealthStatus::{Healthy, Pending};
        let mut disabled = spec(200);
        disabled.update.rollback = false;
        for (first, health, second, expected) in [
            (spec(200), Healthy, spec(300), ""),
            (spec(200), Pending, spec(200), "no automatic rollback: no earlier generation was ever healthy"),
            (spec(200), Healthy, disabled, "no automatic rollback: `update.rollback` is false"),
            (with_volume(), Healthy, spec(200), "no automatic rollback to generation 1: the volumes differ"),
        ] {
            let mut cluster = with_spec(first, health);
            cluster.deploy("web", "b", second);
            assert_eq!(obstacles(&cluster), expected);
        }
    }

    #[test]
    fn only_a_possible_rollback_counts_as_skipped() {
        for (health, reasons) in [(HealthStatus::Healthy, 1), (HealthStatus::Pending, 0)] {
            let mut cluster = with_spec(with_volume(), health);
            cluster.deploy("web", "b", spec(200));
            assert_eq!(skipped_rollback(&cluster.state, &vm("web"), cluster.vm("web")).len(), reasons);
        }
    }

    #[test]
    fn reduced_quota_blocks_rollback() {
        let mut cluster = with_spec(spec(200), HealthStatus::Healthy);
        cluster.deploy("web", "b", spec(100));
        cluster.ok(policy(r#"{"tenants":{"default":{"quota":{"memoryMib":150}}}}"#));
        assert!(obstacles(&cluster).contains("quota"));
    }
}
