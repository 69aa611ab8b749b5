//! The badges of statuses. The colour is never the only difference between two of them.

use blixard_api::v1::{Node, NodeOverview, NodeState, Severity, VmStatus};
use blixard_api::view::{HOST_DOWN, Label, node_status};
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

/// The badge of a status. As in the CLI, its colour follows from its name.
fn named(status: &str) -> Badge {
    let tone = match status {
        "healthy" | "ready" | "succeeded" | "done" | "added" | "current" | "deployed" => GOOD,
        "fetching" | "starting" | "running" | "checking" | "stopping" | "deleting" | "joining"
        | "leaving" | "changed" | "building" | "deploying" => BUSY,
        "pending" | "cordoned" | "draining" | "drained" | "awaiting-promotion" | "reverting" | "warning" => {
            WARNING
        }
        "failed" | "unhealthy" | "paused" | "reverted" | "aborted" | "removed" | "lost" | "unreachable"
        | "critical" | "overdue" | "unprotected" | "build-failed" | "fetch-failed" | "refused"
        | HOST_DOWN => BAD,
        _ => IDLE,
    };
    badge(tone, status)
}

pub(crate) fn of(status: impl Label) -> Badge {
    named(status.label())
}

/// The colour for a number of healthy replicas.
pub(crate) const fn of_share(healthy: u64, replicas: u64) -> &'static str {
    match healthy {
        0 => BAD,
        _ if healthy < replicas => WARNING,
        _ => GOOD,
    }
}

pub(crate) fn severity(severity: Severity) -> Badge {
    named(blixard_api::view::severity(severity))
}

pub(crate) fn vm(status: VmStatus, is_host_down: bool) -> Badge {
    if is_host_down { named(HOST_DOWN) } else { of(status) }
}

pub(crate) fn node(overview: &NodeOverview) -> Badge {
    let node = overview.node.as_ref();
    match node.map_or_default(Node::state) {
        state if overview.down && state != NodeState::Lost => named("unreachable"),
        state => named(node_status(state.label(), node.map_or(0, |node| node.vms))),
    }
}
