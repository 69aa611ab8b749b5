//! Why a VM is on its host, or on none.

use blixard_api::v1::ExplainVmRequest;
use blixard_api::v1::node_verdict::Verdict;
use blixard_api::view::{mebibytes, score_reasons};
use maud::html;

use super::VmPage;
use crate::page::{PageResult, node};
use crate::view::format::message;
use crate::view::status::{BUSY, GOOD, IDLE, badge};
use crate::view::widget::{self, cells, node_link};

pub(crate) async fn show(page: VmPage) -> PageResult {
    let (listing, request) = (&page.visit.listing, ExplainVmRequest { vm: page.vm.vm.clone(), stale: true });
    let mut placement = page.visit.api().vms().explain(request).await?.into_inner();
    placement.verdicts.sort_by_key(|candidate| candidate.name != placement.node);
    let (verdicts, total) = listing.select(&placement.verdicts, |candidate| candidate.name.clone());
    let rows = verdicts.iter().filter_map(|candidate| {
        Some(match candidate.verdict.as_ref()? {
            Verdict::Refusal(reason) => {
                cells![node_link(&candidate.name), badge(IDLE, "not eligible"), "", "", message(reason)]
            }
            Verdict::Merit(merit) => {
                let verdict = if candidate.name == placement.node {
                    badge(GOOD, "current host")
                } else {
                    badge(BUSY, "eligible")
                };
                let free = mebibytes(merit.free_memory_mib);
                cells![node_link(&candidate.name), verdict, merit.points, free, score_reasons(merit)]
            }
        })
    });
    let content = html! {
        .toolbar #choice {
            p {
                @if placement.node.is_empty() { "The VM is on no host. " } @else { "The VM is on " (node_link(&placement.node)) ". " }
                @if placement.best.is_empty() { "No node is eligible now." }
                @else if placement.best == placement.node { "The scheduler would choose it again." }
                @else { "The scheduler would now choose " (node_link(&placement.best)) "." }
            }
            (listing.search_box("Search nodes"))
        }
        (listing.results(total, &widget::table(["Node", "Verdict", "Score", "Free memory", "Detail"], rows), &node::none()))
    };
    Ok(page.tab("Placement", "blixard vm explain", &content))
}
