//! `blixard ingress logs`.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::LOGGED_REQUESTS_MAX;
use blixard_api::v1::{IngressRequest, ListRequestsRequest};
use blixard_api::view::{one_line, utc};
use blixard_model::Domain;
use clap::Args;

use crate::error::Result;
use crate::output::json::{some, write_line};
use crate::output::{Format, or_nothing};
use crate::session::{Session, waiting_call};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(crate) struct LogsArgs {
    /// A domain of `blixard ingress list`.
    domain: Domain,
    /// Keep printing new requests.
    #[arg(short, long)]
    follow: bool,
    /// How many of the newest requests to print, up to 1000.
    #[arg(short = 'n', long, visible_alias = "tail", value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(..=i64::from(LOGGED_REQUESTS_MAX)))]
    lines: u32,
}

pub(super) async fn run(session: &mut Session<'_>, args: &LogsArgs) -> Result {
    let mut request =
        ListRequestsRequest { domain: args.domain.to_string(), limit: args.lines, ..Default::default() };
    let mut known = Vec::new();
    loop {
        let call = waiting_call(request.clone(), Duration::from_secs(10));
        let mut found = session.network().list_requests(call).await?.into_inner();
        if !request.positions.is_empty() && found.requests.len() == LOGGED_REQUESTS_MAX as usize {
            found.warnings.push("requests arrive too fast, so some are left out".to_owned());
        }
        for warning in found.warnings.iter().filter(|warning| !known.contains(*warning)) {
            session.reporter.warning(one_line(warning));
        }
        found.requests.iter().try_for_each(|request| write(session, request))?;
        session.out.flush()?;
        if !args.follow {
            return Ok(());
        }
        (request.positions, request.limit, known) = (found.positions, LOGGED_REQUESTS_MAX, found.warnings);
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn write(session: &mut Session<'_>, request: &IngressRequest) -> Result {
    let IngressRequest { at_ms, client, method, host, path, status, duration_ms, .. } = request;
    let replica = some(&request.replica);
    let cause = some(&request.cause);
    if session.format == Format::Json {
        let line = serde_json::json!({
            "atMs": at_ms, "node": request.node, "client": client, "method": method, "host": host, "path": path,
            "status": status, "bytes": request.bytes, "durationMs": duration_ms, "replica": replica, "cause": cause,
        });
        return write_line(session.out, &line);
    }
    let cause = cause.map_or_default(|cause| format!(" ({cause})"));
    let line =
        format!("{client} {method} {host}{path} {status} {duration_ms}ms {}{cause}", or_nothing(replica));
    Ok(writeln!(session.out, "{} {}", utc(*at_ms), one_line(&line))?)
}
