//! The words and colours of statuses. The colour is never the only difference between two of them.

use blixard_proto::v1::{
    DeploymentStatus, DeploymentStepStatus, DiffKind, GenerationOutcome, NodeOverview, NodeState, Severity,
    TaskRunStatus, VmStatus, VmSummary,
};
use maud::{Markup, Render, html};

use super::format::word;

/// CSS classes.
pub(crate) const GOOD: &str = "good";
pub(crate) const BUSY: &str = "busy";
pub(crate) const WARNING: &str = "warning";
pub(crate) const BAD: &str = "bad";
pub(crate) const IDLE: &str = "idle";

pub(crate) struct Badge {
    pub(crate) tone: &'static str,
    pub(crate) text: String,
}

impl Render for Badge {
    fn render(&self) -> Markup {
        html! { span.badge.(self.tone) { (self.text) } }
    }
}

pub(crate) fn badge(tone: &'static str, text: impl Into<String>) -> Badge {
    Badge { tone, text: text.into() }
}

pub(crate) fn severity(severity: Severity) -> Badge {
    if severity == Severity::Critical { badge(BAD, "critical") } else { badge(WARNING, "warning") }
}

pub(crate) fn vm(status: VmStatus) -> Badge {
    let tone = match status {
        VmStatus::Healthy | VmStatus::Succeeded => GOOD,
        VmStatus::Pending => WARNING,
        VmStatus::Unhealthy | VmStatus::Paused | VmStatus::Failed => BAD,
        VmStatus::Stopped | VmStatus::Unspecified => IDLE,
        _ => BUSY,
    };
    badge(tone, word(status.as_str_name(), "VM_STATUS_"))
}

pub(crate) fn vm_summary(summary: &VmSummary) -> Badge {
    if summary.host_down { badge(BAD, "host down") } else { vm(summary.status()) }
}

pub(crate) fn node(overview: &NodeOverview) -> Badge {
    let state = overview.node.as_ref().map(blixard_proto::v1::Node::state).unwrap_or_default();
    let tone = match state {
        NodeState::Lost => BAD,
        _ if overview.down => return badge(BAD, "unreachable"),
        NodeState::Draining if overview.node.as_ref().is_some_and(|node| node.vms == 0) => {
            return badge(WARNING, "drained");
        }
        NodeState::Ready => GOOD,
        NodeState::Cordoned | NodeState::Draining => WARNING,
        _ => BUSY,
    };
    badge(tone, word(state.as_str_name(), "NODE_STATE_"))
}

pub(crate) fn deployment(status: DeploymentStatus) -> Badge {
    let tone = match status {
        DeploymentStatus::Succeeded => GOOD,
        DeploymentStatus::Running => BUSY,
        DeploymentStatus::Paused | DeploymentStatus::AwaitingPromotion | DeploymentStatus::Reverting => {
            WARNING
        }
        DeploymentStatus::Failed | DeploymentStatus::Reverted => BAD,
        _ => IDLE,
    };
    badge(tone, word(status.as_str_name(), "DEPLOYMENT_STATUS_"))
}

pub(crate) fn step(status: DeploymentStepStatus) -> Badge {
    let tone = match status {
        DeploymentStepStatus::Done => GOOD,
        DeploymentStepStatus::Starting | DeploymentStepStatus::Checking => BUSY,
        DeploymentStepStatus::Reverting | DeploymentStepStatus::Reverted => WARNING,
        DeploymentStepStatus::Failed => BAD,
        _ => IDLE,
    };
    badge(tone, word(status.as_str_name(), "DEPLOYMENT_STEP_STATUS_"))
}

pub(crate) fn outcome(outcome: GenerationOutcome) -> Option<Badge> {
    let tone = match outcome {
        GenerationOutcome::Healthy | GenerationOutcome::Succeeded => GOOD,
        GenerationOutcome::Failed => BAD,
        GenerationOutcome::Reverted => WARNING,
        GenerationOutcome::Unproven => IDLE,
        GenerationOutcome::Unspecified => return None,
    };
    Some(badge(tone, word(outcome.as_str_name(), "GENERATION_OUTCOME_")))
}

pub(crate) fn run(status: TaskRunStatus) -> Badge {
    let tone = match status {
        TaskRunStatus::Succeeded => GOOD,
        TaskRunStatus::Pending | TaskRunStatus::Running => BUSY,
        TaskRunStatus::Failed => BAD,
        _ => IDLE,
    };
    badge(tone, word(status.as_str_name(), "TASK_RUN_STATUS_"))
}

pub(crate) fn change(kind: DiffKind) -> Badge {
    let tone = match kind {
        DiffKind::Added => GOOD,
        DiffKind::Removed => BAD,
        _ => BUSY,
    };
    badge(tone, word(kind.as_str_name(), "DIFF_KIND_"))
}
