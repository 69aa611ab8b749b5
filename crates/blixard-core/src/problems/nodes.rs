//! Problems of the quorum, the nodes, the ingress and the receivers.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use blixard_model::NodeId;
use blixard_model::definition::Claim;
use blixard_model::text::one_line;

use super::{
    ClusterView, Kind, LASTING_MS, MAINTENANCE_MS, Measurements, Problem, Problems, Severity, is_lost,
};
use crate::model::{Eligibility, Feature, Node};
use crate::network::map::NetworkMap;
use crate::status::ingress::{certificate_problem, ingress_problems, sign_in_problem};
use crate::time::CLOCKS_DIFFER_MS;
use crate::vm::state::pending::rough_age;

pub(super) fn find(view: &ClusterView<'_>, found: &mut Problems) {
    found.open.extend(failover(view));
    unsupported(view, found);
    bridged_twins(view, found);
    if view.grants.admin {
        duties(view, found);
    }
    for (id, node) in &view.state.nodes {
        if view.is_down(*id) {
            if !view.observed.old_servers.contains_key(&node.name) {
                found.add(down(view, *id, node));
            }
            found.undecided(Kind::Replication, &node.name);
        } else if view.observed.unreplicated.contains(id) {
            let address = node.address.as_ref().map_or_default(|address| format!(" at {address}"));
            let summary = format!("runs, but receives no log: the leader cannot reach it{address}");
            let problem = Problem::of_node(Kind::Replication, &node.name, summary, "cluster status");
            found.add(problem.with(Severity::Critical).held(LASTING_MS));
        }
    }
    network(view, found);
    if view.grants.admin {
        receivers(view, found);
    }
}

fn unsupported(view: &ClusterView<'_>, found: &mut Problems) {
    let Err(error) = view.state.require_everywhere(Feature::Changes) else { return };
    let effect = if view.state.machine_version.is_supported() {
        "deployments are refused"
    } else {
        "changes are refused, and an upgraded leader runs no schedule, backup, GitOps or notification"
    };
    let hint = error.with_dead_servers(|node| view.is_down(node)).hint();
    let summary = format!("the upgrade is not finished, so {effect}; {hint}");
    found.add(Problem::of_cluster(Kind::Node, summary, "node list").held(MAINTENANCE_MS));
}

fn failover(view: &ClusterView<'_>) -> Option<Problem> {
    let pause = view.state.pause.as_ref()?;
    let (cause, command) = if pause.by_operator {
        ("by an operator".to_owned(), "cluster failover resume")
    } else {
        let servers: Vec<_> = pause.for_servers.iter().map(|server| view.state.name_of(*server)).collect();
        (format!("for the restart of {}", servers.join(", ")), "cluster status")
    };
    let summary = format!("failover is paused {cause}, so the VMs of a dead host are not moved");
    Some(Problem::of_cluster(Kind::Failover, summary, command).held(MAINTENANCE_MS))
}

fn down(view: &ClusterView<'_>, id: NodeId, node: &Node) -> Problem {
    let (summary, hold_ms) =
        if is_lost(view.state, node) { ("is lost", 0) } else { ("does not respond", LASTING_MS) };
    // `node show` needs a quorum.
    let command = if view.observed.stale.is_some() {
        "cluster status".to_owned()
    } else {
        format!("node show {}", node.name)
    };
    let is_maintained = node.eligibility != Eligibility::Open && view.state.vms.on(id).is_empty();
    Problem::of_node(Kind::Node, &node.name, summary, &command)
        .with(Severity::Critical)
        .held(if is_maintained { MAINTENANCE_MS } else { hold_ms })
}

pub(super) fn host_networks(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    // A bridge can have a problem while the cluster network is off, and `network check` then refuses.
    let command = if view.state.network.range.is_some() { "network check" } else { "doctor" };
    for (id, node) in &view.state.nodes {
        // Without a quorum, the missing nodes also look like faults of the tunnel.
        if view.observed.stale.is_none()
            && let Some(measured) = measured.get(id)
        {
            for problem in &measured.network_problems {
                let summary = format!("has a network problem: {}", one_line(problem));
                found.add(Problem::of_node(Kind::Network, &node.name, summary, command).held(LASTING_MS / 2));
            }
        } else {
            found.undecided(Kind::Network, &node.name);
        }
    }
}

/// Compares each clock with the median, so that the result is the same on a server whose own clock is wrong.
pub(super) fn clocks(view: &ClusterView<'_>, measured: &Measurements, found: &mut Problems) {
    let mut offsets = Vec::new();
    for (id, node) in &view.state.nodes {
        match measured.get(id).and_then(|measured| measured.clock_ahead_ms) {
            Some(ahead_ms) => offsets.push((ahead_ms, &node.name)),
            None => found.undecided(Kind::Clock, &node.name),
        }
    }
    offsets.sort();
    let Some(&(median_ms, reference)) = offsets.get(offsets.len() / 2) else { return };
    for (ahead_ms, name) in offsets {
        let skew_ms = ahead_ms.abs_diff(median_ms);
        if skew_ms <= CLOCKS_DIFFER_MS {
            continue;
        }
        let amount =
            if skew_ms < 120_000 { format!("{} seconds", skew_ms / 1000) } else { rough_age(skew_ms) };
        let direction = if ahead_ms > median_ms { "ahead of" } else { "behind" };
        let summary = format!(
            "has a clock that is {amount} {direction} that of {reference}; check the time service on both"
        );
        found.add(Problem::of_node(Kind::Clock, name, summary, "doctor").held(LASTING_MS));
    }
}

fn network(view: &ClusterView<'_>, found: &mut Problems) {
    let state = view.state;
    let published = LazyCell::new(|| NetworkMap::of(state).published_ports());
    for (node, conflict) in state.network.conflicts() {
        if !view.is_down(node) && published.contains(&(conflict.protocol, conflict.port)) {
            let summary = format!("has a conflict: {conflict}");
            let name = state.name_of(node);
            found.add(Problem::of_node(Kind::PortConflict, &name, summary, "network check").held(LASTING_MS));
        }
    }
    for summary in ingress_problems(state) {
        // Every domain may be down.
        let problem = Problem::of_cluster(Kind::Ingress, format!("ingress: {summary}"), "ingress list");
        found.add(problem.held(LASTING_MS / 2));
    }
    let mut guarded = BTreeSet::new();
    for site in state.ingress.sites().filter(|site| {
        state.ingress.guards_of(*site).iter().any(|guard| guard.auth().is_some())
            && guarded.insert((site.workload, site.port))
    }) {
        let Some(reason) = sign_in_problem(state, site) else { continue };
        let summary = format!("{}: {reason}", site.location());
        let problem = Problem::of_cluster(Kind::Ingress, summary, "ingress list").about(&site.location());
        found.add(problem.in_tenant(site.workload.tenant()).with(Severity::Critical).held(LASTING_MS / 2));
    }
    for site in state.ingress.domains() {
        let Some(reason) = certificate_problem(state, site.domain, view.now) else { continue };
        let summary = format!("the certificate for {} has a problem: {reason}", site.domain);
        let problem = Problem::of_cluster(Kind::Certificate, summary, "ingress list");
        found.add(problem.about(site.domain).in_tenant(site.workload.tenant()));
    }
}

fn receivers(view: &ClusterView<'_>, found: &mut Problems) {
    for (name, receiver) in &view.state.receivers {
        let summary = match (&receiver.error, &receiver.heartbeat_error) {
            (Some(error), _) => format!("cannot send notifications to {name}: {error}"),
            (None, Some(error)) => format!("cannot send the heartbeat of {name}: {error}"),
            (None, None) => continue,
        };
        let problem = Problem::of_cluster(Kind::Receiver, summary, &format!("notification test {name}"));
        found.add(problem.about(name).held(MAINTENANCE_MS));
    }
}

fn duties(view: &ClusterView<'_>, found: &mut Problems) {
    for duty in &view.observed.unproven_duties {
        found.undecided(Kind::Duty, duty);
    }
    let leader = view.observed.leader.and_then(|id| view.state.nodes.get(&id));
    let leader = leader.map_or_else(|| "the leader".to_owned(), |node| format!("node {}", node.name));
    for (duty, error) in &view.observed.failing_duties {
        let summary = format!(
            "the leader's duty {duty} keeps failing: {error}; see `journalctl -u blixardd` on {leader}"
        );
        let problem = Problem::of_cluster(Kind::Duty, summary, "cluster status");
        found.add(problem.about(duty).held(LASTING_MS));
    }
}

/// VMs may share a MAC address only while no host has a default bridge, but a host can get one later.
fn bridged_twins(view: &ClusterView<'_>, found: &mut Problems) {
    let state = view.state;
    let has_bridge =
        |node: &&Node| node.session.as_ref().is_some_and(|session| session.facts.settings().bridge.is_some());
    let mut owners = BTreeMap::new();
    for (id, node) in state.nodes.iter().filter(|(_, node)| has_bridge(node)) {
        for (name, vm) in state.vms.on(*id) {
            for claim in state.host_claims_of(vm).into_iter().filter(|claim| matches!(claim, Claim::Mac(_))) {
                let Some(twin) = owners.insert(claim.clone(), name) else { continue };
                let summary = format!(
                    "has VM {name} on its bridge, and VM {twin} has {claim} too; change one, or remove `host.bridge`"
                );
                let command = format!("node show {}", node.name);
                found.add(Problem::of_node(Kind::Network, &node.name, summary, &command).held(LASTING_MS));
            }
        }
    }
}
