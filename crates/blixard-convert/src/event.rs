//! Converts cluster events to their client API form.

use blixard_core::model::{ClusterState, Eligibility, Event, EventKind, HealthStatus, Phase};
use blixard_model::{Epoch, NodeId, VmId, VolumeName};

use crate::v1;

/// In other cluster managers, a fenced node has been reset.
const FENCED: &str = "its leases begin; nothing was stopped or reset";

/// Converts an event to its client API form.
pub fn event_view(state: &ClusterState, event: &Event) -> v1::Event {
    let by = event.by.map_or_default(|by| by.named(state));
    let view = base_view(event);
    let node = view.node.and_then(|node| state.nodes.get(&NodeId(node)));
    let node_name = match (&event.kind, node) {
        (EventKind::NodeRemoved { name, .. }, None) => name.to_string(),
        (_, node) => node.map_or_default(|node| node.name.to_string()),
    };
    v1::Event { by, node_name, ..view }
}

#[expect(clippy::too_many_lines, reason = "one arm for each kind of event")]
fn base_view(event: &Event) -> v1::Event {
    let of = |kind: &str| v1::Event {
        revision: event.revision.0,
        at_ms: event.at.0,
        kind: kind.to_owned(),
        ..v1::Event::default()
    };
    let node = |kind: &str, node: NodeId| v1::Event { node: Some(node.0), ..of(kind) };
    let vm = |kind: &str, vm: &VmId| v1::Event { vm: vm.to_string(), ..of(kind) };
    let run = |kind: &str, id: &VmId, epoch: Epoch| v1::Event { epoch: Some(epoch.0), ..vm(kind, id) };
    let disk =
        |kind, id, volume: &VolumeName, node: &NodeId| with(on(vm(kind, id), *node), volume.to_string());
    match &event.kind {
        EventKind::NodeRegistered { node: id, name } => with(node("node-registered", *id), name.to_string()),
        EventKind::NodeLeaving { node: id, name } => with(node("node-leaving", *id), name.to_string()),
        EventKind::NodeRemoved { node: id, name } => with(node("node-removed", *id), name.to_string()),
        EventKind::TokenCreated { .. } => of("token-created"),
        EventKind::TokenRevoked => of("token-revoked"),
        EventKind::CaRotationBegun => of("ca-rotation-begun"),
        EventKind::CaRotated => of("ca-rotated"),
        EventKind::SessionOpened { node: id } => node("session-opened", *id),
        EventKind::GenerationAdded { vm: id, generation } => {
            v1::Event { generation: Some(generation.0), ..vm("generation-added", id) }
        }
        EventKind::Rollback { vm: id, from, to, reason } => v1::Event {
            generation: Some(to.0),
            detail: format!("from generation {from}: {reason}"),
            ..vm("returned", id)
        },
        EventKind::DesiredSet { vm: id, desired } => {
            with(vm("desired-set", id), format!("{desired:?}").to_lowercase())
        }
        EventKind::RestartRequested { vm: id } => vm("restart-requested", id),
        EventKind::MoveRequested { vm: id, node } => on(vm("move-requested", id), *node),
        EventKind::Placed { vm: id, node, epoch } => on(run("placed", id, *epoch), *node),
        EventKind::Rebuilt { vm: id, generation, node } => {
            v1::Event { generation: Some(generation.0), node: Some(node.0), ..vm("rebuilt", id) }
        }
        EventKind::Preparing { vm: id, epoch, generation, last_error } => v1::Event {
            generation: Some(generation.0),
            detail: last_error.clone().unwrap_or_default(),
            ..run("preparing", id, *epoch)
        },
        EventKind::GuestProblems { vm: id, epoch, summary } => v1::Event {
            detail: summary.clone().unwrap_or_default(),
            ..run(if summary.is_some() { "guest-problem" } else { "guest-recovered" }, id, *epoch)
        },
        EventKind::StandbySet { vm: id, node } => {
            v1::Event { node: node.map(|node| node.0), ..vm("standby-set", id) }
        }
        EventKind::Prefetched { vm: id, node, generation, last_error } => v1::Event {
            generation: Some(generation.0),
            detail: last_error.clone().unwrap_or_default(),
            ..on(vm("copied", id), *node)
        },
        EventKind::PhaseReached { vm: id, epoch, phase } => {
            let (generation, detail) = phase_view(phase);
            v1::Event { generation, detail, ..run("phase-reached", id, *epoch) }
        }
        EventKind::Stopped { vm: id, epoch } => run("stopped", id, *epoch),
        EventKind::Succeeded { vm: id, epoch } => run("succeeded", id, *epoch),
        EventKind::Failed { vm: id, epoch, reason } => {
            let kind = event.kind.kill_reason().map_or("failed", |_| "stopped");
            v1::Event { detail: reason.to_string(), ..run(kind, id, *epoch) }
        }
        EventKind::HostLost { vm: id, epoch } => run("host-lost", id, *epoch),
        EventKind::NodeDeclaredLost { node: id } => node("node-declared-lost", *id),
        EventKind::NodeLost { node: id } => node("node-lost", *id),
        EventKind::NodeBack { node: id } => node("node-back", *id),
        EventKind::NodeFenced { node: id } => with(node("node-fenced", *id), FENCED.to_owned()),
        EventKind::FailoverPaused { server } => {
            v1::Event { node: server.map(|id| id.0), ..of("failover-paused") }
        }
        EventKind::FailoverResumed => of("failover-resumed"),
        EventKind::LeaseExtended { node: id, lease_ms } => {
            with(node("lease-extended", *id), format!("{lease_ms} ms"))
        }
        EventKind::EligibilitySet { node: id, eligibility } => {
            with(node("admission-set", *id), eligibility_view(eligibility))
        }
        EventKind::LeaseTimingsSet { timings } => {
            with(of("lease-times-set"), format!("{} ms", timings.lease_ms))
        }
        EventKind::PortConflict { node: id, conflict } => {
            with(node("port-conflict", *id), conflict.to_string())
        }
        EventKind::PortConflictEnded { node: id, conflict } => {
            with(node("port-conflict-ended", *id), format!("port {}/{}", conflict.port, conflict.protocol))
        }
        EventKind::RebalanceBegun { moves } => {
            with(of("rebalance-begun"), blixard_model::text::count(*moves, "move"))
        }
        EventKind::RebalanceEnded => of("rebalance-ended"),
        EventKind::PreemptionSet { preemption } => {
            with(of("preemption-set"), format!("{preemption:?}").to_lowercase())
        }
        EventKind::Preempted { vm: id, by } => with(vm("preempted", id), format!("for {by}")),
        EventKind::IncarnationBegun { incarnation } => with(of("incarnation-begun"), incarnation.to_string()),
        EventKind::DeletionRequested { vm: id } => vm("deletion-requested", id),
        EventKind::Deleted { vm: id } => vm("deleted", id),
        EventKind::VolumeDeletionRequested { vm, volume, node } => {
            disk("volume-deletion-requested", vm, volume, node)
        }
        EventKind::VolumeDeleted { vm, volume, node } => disk("volume-deleted", vm, volume, node),
        EventKind::VolumeForgotten { vm, volume, node } => disk("volume-forgotten", vm, volume, node),
        EventKind::SecretSet { secret, version } => with(of("secret-set"), format!("{secret} v{version}")),
        EventKind::SecretDeleted { secret } => with(of("secret-deleted"), secret.to_string()),
        EventKind::Task { vm: id, change } => vm(change.event_name(), id),
        EventKind::Rollout { vm: id, change } => vm(change.event_name(), id),
        EventKind::Ingress { vm: id, change } => {
            let (kind, detail) = super::ingress::change_view(change);
            with(vm(kind, id), detail)
        }
        EventKind::Data { vm: id, change } => {
            let (kind, detail) = super::data::change_view(change);
            with(vm(kind, id), detail)
        }
        EventKind::Gitops { name, change } => {
            let (kind, detail) = super::gitops::change_view(change);
            with(of(kind), if detail.is_empty() { name.to_string() } else { format!("{name}: {detail}") })
        }
        EventKind::BuildFailed { number, reason } => {
            with(of("build-failed"), format!("build {number}: {reason}"))
        }
        EventKind::Delivery { name, error: Some(error) } => {
            with(of("notification-failed"), format!("{name}: {error}"))
        }
        EventKind::Delivery { name, error: None } => with(of("notification-recovered"), name.to_string()),
        EventKind::ClusterBackedUp { has_failed: false } => of("cluster-backed-up"),
        EventKind::ClusterBackedUp { has_failed: true } => of("cluster-backup-failed"),
        EventKind::PolicyApplied => of("policy-applied"),
        EventKind::ApiTokenCreated { user } => with(of("api-token-created"), format!("for {user}")),
        EventKind::ApiTokenRenewed { user } => with(of("api-token-renewed"), format!("of {user}")),
        EventKind::ApiTokenRevoked { user } => with(of("api-token-revoked"), format!("of {user}")),
    }
}

fn with(event: v1::Event, detail: String) -> v1::Event {
    v1::Event { detail, ..event }
}

fn on(event: v1::Event, node: NodeId) -> v1::Event {
    v1::Event { node: Some(node.0), ..event }
}

fn eligibility_view(eligibility: &Eligibility) -> String {
    match eligibility {
        Eligibility::Open => "open".to_owned(),
        Eligibility::Cordoned => "cordoned".to_owned(),
        Eligibility::Draining { max_parallel, .. } => format!("draining, {max_parallel} at a time"),
    }
}

fn phase_view(phase: &Phase) -> (Option<u64>, String) {
    match phase {
        Phase::Assigned => (None, "assigned".to_owned()),
        Phase::Fetching { generation } => (Some(generation.0), "fetching".to_owned()),
        Phase::Starting { generation } => (Some(generation.0), "starting".to_owned()),
        Phase::Running { generation, health } => {
            let detail = match health {
                HealthStatus::Pending => "running".to_owned(),
                HealthStatus::Healthy => "healthy".to_owned(),
                HealthStatus::Unhealthy { reason } => format!("unhealthy: {reason}"),
            };
            (Some(generation.0), detail)
        }
    }
}
