//! `blixard doctor`: runs the checks, and prints their results.

use std::io::{self, Write as _};
use std::path::Path;

use blixard_proto::v1::StatusRequest;
use serde::Serialize;

use super::status;
use crate::doctor::{Check, Machine, Status, check_machine, cluster};
use crate::error::{ErrorKind, Failure};
use crate::output::{Format, Out, count, json};

#[derive(Serialize)]
struct Report {
    /// False if any check of `blixard doctor` failed.
    ok: bool,
    checks: Vec<Check>,
}

pub(super) async fn run(
    out: &mut Out<'_>,
    format: Format,
    socket: &Path,
    machine: &Machine,
) -> Result<(), Failure> {
    let status = status::try_read(socket, StatusRequest { members: true, ..StatusRequest::default() }).await;
    let mut checks = check_machine(machine);
    checks.extend(cluster::check(status.as_ref(), env!("CARGO_PKG_VERSION")));
    let failed = checks.iter().filter(|check| check.status == Status::Failed).count();
    let written = match format {
        Format::Json => json::write(out, &Report { ok: failed == 0, checks }),
        Format::Table => checks.iter().try_for_each(|check| Ok(write(out, check)?)),
    };
    if failed > 0 {
        return Err(Failure::new(ErrorKind::Unfinished, format!("{} failed", count(failed, "check"))));
    }
    written
}

fn write(out: &mut Out<'_>, check: &Check) -> io::Result<()> {
    let status = match check.status {
        Status::Ok => "ok",
        Status::Warning => "warning",
        Status::Failed => "failed",
        Status::Skipped => "skipped",
    };
    let status = out.status(&format!("{status:<9}"));
    writeln!(out, "{status}{:<9}{}", check.name, check.detail)?;
    check.fix.iter().try_for_each(|fix| writeln!(out, "{:18}fix: {fix}", ""))
}
