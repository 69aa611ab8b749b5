//! Words an event as a sentence, with links to its VM and its node.

use blixard_api::v1::Event;
use maud::{Markup, html};

use crate::view::format::message;
use crate::view::widget::{node_link, vm_link};

/// The detail follows a sentence that has no place for it.
const SENTENCES: &[(&str, &str)] = &[
    ("node-registered", "{node} was registered"),
    ("node-leaving", "{node} is leaving the cluster"),
    ("node-removed", "{node} was removed"),
    ("token-created", "A join token was created"),
    ("token-revoked", "A join token was revoked"),
    ("ca-rotation-begun", "A rotation of the CA began"),
    ("ca-rotated", "The CA was rotated"),
    ("session-opened", "The daemon of {node} connected"),
    ("generation-added", "{vm} got generation {generation}"),
    ("returned", "{vm} was rolled back to generation {generation}"),
    ("desired-set", "{vm} was set to {detail}"),
    ("restart-requested", "A restart of {vm} was requested"),
    ("move-requested", "A move of {vm} away from {node} was requested"),
    ("placed", "{vm} was placed on {node}"),
    ("rebuilt", "{node} rebuilt generation {generation} of {vm}"),
    ("preparing", "{vm} is fetching generation {generation}"),
    ("guest-problem", "{vm} has a problem"),
    ("guest-recovered", "{vm} no longer has a problem"),
    ("standby-set", "The standby host of {vm} changed"),
    ("copied", "{node} reported on prefetching the closure of {vm}"),
    ("phase-reached", "{vm} is {detail}"),
    ("stopped", "{vm} stopped"),
    ("succeeded", "{vm} succeeded"),
    ("failed", "{vm} failed"),
    ("host-lost", "{vm} lost its host"),
    ("node-declared-lost", "{node} was declared lost"),
    ("node-lost", "{node} was lost"),
    ("node-back", "{node} is back"),
    ("node-fenced", "{node} is ready for failover"),
    ("failover-paused", "Failover was paused"),
    ("failover-resumed", "Failover was resumed"),
    ("lease-extended", "The lease of {node} was extended to {detail}"),
    ("admission-set", "{node} is {detail}"),
    ("lease-times-set", "The lease was set to {detail}"),
    ("port-conflict", "{node} has a port conflict"),
    ("port-conflict-ended", "{node} no longer has a conflict on {detail}"),
    ("rebalance-begun", "A rebalance began with {detail}"),
    ("rebalance-ended", "The rebalance ended"),
    ("preemption-set", "Preemption was turned {detail}"),
    ("preempted", "{vm} was preempted {detail}"),
    ("incarnation-begun", "The cluster was recovered as incarnation {detail}"),
    ("deletion-requested", "{vm} is being deleted"),
    ("deleted", "{vm} was deleted"),
    ("volume-deletion-requested", "Volume {detail} of {vm} is being deleted on {node}"),
    ("volume-deleted", "Volume {detail} of {vm} was deleted on {node}"),
    ("volume-forgotten", "Volume {detail} of {vm} was abandoned on {node}"),
    ("secret-set", "Secret {detail} was set"),
    ("secret-deleted", "Secret {detail} was deleted"),
    ("build-failed", "A build failed"),
    ("notification-failed", "A notification could not be sent"),
    ("notification-recovered", "Receiver {detail} works again"),
    ("cluster-backed-up", "The cluster's state was backed up"),
    ("cluster-backup-failed", "The backup of the cluster's state failed"),
    ("policy-applied", "The policy was applied"),
    ("api-token-created", "An API token was created {detail}"),
    ("api-token-renewed", "An API token {detail} was renewed"),
    ("api-token-revoked", "An API token {detail} was revoked"),
    ("task-started", "A run of {vm} began"),
    ("task-skipped", "A run of {vm} was skipped"),
    ("task-cancelled", "A run of {vm} was cancelled"),
    ("task-timed-out", "A run of {vm} timed out"),
    ("update-queued", "{vm} waits for its update"),
    ("update-started", "The update of {vm} began"),
    ("withdrawn", "{vm} was withdrawn from traffic"),
    ("withdrawal-ended", "{vm} is no longer withdrawn from traffic"),
    ("group-changed", "The group of {vm} changed"),
    ("instance-replaced", "A new instance of {vm} took over"),
    ("surge-ended", "The second instance of {vm} was removed"),
    ("scaled", "The group of {vm} was scaled"),
    ("stopped-for-successor", "{vm} was stopped for its successor"),
    ("not-pruned", "{vm} was not pruned"),
    ("domains-set", "The domains of {vm} changed"),
    ("certificate-issued", "{vm} got a certificate for {detail}"),
    ("certificate-failed", "{vm} could not get a certificate"),
    ("operation-begun", "{vm} began {detail}"),
    ("operation-phase-reached", "{vm} continued {detail}"),
    ("operation-succeeded", "{vm} finished {detail}"),
    ("operation-failed", "An operation of {vm} failed"),
    ("operation-cancelled", "An operation of {vm} was cancelled"),
    ("snapshot-deletion-requested", "A snapshot of {vm} is being deleted"),
    ("snapshot-deleted", "A snapshot of {vm} was deleted"),
    ("protection-set", "The backup settings of {vm} changed"),
    ("backup-failed", "The backup of {vm} failed"),
    ("renamed", "The data of {vm} was renamed"),
    ("pinned", "{vm} was pinned to its host"),
    ("unpinned", "{vm} was released from its host"),
    ("data-in-doubt", "{vm} waits for a choice of its data"),
    ("data-chosen", "The data of {vm} was chosen"),
    ("volume-found", "An image of {vm} was found"),
    ("volume-imported", "A disk was imported for {vm}"),
    ("data-warning", "The data of {vm} needs attention"),
    ("trial-ended", "The update of {vm} no longer needs its snapshot"),
    ("gitops-accepted", "A commit was accepted"),
    ("gitops-deployed", "A commit was deployed"),
    ("gitops-failed", "A commit failed"),
    ("gitops-refused", "A commit was refused"),
    ("gitops-fetch-failed", "A repository could not be fetched"),
    ("gitops-recovered", "Repository {detail} works again"),
    ("gitops-paused", "Repository {detail} was paused"),
    ("gitops-resumed", "Repository {detail} was resumed"),
];

pub(super) fn sentence(event: &Event) -> Markup {
    // A newer server may know more kinds.
    let known = SENTENCES.iter().find(|(kind, _)| *kind == event.kind);
    let template = known.map_or("{kind} {vm}", |(_, template)| template);
    let is_said = template.contains("{detail}") || event.detail.is_empty() || event.detail == event.node_name;
    html! {
        span title=(event.kind) {
            @for part in template.split(['{', '}']) {
                @match part {
                    "vm" => (vm_link(&event.vm)),
                    "node" if event.node_name.is_empty() => "a removed node",
                    "node" => (node_link(&event.node_name)),
                    "generation" => (event.generation()),
                    "detail" => (message(&event.detail)),
                    "kind" => (event.kind),
                    text => (text),
                }
            }
            @if !is_said { ": " (message(&event.detail)) }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn detail_stays_text_in_a_sentence() {
        let event = Event {
            kind: "failed".to_owned(),
            vm: "shop/db".to_owned(),
            detail: "<b>{vm}".to_owned(),
            ..Event::default()
        };
        let html = sentence(&event).into_string();
        assert!(html.contains("</a> failed: ") && html.contains("&lt;b&gt;{vm}"), "{html}");
    }
}
