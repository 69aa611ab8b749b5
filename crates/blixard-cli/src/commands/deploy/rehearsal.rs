//! The result of `blixard deploy --rehearse`.

use std::io::Write as _;

use blixard_api::v1::{self, OperationStatus};
use serde_json::json;

use crate::error::{Failure, Result};
use crate::resources::operation::{Operation, outcome};
use crate::session::Session;

pub(super) fn conclude(session: &mut Session<'_>, rehearsals: &[v1::Operation]) -> Result {
    let (good, failed): (Vec<_>, Vec<_>) =
        rehearsals.iter().partition(|rehearsal| rehearsal.status() == OperationStatus::Succeeded);
    let all: Vec<_> = rehearsals.iter().cloned().map(Operation::from).collect();
    let json = json!({ "rehearsals": all, "good": failed.is_empty() });
    let printed = session
        .print(&json, |out| good.iter().try_for_each(|rehearsal| writeln!(out, "{}", outcome(rehearsal))));
    if rehearsals.is_empty() {
        session.reporter.line("no VM has changed, so there is nothing to rehearse");
    }
    if failed.is_empty() {
        return printed;
    }
    let reasons: Vec<_> = failed.into_iter().map(outcome).collect();
    Err(Failure::unfinished(reasons.join("\n")).hint(
        "nothing was deployed; a rehearsal has no network, so a service that needs another VM fails in it",
    ))
}
