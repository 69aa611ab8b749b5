//! `blixard rollback` and `blixard vm rollback`. They print their progress and result like `blixard deploy`.

use std::pin::Pin;

use blixard_proto::v1::{RollbackRequest, RollbackVmRequest};
use blixard_types::VmId;
use tonic::Status;

use super::progress::Progress;
use super::wait::{self, Deadline};
use super::{INTERRUPT_WAIT, conclude, interrupted, lost, read_events, with_background_hint};
use crate::args::deployment::{RollbackArgs, RollbackWait, VmRollbackArgs};
use crate::command::deployment::explain_unimplemented;
use crate::command::{Session, request_id, vm};
use crate::error::{ErrorKind, Failure};

/// Repeating a rollback that was committed would undo one more deployment.
pub(super) const UNCONFIRMED_HINT: &str =
    "the rollback may have been committed; check with `blixard deployment list` before you run it again";

type Interrupt<'a> = Pin<&'a mut dyn Future<Output = ()>>;

#[derive(Clone, Copy)]
enum Scope<'a> {
    Flake { to: Option<u64> },
    Vm { vm: &'a VmId, generation: Option<u64> },
}

pub(in crate::command) async fn flake(
    session: &mut Session<'_, '_>,
    args: &RollbackArgs,
    interrupt: Interrupt<'_>,
) -> Result<(), Failure> {
    Box::pin(run(session, Scope::Flake { to: args.to }, args.wait, interrupt)).await
}

pub(in crate::command) async fn vm(
    session: &mut Session<'_, '_>,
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
    session: &mut Session<'_, '_>,
    scope: Scope<'_>,
    RollbackWait { no_wait, timeout }: RollbackWait,
    mut interrupt: Interrupt<'_>,
) -> Result<(), Failure> {
    let (deadline, id) = (Deadline::after(timeout), request_id()?);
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
        Some(Err(status)) => explain_unimplemented(status).into(),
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
    session: &mut Session<'_, '_>,
    id: [u8; 16],
    scope: Scope<'_>,
    progress: &mut Progress,
) -> Result<Option<bool>, Status> {
    let (mut client, request_id) = (session.history(), id.to_vec().into());
    progress.mark_sent();
    let events = match scope {
        Scope::Flake { to } => client.rollback(RollbackRequest { request_id, to }).await,
        Scope::Vm { vm, generation } => {
            client.rollback_vm(RollbackVmRequest { request_id, vm: vm.to_string(), generation }).await
        }
    };
    read_events(session, events?.into_inner(), progress).await
}
