//! Decides to which deployment's trace the work on a VM belongs.
//!
//! A deployment's ID is its trace ID, so nodes add spans without any trace context in the Raft log.

use blixard_model::{DeploymentId, VmId};

use crate::model::{ClusterState, DeploymentKind, StepPhase};

/// The `tracing` target of the spans that the daemon exports. The field `deployment` is the trace ID, `name` replaces
/// the span's name, a non-empty `error` marks a failure, and `discard` drops the span. Other fields become attributes.
pub const TRACE_TARGET: &str = "blixard_trace";
/// The name of the span that is the parent of a deployment's other spans.
pub const ROOT_SPAN: &str = "deploy";
/// Limits the search for a deployment's ID, which delays lease grants. If it fails, the VM's update is not traced.
const OTHER_STEPS_MAX: usize = 32;

/// The deployment in progress that has begun to update the VM. `None` for a rollback.
///
/// The result stays the same until the whole deployment ends, because every change resends a host's assignments.
pub fn deployment_of(state: &ClusterState, vm: &VmId) -> Option<DeploymentId> {
    let (_, record, step) = state.latest_step(vm)?;
    let has_begun = !matches!(step.phase, StepPhase::Waiting | StepPhase::Skipped);
    if record.kind != DeploymentKind::Deploy || !record.is_open() || !has_begun {
        return None;
    }
    // Only generations store the ID. The VM's own may be from an earlier deployment that this one continues.
    std::iter::once((vm, step)).chain(record.steps.iter().take(OTHER_STEPS_MAX)).find_map(|(id, step)| {
        let generation = state.vms.get(id)?.generations.get(&step.after)?;
        (generation.revision == record.revision).then_some(generation.deployment)
    })
}

#[cfg(test)]
mod tests {
    use blixard_model::NodeId;

    use super::*;
    use crate::fencing::assignment::assignments_of;
    use crate::fixture::{Cluster, place, report, running, spec, vm};
    use crate::model::command::{Command, RolloutCommand};
    use crate::model::{HealthStatus, VmReport};

    fn traced(cluster: &Cluster) -> Option<DeploymentId> {
        assignments_of(&cluster.state, NodeId(1)).deployments.get(&vm("web")).copied()
    }

    fn placed() -> Cluster {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.deploy("web", "a", spec(100));
        cluster.ok(place("web", 1, 1));
        cluster
    }

    fn finish(cluster: &mut Cluster, generation: u64) {
        cluster.ok(report(1, "web", 1, running(generation, HealthStatus::Healthy)));
        cluster.ok(Command::Rollout(RolloutCommand::Advance));
    }

    #[test]
    fn restart_after_deployment_is_not_traced() {
        let mut cluster = placed();
        assert_eq!(traced(&cluster), Some(DeploymentId([7; 16])));
        finish(&mut cluster, 1);
        cluster.ok(report(1, "web", 1, VmReport::Stopped));
        cluster.ok(place("web", 1, 2));
        assert_eq!(traced(&cluster), None);
    }

    #[test]
    fn rollback_does_not_extend_earlier_trace() {
        let mut cluster = placed();
        finish(&mut cluster, 1);
        cluster.deploy("web", "b", spec(100));
        finish(&mut cluster, 2);
        cluster.ok(Command::Rollout(RolloutCommand::RollbackVm { vm: vm("web"), generation: None }));
        assert!(cluster.state.open_step(&vm("web")).is_some());
        assert_eq!(traced(&cluster), None);
    }
}
