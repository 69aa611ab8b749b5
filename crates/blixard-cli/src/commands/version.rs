//! `blixard version`.

use std::io::Write as _;

use blixard_api::v1::StatusRequest;
use blixard_api::view::one_line;

use crate::connect::Target;
use crate::error::Result;
use crate::output::{Format, Out, json};
use crate::resources::status::try_read;

pub(super) async fn run(out: &mut Out<'_>, format: Format, target: &Target) -> Result {
    let client = env!("CARGO_PKG_VERSION");
    let daemon = try_read(target, StatusRequest { stale: true, ..StatusRequest::default() }).await;
    let daemon = daemon.map(|status| status.version);
    if format == Format::Json {
        return json::write(out, &serde_json::json!({ "client": client, "daemon": daemon.ok() }));
    }
    let daemon = daemon.unwrap_or_else(|failure| format!("unknown ({})", failure.message()));
    Ok(writeln!(out, "blixard {client}\nblixardd {}", one_line(&daemon))?)
}
