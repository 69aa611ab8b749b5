//! A VM's logs and terminal.

use std::collections::VecDeque;

use axum::extract::Query;
use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::response::IntoResponse;
use blixard_api::v1::{GuestJournalEntry, JournalQuery, LogsRequest, WaitTaskRequest};
use blixard_api::view::utc;
use futures_util::TryStreamExt as _;
use maud::{Markup, html};
use serde::Deserialize;
use tonic::{Code, Status};

use super::VmPage;
use crate::guard::TERMINAL_POLICY;
use crate::page::{Page, Visit};
use crate::view::format::plain;
use crate::view::widget;

const LINES: u32 = 500;
/// Characters of a line. With [`LINES`], it limits the size of a page that a guest can cause.
const LINE_MAX: usize = 2000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct VmLogQuery {
    /// Show the journal of this systemd unit or pattern instead of the console. An empty one selects the whole journal.
    unit: Option<String>,
    /// Show only the console output of this run of a task.
    run: Option<u64>,
    /// Attach to the serial console instead of starting a shell.
    console: bool,
}

pub(crate) async fn logs(page: VmPage, Query(source): Query<VmLogQuery>) -> Page {
    let unit = source.unit.as_deref().map(str::trim);
    let (subject, command, lines) = match (unit, source.run) {
        (Some(unit), _) => {
            let entries = read_journal(&page.visit, &page.vm.vm, unit, LINES).await;
            let lines =
                entries.map(|entries| entries.iter().map(|(at_ms, text)| line(*at_ms, text)).collect());
            (journal_subject(unit).to_owned(), journal_command(unit), lines)
        }
        (None, Some(run)) => {
            (format!("run {run}"), format!("blixard task logs --run={run}"), read_run(&page, run).await)
        }
        (None, None) => {
            ("the console".to_owned(), "blixard vm logs -f".to_owned(), read_console(&page).await)
        }
    };
    let content = html! {
        .toolbar #source {
            span.muted { "The last " (LINES) " lines of " (subject) ", in UTC" }
            @if page.has_agent() { (journal_form(&format!("vms/{}/logs", page.vm.vm), unit)) }
        }
        @match &lines {
            Ok(lines) if lines.is_empty() => (widget::empty("No output", "New lines appear here as the guest writes them.")),
            Ok(lines) => #log tabindex="0" role="region" aria-label="Log" { div { @for line in lines { (line) } } },
            Err(status) => (widget::error(status)),
        }
    };
    // Each refusal is audited, so it must not be repeated.
    let is_live = !lines.is_err_and(|status| status.code() == Code::PermissionDenied);
    Page { is_live, ..page.tab("Logs", &command, &content) }
}

async fn read_console(page: &VmPage) -> Result<Vec<Markup>, Status> {
    let vm = page.vm.vm.clone();
    let request = LogsRequest { vm, tail: Some(LINES), earlier_hosts: true, ..LogsRequest::default() };
    let lines = page.visit.api().vms().logs(request).await?.into_inner();
    lines.map_ok(|console| line(console.at_ms, &console.text)).try_collect().await
}

/// The output of a run lasts until the start of the next one.
async fn read_run(page: &VmPage, run: u64) -> Result<Vec<Markup>, Status> {
    let start = |run| async move {
        let request = WaitTaskRequest { vm: page.vm.vm.clone(), run, wait_ms: 0 };
        Ok::<_, Status>(page.visit.api().tasks().wait(request).await?.into_inner())
    };
    let run = start(run).await?;
    let until_ms = start(run.number.saturating_add(1)).await.map_or(u64::MAX, |next| next.started_at_ms);
    let (vm, since_ms) = (page.vm.vm.clone(), Some(run.started_at_ms));
    let request = LogsRequest { vm, since_ms, earlier_hosts: true, ..LogsRequest::default() };
    let (mut stream, mut lines) = (page.visit.api().vms().logs(request).await?.into_inner(), VecDeque::new());
    while let Some(console) = stream.message().await?.filter(|console| console.at_ms < until_ms) {
        if lines.len() == LINES as usize {
            lines.pop_front();
        }
        lines.push_back(console);
    }
    Ok(lines.iter().map(|console| line(console.at_ms, &console.text)).collect())
}

/// The form that selects a unit's journal on the page at `path`.
pub(crate) fn journal_form(path: &str, unit: Option<&str>) -> Markup {
    html! {
        form.actions action=(path) {
            input #unit name="unit" value=[unit] placeholder="All units, or one such as nginx" aria-label="systemd unit";
            button.button { "Show journal" }
        }
    }
}

pub(crate) fn journal_subject(unit: &str) -> &str {
    if unit.is_empty() { "the journal" } else { unit }
}

pub(crate) fn journal_command(unit: &str) -> String {
    let is_safe_in_shell = unit.chars().all(|char| char.is_ascii_alphanumeric() || "-_.@:".contains(char));
    if unit.is_empty() || !is_safe_in_shell {
        return "blixard vm logs -f --journal".to_owned();
    }
    format!("blixard vm logs -f --unit={unit}")
}

/// The times and texts of the last entries of a unit or pattern, or of the whole journal if `unit` is empty.
pub(crate) async fn read_journal(
    visit: &Visit,
    vm: &str,
    unit: &str,
    lines: u32,
) -> Result<Vec<(u64, String)>, Status> {
    let (mut guests, vm, tail) = (visit.api().guests(), vm.to_owned(), Some(lines));
    let is_one_unit = !unit.is_empty() && !unit.contains(['*', '?']);
    let units = (!unit.is_empty()).then(|| unit.to_owned()).into_iter().collect();
    let entries = guests.query_journal(JournalQuery { vm, tail, units, ..JournalQuery::default() }).await?;
    let entries = entries.into_inner();
    let text_of = |entry: GuestJournalEntry| {
        if is_one_unit { entry.text } else { format!("{}: {}", entry.identifier, entry.text) }
    };
    entries.map_ok(|entry| (entry.at_ms, text_of(entry))).try_collect().await
}

fn line(at_ms: u64, text: &str) -> Markup {
    labelled_line(at_ms, None, text)
}

/// A line of a log, after the name of the replica that wrote it.
pub(in crate::page) fn labelled_line(at_ms: u64, replica: Option<&str>, text: &str) -> Markup {
    let (time, text) = (utc(at_ms), plain(text));
    let shown = format!("{text:.LINE_MAX$}");
    html! {
        p {
            time title=(time) { (time.get(11..19).unwrap_or_default()) }
            @if let Some(replica) = replica { b { (replica) } }
            span { (shown) @if shown.len() < text.len() { "…" } }
        }
    }
}

pub(crate) async fn terminal(
    page: VmPage,
    Query(source): Query<VmLogQuery>,
) -> Result<impl IntoResponse, crate::error::PageError> {
    let (vm, is_console) = (&page.vm.vm, source.console || !page.has_agent());
    let command = if is_console { "blixard vm console" } else { "blixard vm exec" };
    if !page.visit.may_open_terminal(vm) {
        return Err(crate::page::permission::not_allowed(&format!("{command} {vm}")).into());
    }
    let content = html! {
        link rel="stylesheet" href="assets/vendor/xterm.css";
        script type="module" src="assets/terminal.js" {}
        .toolbar {
            span #terminal-status role="status" { "Not connected" }
            .actions {
                button.button.primary #connect type="button" { "Connect" }
                @if page.has_agent() {
                    a.button href={ "vms/" (vm) "/terminal?console=" (if is_console { "false" } else { "true" }) } {
                        @if is_console { "Open a root shell" } @else { "Open the serial console" }
                    }
                }
            }
        }
        .screen { #terminal data-socket={ "vms/" (vm) "/socket" @if is_console { "?console=true" } } {} }
        p.muted { kbd { "Ctrl" } " " kbd { "]" } " moves the keyboard focus out of the terminal." }
    };
    let content = html! { #session.kept data-keep { (content) } };
    Ok(([(CONTENT_SECURITY_POLICY, TERMINAL_POLICY)], page.tab("Terminal", command, &content)))
}
