//! Starts a rollback or a scaling, and prints its progress and result like those of a deployment.

use std::time::Duration;

use blixard_api::v1::{RollbackRequest, RollbackVmRequest, ScaleRequest};
use blixard_model::VmId;
use bytes::Bytes;
use clap::Args;
use tonic::Status;

use super::progress::{Operation, RolloutProgress};
use super::wait::{self, Deadline};
use super::{
    INTERRUPT_WAIT, UNCONFIRMED_HINT, conclude, interrupted, lost, read_events, with_background_hint,
};
use crate::args::time::parse_duration;
use crate::error::{ErrorKind, Result};
use crate::session::{Session, request_id};

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RollbackWait {
    /// Return once the rollback is committed, without waiting for the VMs to become healthy.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Exit with code 8 after this time, such as 10m. A committed rollback continues.
    #[arg(long, value_name = "TIME", value_parser = parse_duration)]
    pub(crate) timeout: Option<Duration>,
}

#[derive(Clone, Copy)]
pub(crate) enum Scope<'a> {
    Flake(&'a RollbackRequest),
    Vm { vm: &'a VmId, generation: Option<u64> },
    Scale { group: &'a VmId, replicas: u32 },
}

pub(crate) async fn run(session: &mut Session<'_>, scope: Scope<'_>, wait: RollbackWait) -> Result {
    let RollbackWait { no_wait, timeout } = wait;
    let deadline = Deadline::after(timeout);
    let id = request_id()?;
    let mut interrupt = session.take_interrupt();
    let operation = match scope {
        Scope::Flake(_) | Scope::Vm { .. } => Operation::Rollback,
        Scope::Scale { replicas, .. } => Operation::Scale(replicas),
    };
    let mut progress = RolloutProgress::of(operation, no_wait);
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
        Some(Err(status)) => status.into(),
        None if deadline.has_passed() => return wait::timed_out(session, deadline, progress, false).await,
        None => return Err(interrupted(&progress)),
    };
    if failure.kind == ErrorKind::Unreachable && tokio::time::timeout(INTERRUPT_WAIT, interrupt).await.is_ok()
    {
        return Err(interrupted(&progress));
    }
    if failure.kind == ErrorKind::Unreachable && !progress.is_accepted() && operation == Operation::Rollback {
        return Err(failure.hint(UNCONFIRMED_HINT));
    }
    Err(with_background_hint(failure, &progress))
}

async fn follow(
    session: &mut Session<'_>,
    request_id: Bytes,
    scope: Scope<'_>,
    progress: &mut RolloutProgress,
) -> Result<Option<bool>, Status> {
    let mut client = session.deployments();
    progress.is_sent = true;
    let events = match scope {
        Scope::Flake(request) => client.rollback(RollbackRequest { request_id, ..request.clone() }).await,
        Scope::Scale { group, replicas } => {
            client.scale(ScaleRequest { request_id, group: group.to_string(), replicas }).await
        }
        Scope::Vm { vm, generation } => {
            client.rollback_vm(RollbackVmRequest { request_id, vm: vm.to_string(), generation }).await
        }
    };
    read_events(session, events?.into_inner(), progress).await
}
