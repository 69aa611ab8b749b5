//! What the commands that restore data share: the preview of what is lost, and the wait for the VM.

use std::io::Write as _;
use std::time::Duration;

use blixard_api::v1::restore_snapshot_request::Source;
use blixard_api::v1::{self, VmStatus};
use blixard_api::view::{Label as _, restore_preview};
use blixard_model::VmId;
use clap::Args;
use serde::Serialize;

use super::{OperationWait, check, follow, summary};
use crate::error::{ErrorKind, Failure, Result};
use crate::output::json::some;
use crate::resources::operation::Operation;
use crate::resources::{spec, vm};
use crate::rollout::wait::Deadline;
use crate::session::{Session, call, request_id, unconfirmed, unconfirmed_with};

/// How long a restored VM may take to start, unless `--timeout` is given. Its health deadline is added to this.
const START_TIMEOUT: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RestoreArgs {
    /// Show what would be restored and lost, without changing anything.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Confirm the restore. Otherwise only a preview is shown.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    #[command(flatten)]
    pub(crate) wait: OperationWait,
}

impl RestoreArgs {
    pub(crate) const fn is_preview(self) -> bool {
        self.dry_run || !self.confirm
    }
}

/// The JSON output of a restore.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Restored {
    /// In a preview, its `id` is 0.
    operation: Operation,
    taken_at_ms: u64,
    age_ms: u64,
    replaced_volumes: Vec<String>,
    abandoned_on: Option<String>,
    restarts: bool,
    generation: Option<u64>,
    dry_run: bool,
}

/// Previews or runs the restore of one of the VM's snapshots.
pub(crate) async fn from_snapshot(
    session: &mut Session<'_>,
    vm: &VmId,
    source: Source,
    args: RestoreArgs,
) -> Result {
    let request = v1::RestoreSnapshotRequest {
        request_id: request_id()?,
        vm: vm.to_string(),
        source: Some(source),
        dry_run: args.is_preview(),
        shown_taken_at_ms: None,
    };
    session.survive_restarts();
    let begun = session.snapshots().restore(call(request)).await?.into_inner();
    conclude(session, vm, begun, args).await
}

/// Prints a preview, or follows the restore that the daemon has begun.
pub(crate) async fn conclude(
    session: &mut Session<'_>,
    vm: &VmId,
    restore: v1::Restore,
    args: RestoreArgs,
) -> Result {
    let mut operation = restore.operation.clone().unwrap_or_default();
    let (mut lines, waits) =
        (restore_preview(&restore, &operation), !args.is_preview() && !args.wait.no_wait);
    let deadline = Deadline::after(args.wait.timeout);
    if !args.is_preview() {
        lines.drain(..).for_each(|line| session.reporter.line(line));
        if waits {
            operation = follow(session, operation, deadline).await?;
        }
        lines.extend(check(&operation).is_ok().then(|| summary(&operation)));
    }
    let checked = check(&operation);
    let backup = operation.backup.clone();
    let json = Restored {
        operation: operation.into(),
        taken_at_ms: restore.taken_at_ms,
        age_ms: restore.age_ms,
        replaced_volumes: restore.replaced_volumes,
        abandoned_on: some(restore.abandoned_on),
        restarts: restore.restarts,
        generation: restore.generation,
        dry_run: args.is_preview(),
    };
    checked.and(session.print(&json, |out| lines.iter().try_for_each(|line| writeln!(out, "{line}"))))?;
    if args.is_preview() && !args.dry_run {
        // A newer backup may be made until then.
        return Err(if backup.is_empty() {
            unconfirmed()
        } else {
            unconfirmed_with(&format!("the ID {backup:.8}"))
        });
    }
    if waits && restore.deployed {
        await_start(session, vm, args.wait.timeout.map(|_| deadline)).await?;
    }
    Ok(())
}

async fn await_start(session: &mut Session<'_>, id: &VmId, mut deadline: Option<Deadline>) -> Result {
    let hint = format!("the data is restored; see `blixard vm show {id}` and `blixard logs {id}`");
    // Applies until the daemon has returned the VM's spec.
    let fallback = Deadline::after(Some(START_TIMEOUT));
    loop {
        let found = match vm::get(session, id, false).await {
            Err(failure) if failure.kind == ErrorKind::Unreachable => v1::Vm::default(),
            found => found?,
        };
        let text = format!("{id}: {}", found.status().label());
        match found.status() {
            VmStatus::Healthy | VmStatus::Stopped | VmStatus::Succeeded | VmStatus::Deleting => {
                session.reporter.status_line("");
                session.reporter.line(text);
                return Ok(());
            }
            VmStatus::Failed | VmStatus::Unhealthy => {
                return Err(Failure::unfinished(format!("{text}: {}", found.reason)).hint(hint));
            }
            _ => session.reporter.status_line(&text),
        }
        if let (None, Ok(spec)) = (deadline, serde_json::from_str(&found.spec)) {
            deadline = Some(Deadline::after(START_TIMEOUT.checked_add(spec::health_deadline(&spec))));
        }
        tokio::select! {
            () = tokio::time::sleep(session.poll_interval) => {}
            () = session.interrupt.as_mut() => return Err(Failure::new(ErrorKind::Interrupted, format!("stopped waiting for {id}")).hint(hint)),
            () = deadline.unwrap_or(fallback).reached() => return Err(Failure::unfinished(format!("{id} is not healthy yet")).hint(hint)),
        }
    }
}
