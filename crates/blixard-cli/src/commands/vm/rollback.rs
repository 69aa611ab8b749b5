//! `blixard vm rollback`.

use blixard_api::v1::RestoreSnapshotRequest;
use blixard_api::v1::restore_snapshot_request::{Rollback, Source};
use clap::Args;

use crate::args::VmArg;
use crate::error::Result;
use crate::operation::OperationWait;
use crate::operation::restore::{self, RestoreArgs};
use crate::resources::vm;
use crate::rollout::rollback::{self, RollbackWait, Scope};
use crate::session::{Session, call, request_id};

#[derive(Debug, Args)]
pub(crate) struct VmRollbackArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// A generation from `blixard vm history`. Defaults to the previous one that was healthy.
    #[arg(value_name = "GENERATION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) generation: Option<u64>,
    #[command(flatten)]
    pub(crate) wait: RollbackWait,
    /// Also restore the newest snapshot of that generation, and undo every write since.
    #[arg(long)]
    pub(crate) with_data: bool,
    /// Confirm `--with-data`. Otherwise it only shows how much would be lost.
    #[arg(short = 'y', long, visible_alias = "yes", requires = "with_data")]
    pub(crate) confirm: bool,
}

pub(super) async fn run(session: &mut Session<'_>, args: &VmRollbackArgs) -> Result {
    session.announce_target();
    if args.with_data {
        return with_data(session, args).await;
    }
    let scope = Scope::Vm { vm: &args.vm.vm, generation: args.generation };
    match Box::pin(rollback::run(session, scope, args.wait)).await {
        Err(failure) => Err(vm::with_similar_names(session.vms(), &args.vm.vm, failure).await),
        Ok(()) => Ok(()),
    }
}

async fn with_data(session: &mut Session<'_>, args: &VmRollbackArgs) -> Result {
    let (vm, RollbackWait { no_wait, timeout }) = (&args.vm.vm, args.wait);
    let restore =
        RestoreArgs { dry_run: false, confirm: args.confirm, wait: OperationWait { no_wait, timeout } };
    let source = Some(Source::Rollback(Rollback { generation: args.generation }));
    let request = RestoreSnapshotRequest {
        request_id: request_id()?,
        vm: vm.to_string(),
        source,
        dry_run: restore.is_preview(),
        shown_taken_at_ms: None,
    };
    session.survive_restarts();
    let begun = session.snapshots().restore(call(request)).await?.into_inner();
    restore::conclude(session, vm, begun, restore).await
}
