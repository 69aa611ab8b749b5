//! Explains to a plan why a new generation would not be rolled back.

use blixard_model::VmId;
use blixard_model::definition::VmKind;

use crate::model::{ClusterState, HealthHistory, Restart, Vm};
use crate::vm::rules::rollback::RollbackObstacle;

/// The conditions of `rollback_target` that the VM's new target generation does not meet, as warnings.
pub(super) fn rollback_obstacles(state: &ClusterState, id: &VmId) -> Vec<String> {
    let Some(vm) = state.vms.get(id) else { return Vec::new() };
    // A task is never rolled back, so a warning would appear in each of its plans.
    let Some(spec) = state.target_spec(vm).filter(|spec| spec.kind == VmKind::Service) else {
        return Vec::new();
    };
    if !spec.update.rollback {
        return vec!["no automatic rollback: `update.rollback` is false".to_owned()];
    }
    let earlier =
        state.fallback(id, vm).and_then(|(to, before)| Some((to, before, state.specs.get(&before.spec)?)));
    let Some((to, before, then)) = earlier else {
        return vec!["no automatic rollback: no earlier generation was ever healthy".to_owned()];
    };
    let differs = spec != then;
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
                return state.has_same_volumes(id, spec, then).then_some(reason);
            }
            RollbackObstacle::HostUnfit => (differs, "the VM's host cannot run it"),
            RollbackObstacle::TenantLimits => (differs, "the tenant's quota or `allow` forbids it"),
        };
        (needs_check && obstacle.applies(state, id, spec, before, then)).then_some(reason)
    };
    let reasons = RollbackObstacle::ALL.into_iter().filter_map(explain);
    reasons.map(|reason| format!("no automatic rollback to generation {to}: {reason}")).collect()
}

/// Why a generation that has never been healthy stays, although an earlier one was.
pub(crate) fn skipped_rollback(state: &ClusterState, id: &VmId, vm: &Vm) -> Vec<String> {
    let is_unproven =
        vm.target_generation().is_some_and(|tried| tried.health_history != HealthHistory::EverHealthy);
    let is_wanted = state.target_spec(vm).is_some_and(|spec| spec.update.rollback);
    if is_unproven && is_wanted && state.fallback(id, vm).is_some() {
        rollback_obstacles(state, id)
    } else {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use blixard_model::Definition;
    use blixard_model::definition::VolumeKind;

    use super::{rollback_obstacles, skipped_rollback};
    use crate::fixture::{
        Cluster, definition, deploy, place, policy, report, running, spec, starting, vm, volume,
    };
    use crate::model::HealthStatus;

    fn with_web(health: HealthStatus) -> Cluster {
        with_spec(spec(200), health)
    }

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

    fn after(health: HealthStatus, spec: Definition) -> String {
        let mut cluster = with_web(health);
        cluster.deploy("web", "b", spec);
        obstacles(&cluster)
    }

    #[test]
    fn ordinary_change_has_no_obstacle() {
        assert_eq!(after(HealthStatus::Healthy, spec(300)), "");
    }

    #[test]
    fn rollback_needs_healthy_generation() {
        assert!(after(HealthStatus::Pending, spec(200)).ends_with("was ever healthy"));
    }

    #[test]
    fn disabled_rollback_is_reported() {
        let mut disabled = spec(200);
        disabled.update.rollback = false;
        assert!(after(HealthStatus::Healthy, disabled).ends_with("`update.rollback` is false"));
    }

    #[test]
    fn removed_volume_blocks_rollback() {
        let mut cluster = with_spec(with_volume(), HealthStatus::Healthy);
        cluster.deploy("web", "b", spec(200));
        assert_eq!(obstacles(&cluster), "no automatic rollback to generation 1: the volumes differ");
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
        let mut cluster = with_web(HealthStatus::Healthy);
        cluster.ok(deploy(vec![definition("web", "b", spec(100))]));
        cluster.ok(policy(r#"{"tenants":{"default":{"quota":{"memoryMib":150}}}}"#));
        assert!(obstacles(&cluster).contains("quota"));
    }
}
