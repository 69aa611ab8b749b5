//! The domains of the ingress.

use blixard_api::v1::{IngressDomain, ListDomainsRequest};
use blixard_view::Label as _;
use maud::{Markup, html};

use super::{Context, Page, PageResult};
use crate::view::format::{message, time};
use crate::view::status::{WARNING, badge, of_share};
use crate::view::widget::{self, cells, optional, url_link, vm_name};

pub(super) async fn list(visit: Context) -> PageResult {
    let listed = visit.api().network().list_domains(ListDomainsRequest { stale: true }).await?.into_inner();
    let (shown, total) = visit.listing.select(&listed.domains, |site| format!("{} {}", site.domain, site.vm));
    let table = widget::table(
        ["URL", "Healthy", "VM", "Certificate", "Expires", "Problem"],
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

fn row(site: &IngressDomain) -> [Markup; 6] {
    let tone = of_share(site.healthy_replicas, site.replicas);
    cells![
        url_link(&site.url),
        badge(tone, format!("{} of {}", site.healthy_replicas, site.replicas)),
        html! { a href={ "vms/" (site.vm) } { (vm_name(&site.vm)) } },
        site.source().label(),
        optional((site.expires_at_ms > 0).then(|| time(site.expires_at_ms))),
        message(&site.error)
    ]
}
