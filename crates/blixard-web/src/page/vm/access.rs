//! A VM's logs and terminal.

use axum::extract::Query;
use axum::http::header::CONTENT_SECURITY_POLICY;
use axum::response::IntoResponse;
use blixard_proto::v1::{GuestJournalRequest, LogsRequest};
use blixard_view::utc;
use futures_util::TryStreamExt as _;
use maud::{Markup, html};
use serde::Deserialize;
use tonic::{Code, Status};

use super::VmPage;
use crate::guard::TERMINAL_POLICY;
use crate::page::Page;
use crate::view::format::plain;
use crate::view::widget;

const LINES: u32 = 500;
/// Characters of a line. With [`LINES`], it limits the size of a page that a guest can cause.
const LINE_MAX: usize = 2000;

#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Source {
    /// Show this systemd unit's journal instead of the console.
    unit: String,
    /// Attach to the serial console instead of starting a shell.
    console: bool,
}

pub(crate) async fn logs(page: VmPage, Query(source): Query<Source>) -> Page {
    let unit = source.unit.trim();
    let lines = read_lines(&page, unit).await;
    let content = html! {
        .toolbar #source {
            span.muted { "The last " (LINES) " lines of " @if unit.is_empty() { "the console" } @else { (unit) } ", in UTC" }
            @if page.has_agent() {
                form.actions action={ "vms/" (page.vm.vm) "/logs" } {
                    input #unit name="unit" value=(unit) placeholder="Unit, such as nginx" aria-label="systemd unit";
                    button.button { "Show journal" }
                }
            }
        }
        @match &lines {
            Ok(lines) if lines.is_empty() => (widget::empty("No output", "New lines appear here as the guest writes them.")),
            Ok(lines) => #log tabindex="0" role="region" aria-label="Log" { div { @for line in lines { (line) } } },
            Err(status) => (widget::error(status)),
        }
    };
    let is_safe_in_shell = unit.chars().all(|char| char.is_ascii_alphanumeric() || "-_.@:".contains(char));
    let option = if unit.is_empty() || !is_safe_in_shell { String::new() } else { format!(" --unit={unit}") };
    // Each refusal is audited, so it must not be repeated.
    let is_live = !lines.is_err_and(|status| status.code() == Code::PermissionDenied);
    Page { is_live, ..page.tab("Logs", &format!("blixard vm logs -f{option}"), &content) }
}

async fn read_lines(page: &VmPage, unit: &str) -> Result<Vec<Markup>, Status> {
    let (api, vm, tail) = (page.visit.api(), page.vm.vm.clone(), Some(LINES));
    if unit.is_empty() {
        let request = LogsRequest { vm, tail, earlier_hosts: true, ..LogsRequest::default() };
        let lines = api.vms().logs(request).await?.into_inner();
        return lines.map_ok(|console| line(console.at_ms, &console.text)).try_collect().await;
    }
    let request = GuestJournalRequest { vm, tail, unit: unit.to_owned(), ..GuestJournalRequest::default() };
    let entries = api.guests().journal(request).await?.into_inner();
    entries.map_ok(|entry| line(entry.at_ms, &entry.text)).try_collect().await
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

pub(crate) async fn terminal(page: VmPage, Query(source): Query<Source>) -> impl IntoResponse {
    let (vm, is_console) = (&page.vm.vm, source.console || !page.has_agent());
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
    let command = if is_console { "blixard vm console" } else { "blixard vm exec" };
    // An error page from an update would replace the terminal.
    (
        [(CONTENT_SECURITY_POLICY, TERMINAL_POLICY)],
        Page { is_live: false, ..page.tab("Terminal", command, &content) },
    )
}
