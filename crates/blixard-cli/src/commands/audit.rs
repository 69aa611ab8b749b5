//! `blixard audit`.

use blixard_api::v1::{AuditedCall, ListAuditRequest};
use blixard_api::view::{cell, count, one_line, utc};
use blixard_model::TenantName;
use clap::Args;
use serde_json::{Value, json};

use crate::args::time::{Since, parse_since};
use crate::error::Result;
use crate::output::table::Table;
use crate::output::{Format, NOTHING, json};
use crate::session::{Session, call};

#[derive(Debug, Args)]
pub(crate) struct AuditArgs {
    /// Show calls newer than a duration (1h) or a UTC time (2026-01-31T12:00:00Z).
    #[arg(long, value_name = "TIME", value_parser = parse_since)]
    pub(crate) since: Option<Since>,
    /// Only show calls of this user.
    #[arg(long, value_name = "USER")]
    pub(crate) user: Option<String>,
    /// Only show calls on objects of this tenant.
    #[arg(long, value_name = "TENANT")]
    pub(crate) tenant: Option<TenantName>,
    /// Show at most the newest N calls, up to 10000.
    #[arg(short = 'n', long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(crate) limit: u32,
}

pub(super) async fn run(session: &mut Session<'_>, args: AuditArgs) -> Result {
    let request = ListAuditRequest {
        since_ms: args.since.map_or(0, |since| since.at_ms((session.out.now_ms)())),
        user: args.user.unwrap_or_default(),
        tenant: args.tenant.map_or_default(|tenant| tenant.to_string()),
        limit: args.limit,
    };
    let listed = session.audit().list(call(request)).await?.into_inner();
    if session.format == Format::Json {
        let entries: Vec<Value> = listed.calls.iter().map(view).collect();
        return json::write(session.out, &json!({ "entries": entries, "truncated": listed.truncated }));
    }
    if listed.calls.is_empty() {
        session.reporter.line("no audit entries");
        return Ok(());
    }
    if listed.truncated {
        let shown = count(listed.calls.len(), "call");
        session.reporter.line(format_args!("showing the newest {shown}; raise `--limit` to see more"));
    }
    let mut table = Table::new(["TIME", "USER", "ACTION", "OBJECT", "RESULT", "SERVER", "REASON"]);
    let text: fn(&str) -> String = if session.out.wide { one_line } else { cell };
    table.wide_only(&["SERVER"]);
    for entry in &listed.calls {
        let object = if entry.object.is_empty() { NOTHING } else { &entry.object };
        let [user, action, object, result, server, reason] =
            [entry.user.as_str(), &entry.action, object, &entry.result, &entry.server, &entry.detail]
                .map(text);
        table.row([utc(entry.at_ms), user, action, object, result, server, reason]);
    }
    Ok(table.write(session.out)?)
}

fn view(entry: &AuditedCall) -> Value {
    json!({
        "atMs": entry.at_ms,
        "user": entry.user,
        "action": entry.action,
        "object": entry.object,
        "result": entry.result,
        "detail": entry.detail,
        "server": entry.server,
    })
}
