//! The badges of statuses. The colour is never the only difference between two of them.

use blixard_proto::v1::{
    DeploymentStatus, DeploymentStepStatus, DiffKind, GenerationOutcome, NodeOverview, NodeState, Severity,
    TaskRunStatus, VmStatus, VmSummary,
};
use blixard_view::{HOST_DOWN, Label as _, node_status};
use maud::{Markup, Render, html};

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
    badge(if severity == Severity::Critical { BAD } else { WARNING }, blixard_view::severity(severity))
}

pub(crate) fn vm(status: VmStatus) -> Badge {
    let tone = match status {
        VmStatus::Healthy | VmStatus::Succeeded => GOOD,
        VmStatus::Pending => WARNING,
        VmStatus::Unhealthy | VmStatus::Paused | VmStatus::Failed => BAD,
        VmStatus::Stopped | VmStatus::Unspecified => IDLE,
        _ => BUSY,
    };
    badge(tone, status.label())
}

pub(crate) fn vm_summary(summary: &VmSummary) -> Badge {
    if summary.host_down { badge(BAD, HOST_DOWN) } else { vm(summary.status()) }
}

pub(crate) fn node(overview: &NodeOverview) -> Badge {
    let node = overview.node.as_ref();
    let state = node.map(blixard_proto::v1::Node::state).unwrap_or_default();
    let tone = match state {
        NodeState::Lost => BAD,
        _ if overview.down => return badge(BAD, "unreachable"),
        NodeState::Ready => GOOD,
        NodeState::Cordoned | NodeState::Draining => WARNING,
        _ => BUSY,
    };
    badge(tone, node_status(state.label(), node.map_or(0, |node| node.vms)))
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
    badge(tone, status.label())
}

pub(crate) fn step(status: DeploymentStepStatus) -> Badge {
    let tone = match status {
        DeploymentStepStatus::Done => GOOD,
        DeploymentStepStatus::Starting | DeploymentStepStatus::Checking => BUSY,
        DeploymentStepStatus::Reverting | DeploymentStepStatus::Reverted => WARNING,
        DeploymentStepStatus::Failed => BAD,
        _ => IDLE,
    };
    badge(tone, status.label())
}

pub(crate) fn outcome(outcome: GenerationOutcome) -> Option<Badge> {
    let tone = match outcome {
        GenerationOutcome::Healthy | GenerationOutcome::Succeeded => GOOD,
        GenerationOutcome::Failed => BAD,
        GenerationOutcome::Reverted => WARNING,
        GenerationOutcome::Unproven => IDLE,
        GenerationOutcome::Unspecified => return None,
    };
    Some(badge(tone, outcome.label()))
}

pub(crate) fn run(status: TaskRunStatus) -> Badge {
    let tone = match status {
        TaskRunStatus::Succeeded => GOOD,
        TaskRunStatus::Pending | TaskRunStatus::Running => BUSY,
        TaskRunStatus::Failed => BAD,
        _ => IDLE,
    };
    badge(tone, status.label())
}

pub(crate) fn change(kind: DiffKind) -> Badge {
    let tone = match kind {
        DiffKind::Added => GOOD,
        DiffKind::Removed => BAD,
        _ => BUSY,
    };
    badge(tone, kind.label())
}
