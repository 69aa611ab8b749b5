//! `blixard deployment wait` and `show --watch`.
//!
//! Both poll, because a step's reason changes without an event.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::{DeploymentRecord, DeploymentStatus, GetDeploymentRequest};
use blixard_api::view::duration;
use clap::Args;

use super::{next_command, record_json, write_record};
use crate::args::{deployment_number, time};
use crate::error::{Failure, Result};
use crate::output::repeats::Repeats;
use crate::output::{Format, json};
use crate::rollout::record::{awaits_promotion, changes, status_line};
use crate::rollout::wait::Deadline;
use crate::session::{Session, call};

/// Number of consecutive polls that may fail while the cluster elects a leader.
const RETRIES_MAX: u32 = 30;

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Deployment number. Defaults to the deployment in progress, or else the latest one.
    #[arg(value_name = "N", value_parser = deployment_number)]
    number: Option<u64>,
    /// Also exit with 0 once only `deployment promote` can continue the deployment.
    #[arg(long)]
    until_promotion: bool,
    /// Exit with code 8 after this time, such as 10m. The deployment continues.
    #[arg(long, value_name = "TIME", value_parser = time::parse_duration)]
    timeout: Option<Duration>,
}

pub(super) async fn get(session: &Session<'_>, number: Option<u64>, stale: bool) -> Result<DeploymentRecord> {
    let request = GetDeploymentRequest { number: number.unwrap_or(0), stale };
    Ok(session.deployments().get(call(request)).await?.into_inner())
}

/// Waits until the record differs from `known`.
async fn next(session: &Session<'_>, known: &DeploymentRecord, stale: bool) -> Result<DeploymentRecord> {
    session.survive_restarts();
    let mut retries = 0;
    loop {
        tokio::time::sleep(session.poll_interval).await;
        match get(session, Some(known.number), stale).await {
            Ok(record) if record == *known => retries = 0,
            Err(failure) if failure.is_temporary() && retries < RETRIES_MAX => retries += 1,
            result => return result,
        }
    }
}

/// Prints the record, and then its changes until it ends. The result of the deployment does not affect the exit code.
pub(super) async fn watch(session: &mut Session<'_>, mut record: DeploymentRecord, stale: bool) -> Result {
    match session.format {
        Format::Json => json::write_line(session.out, &record_json(&record))?,
        Format::Table => write_record(session.out, &record)?,
    }
    let mut repeats = Repeats::new(session.out.wide);
    while record.ended_at_ms.is_none() {
        session.out.flush()?;
        let next = next(session, &record, stale).await?;
        if session.format == Format::Json {
            json::write_line(session.out, &record_json(&next))?;
        } else {
            let end = next.ended_at_ms.map(|_| status_line(&next));
            for line in changes(&record, &next, &mut repeats).into_iter().chain(end) {
                writeln!(session.out, "{line}")?;
            }
        }
        record = next;
    }
    Ok(())
}

pub(super) async fn wait(session: &mut Session<'_>, args: &WaitArgs) -> Result {
    let deadline = Deadline::after(args.timeout);
    let (mut before, mut record) = (DeploymentRecord::default(), get(session, args.number, false).await?);
    let is_reached = |record: &DeploymentRecord| {
        record.ended_at_ms.is_some() || args.until_promotion && awaits_promotion(record)
    };
    let mut repeats = Repeats::new(session.out.wide);
    while !is_reached(&record) {
        for line in changes(&before, &record, &mut repeats) {
            session.reporter.line(line);
        }
        tokio::select! {
            biased;
            () = deadline.reached() => break,
            next = next(session, &record, false) => before = std::mem::replace(&mut record, next?),
        }
    }
    let number = record.number;
    let is_good = match record.status() {
        DeploymentStatus::Succeeded => true,
        DeploymentStatus::AwaitingPromotion => is_reached(&record) && record.reason.is_empty(),
        _ => false,
    };
    if is_good {
        session.print_line(&record_json(&record), status_line(&record))?;
        if let Some(hint) = next_command(&record) {
            session.reporter.line(format_args!("hint: {hint}"));
        }
        return Ok(());
    }
    // The deployment's result takes precedence over an error in writing the output.
    let _ = session.print(&record_json(&record), |_| Ok(()));
    let problem = match args.timeout {
        Some(timeout) if !is_reached(&record) => {
            format!("timed out after {}; {}", duration(timeout), status_line(&record))
        }
        _ => status_line(&record),
    };
    let hint = format!("run `blixard deployment show {number}` to see each VM");
    Err(Failure::unfinished(problem).optional_hint(next_command(&record)).hint(hint))
}
