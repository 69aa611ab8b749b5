//! Events and the audit log, newest first.

mod sentence;

use blixard_api::v1::{Event, ListAuditRequest, RecentEventsRequest};
use maud::{Markup, html};
use tonic::Status;

use super::{Context, Page, PageResult, Visit};
use crate::view::format::{self, message};
use crate::view::listing::PAGE_SIZE;
use crate::view::status::{BAD, GOOD, IDLE, badge};
use crate::view::widget::{self, cells};

const RECENT_EVENTS: u32 = 6;
const AUDITED_CALLS: u32 = 1000;

fn event_table(events: &[Event]) -> Markup {
    let rows =
        events.iter().map(|event| cells![sentence::sentence(event), format::time(event.at_ms), event.by]);
    widget::table(["Event", "Time", "By"], rows)
}

/// The latest events of a VM or a node.
pub(super) async fn recent(visit: &Visit, vm: &str, node: &str) -> Result<Markup, Status> {
    let request = RecentEventsRequest { vm: vm.to_owned(), node: node.to_owned(), ..Default::default() };
    let mut events = visit.api().monitoring().recent_events(request).await?.into_inner().events;
    // Prefetching would crowd out the events of a crashing VM.
    events.retain(|event| !["standby-set", "copied"].contains(&event.kind.as_str()));
    events.truncate(RECENT_EVENTS as usize);
    Ok(html! {
        @if !events.is_empty() {
            .toolbar { h2 { "Recent events" } a href={ "events?q=" (vm) (node) } { "Show all" } }
            (event_table(&events))
        }
    })
}

pub(super) async fn events(visit: Context) -> PageResult {
    let (search, offset) = (visit.listing.search.clone(), visit.listing.offset());
    let request = RecentEventsRequest { search, offset, limit: PAGE_SIZE, ..Default::default() };
    let found = visit.api().monitoring().recent_events(request).await?.into_inner();
    let empty = widget::empty("No events", "Changes of VMs and nodes appear here.");
    let content = html! {
        (widget::heading("Events", "blixard events"))
        (visit.listing.search_box("Search events"))
        (visit.listing.results(found.total, &event_table(&found.events), &empty))
    };
    Ok(Page::new("Events", content))
}

pub(super) async fn audit(visit: Context) -> PageResult {
    let request = ListAuditRequest { limit: AUDITED_CALLS, ..Default::default() };
    let mut log = visit.api().audit().list(request).await?.into_inner();
    log.calls.reverse();
    let (shown, total) = visit.listing.select(&log.calls, |call| {
        format!("{} {} {} {} {}", call.user, call.action, call.object, call.result, call.detail)
    });
    let rows = shown.iter().map(|call| {
        let tone = match call.result.as_str() {
            "ok" => GOOD,
            "refused" | "failed" => BAD,
            _ => IDLE,
        };
        let result = badge(tone, &call.result);
        cells![call.action, format::time(call.at_ms), call.user, result, call.object, message(&call.detail)]
    });
    let table = widget::table(["Action", "Time", "User", "Result", "Object", "Detail"], rows);
    let content = html! {
        (widget::heading("Audit", "blixard audit"))
        (visit.listing.search_box("Search by user, action or object"))
        (visit.listing.results(total, &table, &widget::empty("No audited calls", "Changes and refused calls appear here.")))
        @if log.truncated {
            p.muted { "This page has the newest " (AUDITED_CALLS) " calls. Use " code { "blixard audit" } " for older ones." }
        }
    };
    // Each query parses the whole audit log.
    Ok(Page { is_live: false, ..Page::new("Audit", content) })
}
