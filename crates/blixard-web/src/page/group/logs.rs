//! The logs of a group's replicas, merged by time.

use axum::extract::{Path, Query};
use blixard_api::v1::LogsRequest;
use futures_util::TryStreamExt as _;
use futures_util::future::join_all;
use maud::{Markup, html};
use serde::Deserialize;
use tonic::{Code, Status};

use super::GroupPage;
use crate::error::within;
use crate::page::vm::access::{journal_command, journal_form, journal_subject, labelled_line, read_journal};
use crate::page::{Context, PART_TIMEOUT, Page, PageResult, Visit};
use crate::view::format::message;
use crate::view::widget::{self, vm_link};

const LINES: u16 = 200;
/// Each replica costs one API call per update, which counts against the user's rate limit.
const REPLICAS_MAX: usize = 16;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct GroupLogQuery {
    /// Show the journal of this systemd unit or pattern instead of the console. An empty one selects the whole journal.
    unit: Option<String>,
}

/// The times and texts of a replica's last lines on its current host.
async fn read(visit: &Visit, vm: &str, unit: Option<&str>) -> Result<Vec<(u64, String)>, Status> {
    if let Some(unit) = unit {
        return read_journal(visit, vm, unit, LINES.into()).await;
    }
    let request = LogsRequest { vm: vm.to_owned(), tail: Some(LINES.into()), ..LogsRequest::default() };
    let lines = visit.api().vms().logs(request).await?;
    lines.into_inner().map_ok(|line| (line.at_ms, line.text)).try_collect().await
}

pub(crate) async fn show(
    visit: Context,
    Path(path): Path<(String, String)>,
    Query(source): Query<GroupLogQuery>,
) -> PageResult {
    let (page, unit) = (GroupPage::load(&visit, path).await?, source.unit.as_deref().map(str::trim));
    let command = unit.map_or_else(|| "blixard vm logs -f".to_owned(), journal_command);
    let tenant = page.id.tenant().as_str();
    // The server checks the role too, but it would audit one refusal for each replica.
    if visit.role_in(tenant) == Some("viewer") {
        let refusal =
            Status::permission_denied(format!("reading logs needs the role operator in tenant {tenant}"));
        return Ok(Page { is_live: false, ..page.tab("Logs", &command, &widget::error(&refusal)) });
    }
    let replicas: Vec<&str> = page.group.vms.iter().take(REPLICAS_MAX).map(|vm| vm.vm.as_str()).collect();
    let results = join_all(replicas.iter().map(|vm| within(PART_TIMEOUT, read(&visit, vm, unit)))).await;
    let (mut lines, mut failures) = (Vec::new(), Vec::new());
    for (vm, result) in replicas.into_iter().zip(results) {
        match result {
            Ok(vm_lines) => lines.extend(vm_lines.into_iter().map(|(at_ms, text)| (at_ms, vm, text))),
            Err(status) => failures.push((vm, status)),
        }
    }
    lines.sort_by_key(|(at_ms, ..)| *at_ms);
    let content = html! {
        (toolbar(&page, unit))
        @if !failures.is_empty() {
            .notice.warning { @for (vm, status) in &failures { p { (vm_link(vm)) " is missing: " (message(status.message())) } } }
        }
        @if lines.is_empty() {
            (widget::empty("No output", "New lines appear here as the guests write them."))
        } @else {
            #log tabindex="0" role="region" aria-label="Log" {
                div {
                    @for (at_ms, vm, text) in lines.iter().skip(lines.len().saturating_sub(LINES.into())) {
                        (labelled_line(*at_ms, vm.rsplit('/').next(), text))
                    }
                }
            }
        }
    };
    // Each refusal is audited, so it must not be repeated.
    let is_live = failures.iter().all(|(_, status)| status.code() != Code::PermissionDenied);
    Ok(Page { is_live, ..page.tab("Logs", &command, &content) })
}

fn toolbar(page: &GroupPage, unit: Option<&str>) -> Markup {
    let total = page.group.vms.len();
    html! {
        .toolbar #source {
            span.muted {
                "The last " (LINES) " lines of " (unit.map_or("the consoles", journal_subject))
                @if total > REPLICAS_MAX { " of the first " (REPLICAS_MAX) " of " (total) " replicas" } ", in UTC"
            }
            @if page.spec.get("agent").is_some_and(|agent| !agent.is_null()) {
                (journal_form(&format!("groups/{}/logs", page.id), unit))
            }
        }
    }
}
