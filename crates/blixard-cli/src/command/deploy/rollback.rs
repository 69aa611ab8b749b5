//! `blixard rollback` and `blixard vm rollback`. They print their progress and result like `blixard deploy`.

use std::io::{Read, Write as _};
use std::pin::Pin;

use blixard_core::model::Feature;
use blixard_proto::v1::{RollbackPreview, RollbackRequest, RollbackVmRequest};
use blixard_types::VmId;
use bytes::Bytes;
use tonic::Status;

use super::progress::Progress;
use super::wait::{self, Deadline};
use super::{INTERRUPT_WAIT, conclude, interrupted, lost, read_events, with_background_hint};
use crate::args::deployment::{RollbackArgs, RollbackWait, VmRollbackArgs};
use crate::command::{Session, call, keys, request_id, unconfirmed, vm};
use crate::compatibility::{UPGRADE_HINT, lacks_method, name_missing_feature};
use crate::error::{ErrorKind, Failure};
use crate::flake::is_source_of;
use crate::output::{Format, deployment, json};

/// Repeating a rollback that was committed would undo one more deployment.
pub(super) const UNCONFIRMED_HINT: &str =
    "the rollback may have been committed; check with `blixard deployment list` before you run it again";

type Interrupt<'a> = Pin<&'a mut dyn Future<Output = ()>>;

#[derive(Clone, Copy)]
enum Scope<'a> {
    Flake { to: Option<u64> },
    Vm { vm: &'a VmId, generation: Option<u64> },
}

/// `keyboard` is standard input, if the command can ask a question there.
pub(in crate::command) async fn flake(
    session: &mut Session<'_>,
    args: &RollbackArgs,
    keyboard: Option<Box<dyn Read + Send>>,
    interrupt: Interrupt<'_>,
) -> Result<(), Failure> {
    match preview(session, args).await? {
        Some(preview) if args.dry_run => return write_preview(session, &preview),
        Some(preview) => {
            let is_own = preview
                .deployment
                .as_ref()
                .is_some_and(|record| is_source_of(&args.own_flake, &record.source));
            match keyboard.filter(|_| !is_own && !args.confirm) {
                Some(keyboard) => confirm(session, args, &preview, keyboard).await?,
                None => session.reporter.line(deployment::undone(session.out, "undoing", &preview)),
            }
        }
        None if args.dry_run => {
            return Err(Failure::new(
                ErrorKind::Refused,
                "this daemon cannot preview a rollback; nothing was changed",
            )
            .hint(UPGRADE_HINT));
        }
        None => {}
    }
    Box::pin(run(session, Scope::Flake { to: args.to }, args.wait, interrupt)).await
}

/// Returns `None` if the daemon is too old.
async fn preview(session: &Session<'_>, args: &RollbackArgs) -> Result<Option<RollbackPreview>, Failure> {
    let deadline = Deadline::after(args.wait.timeout);
    let mut client = session.deployments();
    let request = call(RollbackRequest { to: args.to, ..RollbackRequest::default() });
    tokio::select! {
        biased;
        response = client.preview_rollback(request) => match response {
            Ok(response) => Ok(Some(response.into_inner())),
            Err(status) if lacks_method(&status) => Ok(None),
            Err(status) => Err(status.into()),
        },
        () = deadline.reached() => Err(deadline.not_committed()),
    }
}

fn write_preview(session: &mut Session<'_>, preview: &RollbackPreview) -> Result<(), Failure> {
    if session.format == Format::Json {
        return json::write(session.out, &deployment::preview_json(preview));
    }
    Ok(writeln!(session.out, "{}", deployment::preview_lines(session.out, preview).join("\n"))?)
}

async fn confirm(
    session: &mut Session<'_>,
    args: &RollbackArgs,
    shown: &RollbackPreview,
    keyboard: Box<dyn Read + Send>,
) -> Result<(), Failure> {
    let lines = deployment::preview_lines(session.out, shown).join("\n");
    session.reporter.ask(format_args!("{lines}\nIt was not deployed from this directory. Roll back?"));
    if !keys::is_confirmed(keyboard).await {
        return Err(unconfirmed());
    }
    if preview(session, args).await?.is_some_and(|now| now.undone == shown.undone) {
        return Ok(());
    }
    Err(Failure::new(
        ErrorKind::Refused,
        "another deployment or rollback has started meanwhile; nothing was changed",
    )
    .hint("run the command again"))
}

pub(in crate::command) async fn vm(
    session: &mut Session<'_>,
    args: &VmRollbackArgs,
    interrupt: Interrupt<'_>,
) -> Result<(), Failure> {
    let scope = Scope::Vm { vm: &args.vm.vm, generation: args.generation };
    match Box::pin(run(session, scope, args.wait, interrupt)).await {
        Err(failure) => Err(vm::with_similar_names(session.vms(), &args.vm.vm, failure).await),
        Ok(()) => Ok(()),
    }
}

async fn run(
    session: &mut Session<'_>,
    scope: Scope<'_>,
    RollbackWait { no_wait, timeout }: RollbackWait,
    mut interrupt: Interrupt<'_>,
) -> Result<(), Failure> {
    let deadline = Deadline::after(timeout);
    let id = request_id()?;
    let mut progress = Progress::of_rollback();
    progress.set_no_wait(no_wait);
    let ended = tokio::select! {
        // A result that is already available wins over an interruption.
        biased;
        ended = follow(session, id, scope, &mut progress) => Some(ended),
        () = interrupt.as_mut() => None,
        () = deadline.reached() => None,
    };
    progress.close(&mut session.reporter);
    let failure = match ended {
        Some(Ok(Some(good))) => return conclude(session, progress.end(good), no_wait).await,
        Some(Ok(None)) => lost(),
        Some(Err(status)) => name_missing_feature(status, Feature::Rollouts).into(),
        None if deadline.has_passed() => return wait::timed_out(session, deadline, progress, false).await,
        None => return Err(interrupted(&progress)),
    };
    if failure.kind == ErrorKind::Unreachable && tokio::time::timeout(INTERRUPT_WAIT, interrupt).await.is_ok()
    {
        return Err(interrupted(&progress));
    }
    if failure.kind == ErrorKind::Unreachable && !progress.is_accepted() {
        return Err(failure.hint(UNCONFIRMED_HINT));
    }
    Err(with_background_hint(failure, &progress))
}

async fn follow(
    session: &mut Session<'_>,
    request_id: Bytes,
    scope: Scope<'_>,
    progress: &mut Progress,
) -> Result<Option<bool>, Status> {
    let mut client = session.deployments();
    progress.mark_sent();
    let events = match scope {
        Scope::Flake { to } => client.rollback(RollbackRequest { request_id, to }).await,
        Scope::Vm { vm, generation } => {
            client.rollback_vm(RollbackVmRequest { request_id, vm: vm.to_string(), generation }).await
        }
    };
    read_events(session, events?.into_inner(), progress).await
}
