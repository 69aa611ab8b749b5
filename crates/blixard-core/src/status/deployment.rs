//! The status of a deployment.

use std::collections::BTreeMap;

use blixard_model::VmId;

use crate::model::{Deployment, DeploymentResult, Failure, Step};
use crate::rollout::frozen::Wait;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeploymentStatus {
    Running,
    Paused,
    AwaitingPromotion,
    Reverting,
    Succeeded,
    Failed,
    Reverted,
    Aborted,
    Superseded,
}

/// `waiting` tells why each VM of the open deployments waits.
pub fn status(number: u64, deployment: &Deployment, waiting: &BTreeMap<VmId, Wait>) -> DeploymentStatus {
    let awaits_promotion = waiting.values().any(|wait| matches!(wait, Wait::Promotion(of) if *of == number));
    let is_reverting = |step: &Step| step.reverts && !step.is_finished();
    match deployment.end.map(|end| end.result) {
        Some(DeploymentResult::Succeeded) => DeploymentStatus::Succeeded,
        Some(DeploymentResult::Failed) => DeploymentStatus::Failed,
        Some(DeploymentResult::Reverted) => DeploymentStatus::Reverted,
        Some(DeploymentResult::Aborted) => DeploymentStatus::Aborted,
        Some(DeploymentResult::Superseded) => DeploymentStatus::Superseded,
        None if deployment.steps.values().any(is_reverting) => DeploymentStatus::Reverting,
        None if deployment.paused => DeploymentStatus::Paused,
        None if awaits_promotion => DeploymentStatus::AwaitingPromotion,
        None => DeploymentStatus::Running,
    }
}

/// Why it has failed, or nothing.
pub fn reason(deployment: &Deployment, is_visible: impl Fn(&VmId) -> bool) -> String {
    match &deployment.failure {
        // The cause may quote the other tenant's spec or host.
        Some(Failure::Vm { vm, .. }) if !is_visible(vm) => "a VM of another tenant failed".to_owned(),
        failure => failure.as_ref().map_or_default(ToString::to_string),
    }
}
