//! The domains of the ingress.

use blixard_api::v1::{IngressDomain, ListDomainsRequest};
use blixard_api::view::{Label as _, domain_clients};
use maud::{Markup, html};

use super::{Context, Page, PageResult};
use crate::view::format::{message, time};
use crate::view::status::{BAD, WARNING, badge, of_share};
use crate::view::widget::{self, cells, optional, url_link, vm_name};

pub(super) async fn list(visit: Context) -> PageResult {
    let listed = visit.api().network().list_domains(ListDomainsRequest { stale: true }).await?.into_inner();
    let (shown, total) = visit.listing.select(&listed.domains, |site| format!("{} {}", site.domain, site.vm));
    let table = widget::table(
        ["URL", "Healthy", "VM", "Clients", "Certificate", "Expires", "Problem"],
        shown.into_iter().map(row),
    );
    let empty = widget::empty("No domains", "Set `blixard.vm.ports.NAME.domains` in your flake.");
    let content = html! {
        (widget::heading("Domains", "blixard ingress list"))
        @for problem in &listed.problems { p { (badge(WARNING, "warning")) " " (message(problem)) } }
        (visit.listing.search_box("Search by domain or VM"))
        (visit.listing.results(total, &table, &empty))
    };
    Ok(Page::new("Domains", content))
}

fn row(site: &IngressDomain) -> [Markup; 7] {
    let route = site.route.clone().unwrap_or_default();
    // Without its sign-in, a site serves no user, however many replicas are healthy.
    let tone = if route.error.is_empty() { of_share(site.healthy_replicas, site.replicas) } else { BAD };
    let target = html! {
        @if route.redirect_to.is_empty() {
            a href={ "vms/" (site.vm) } { (vm_name(&site.vm)) }
        } @else {
            "to " (message(&route.redirect_to))
        }
    };
    let problems = html! {
        @if !route.error.is_empty() { div { (message(&route.error)) } }
        @if !site.error.is_empty() {
            (message(&site.error))
            @if site.next_attempt_at_ms > 0 { " (next attempt: " (time(site.next_attempt_at_ms)) ")" }
        }
    };
    cells![
        url_link(&site.url),
        badge(tone, format!("{} of {}", site.healthy_replicas, site.replicas)),
        target,
        html! { (domain_clients(site)) @for note in &route.guard_notes { div.muted { (message(note)) } } },
        site.source().label(),
        optional((site.expires_at_ms > 0).then(|| time(site.expires_at_ms))),
        problems
    ]
}
