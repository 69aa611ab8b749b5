//! Converts the records of deployments to their client API form.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::model::{ClusterState, Deployment, DeploymentKind, Step, StepPhase};
use blixard_core::rollout::frozen::Wait;
use blixard_core::status::deployment::{reason, status};
use blixard_model::VmId;
use blixard_model::settings::OnFailure;

use crate::v1::{self, DeploymentStepStatus};

/// Converts a record with the VMs for which `is_visible` is true. `waiting` tells why each waiting VM waits.
pub fn deployment_view(
    state: &ClusterState,
    number: u64,
    deployment: &Deployment,
    waiting: &BTreeMap<VmId, Wait>,
    is_visible: impl Fn(&VmId) -> bool,
) -> v1::DeploymentRecord {
    let (kind, undoes_from, restores) = match deployment.kind {
        DeploymentKind::Deploy => (v1::DeploymentKind::Deploy, None, None),
        DeploymentKind::Rollback { from, to } => (v1::DeploymentKind::Rollback, Some(from), to),
        DeploymentKind::VmRollback => (v1::DeploymentKind::VmRollback, None, None),
        DeploymentKind::Secret { goes_back: false } => (v1::DeploymentKind::Secret, None, None),
        DeploymentKind::Secret { goes_back: true } => (v1::DeploymentKind::SecretRollback, None, None),
        DeploymentKind::Scale => (v1::DeploymentKind::Scale, None, None),
    };
    let visible = deployment.steps.iter().filter(|(vm, _)| is_visible(vm));
    let steps: Vec<_> = visible.map(|(vm, step)| step_view(vm, step, waiting.get(vm))).collect();
    let tenants: BTreeSet<_> = deployment.vms().filter(|vm| is_visible(vm)).map(VmId::tenant).collect();
    v1::DeploymentRecord {
        number,
        kind: kind.into(),
        status: crate::deployment_status_to(status(number, deployment, waiting)).into(),
        source: deployment.source.to_string(),
        flake_name: deployment.named.as_ref().map_or_default(|named| named.name.to_string()),
        commit: deployment.commit.clone().unwrap_or_default(),
        by: deployment.by.map_or_default(|by| by.named(state)),
        started_at_ms: deployment.started.0,
        ended_at_ms: deployment.end.map(|end| end.at.0),
        reason: reason(deployment, &is_visible),
        revert_all: deployment.on_failure == OnFailure::RevertAll,
        undoes_from,
        restores,
        vms: steps.len() as u64,
        vms_done: steps.iter().filter(|step| step.status() == DeploymentStepStatus::Done).count() as u64,
        steps,
        notes: None,
        control_denied: false,
        tenants: tenants.iter().map(ToString::to_string).collect(),
        removed: deployment.removed.iter().filter(|vm| is_visible(vm)).map(ToString::to_string).collect(),
    }
}

fn step_view(vm: &VmId, step: &Step, wait: Option<&Wait>) -> v1::DeploymentStep {
    let status = match step.phase {
        StepPhase::Failed => DeploymentStepStatus::Failed,
        StepPhase::Skipped => DeploymentStepStatus::Skipped,
        StepPhase::Superseded => DeploymentStepStatus::Superseded,
        StepPhase::Done if step.reverts => DeploymentStepStatus::Reverted,
        StepPhase::Done => DeploymentStepStatus::Done,
        _ if step.reverts => DeploymentStepStatus::Reverting,
        StepPhase::Waiting => DeploymentStepStatus::Waiting,
        StepPhase::Started { .. } => DeploymentStepStatus::Starting,
        StepPhase::Healthy { .. } => DeploymentStepStatus::Checking,
    };
    let wait = if step.phase == StepPhase::Waiting { wait.map(ToString::to_string) } else { None };
    let before = step.before.or(step.renamed.as_ref().map(|renamed| renamed.generation));
    v1::DeploymentStep {
        wave: 0,
        canary: false,
        vm: vm.to_string(),
        renamed_from: step.renamed.as_ref().map_or_default(|renamed| renamed.from.to_string()),
        generation_before: before.map(|number| number.0),
        generation: step.after.0,
        status: status.into(),
        reason: step.cause.as_ref().map(ToString::to_string).or(wait).unwrap_or_default(),
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::model::{Cause, Failure};
    use blixard_core::time::UnixMillis;
    use blixard_model::{GenerationNumber, Revision};

    use super::*;

    fn id(name: &str) -> VmId {
        name.parse().unwrap()
    }

    /// `blog/db` is done, and `shop/web` waits.
    fn deployment() -> Deployment {
        let (before, after) = (Some(GenerationNumber(1)), GenerationNumber(2));
        let step = |phase| Step {
            is_settings_only: false,
            renamed: None,
            released: None,
            before,
            after,
            phase,
            reverts: false,
            deleted: false,
            cause: None,
        };
        Deployment {
            notes: Vec::new(),
            is_resolved: false,
            guard_wait: None,
            has_later_records: false,
            kept: Vec::new(),
            kind: DeploymentKind::Deploy,
            source: "git+https://example.org/infra".parse().unwrap(),
            named: None,
            commit: None,
            by: None,
            started: UnixMillis(1),
            revision: Revision(1),
            on_failure: OnFailure::RevertVm,
            paused: false,
            promoted: BTreeSet::new(),
            failure: None,
            end: None,
            steps: [(id("blog/db"), step(StepPhase::Done)), (id("shop/web"), step(StepPhase::Waiting))]
                .into(),
            removed: vec![id("blog/web-3")],
        }
    }

    #[test]
    fn record_hides_other_tenants() {
        let cause = Cause::Reported("blog is out of memory".to_owned());
        let failed = Deployment { failure: Some(Failure::Vm { vm: id("blog/db"), cause }), ..deployment() };
        let is_in_shop = |vm: &VmId| vm.tenant().as_str() == "shop";
        let view = deployment_view(&ClusterState::default(), 7, &failed, &BTreeMap::new(), is_in_shop);
        assert!(!format!("{view:?}").contains("blog"), "{view:?}");
        assert_eq!((view.vms, view.vms_done, view.reason.as_str()), (1, 0, "a VM of another tenant failed"));
    }

    #[test]
    fn only_own_canaries_await_promotion() {
        let waiting = [(id("shop/web"), Wait::Promotion(7))].into();
        let view =
            |number| deployment_view(&ClusterState::default(), number, &deployment(), &waiting, |_| true);
        assert_eq!(view(7).status(), v1::DeploymentStatus::AwaitingPromotion);
        assert_eq!(view(7).steps[1].reason, Wait::Promotion(7).to_string());
        assert_eq!(view(8).status(), v1::DeploymentStatus::Running);
    }

    #[test]
    fn reverted_vms_do_not_count_as_done() {
        let mut deployment = deployment();
        deployment.steps.values_mut().for_each(|step| step.reverts = true);
        let view = deployment_view(&ClusterState::default(), 7, &deployment, &BTreeMap::new(), |_| true);
        let steps: Vec<_> = view.steps.iter().map(v1::DeploymentStep::status).collect();
        assert_eq!(steps, [DeploymentStepStatus::Reverted, DeploymentStepStatus::Reverting]);
        assert_eq!((view.status(), view.vms_done), (v1::DeploymentStatus::Reverting, 0));
    }
}
