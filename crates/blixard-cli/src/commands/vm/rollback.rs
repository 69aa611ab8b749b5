//! `blixard vm rollback` and `vm scale`, which roll a change out without the flake.

use blixard_api::v1::restore_snapshot_request::{Rollback, Source};
use blixard_model::VmId;
use blixard_model::settings::REPLICAS_MAX;
use clap::Args;

use crate::args::VmArg;
use crate::error::Result;
use crate::operation::OperationWait;
use crate::operation::restore::{self, RestoreArgs};
use crate::resources::vm;
use crate::rollout::rollback::{self, RollbackWait, Scope};
use crate::session::Session;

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

#[derive(Debug, Args)]
#[command(
    mut_arg("no_wait", |arg| arg.help("Return at once, without waiting for new replicas to become healthy")),
    mut_arg("timeout", |arg| arg.help("Exit with code 8 after this time, such as 10m. The scaling continues"))
)]
pub(crate) struct ScaleArgs {
    /// Name of the group: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "GROUP")]
    group: VmId,
    /// The number of replicas, from 0 to 1000.
    #[arg(value_name = "N", allow_negative_numbers = true, value_parser = clap::value_parser!(u32).range(0..=i64::from(REPLICAS_MAX)))]
    replicas: u32,
    #[command(flatten)]
    wait: RollbackWait,
}

pub(super) async fn run(session: &mut Session<'_>, args: &VmRollbackArgs) -> Result {
    session.announce_target();
    let VmRollbackArgs { vm: VmArg { ref vm }, generation, wait, with_data, confirm } = *args;
    if !with_data {
        return roll_out(session, vm, Scope::Vm { vm, generation }, wait).await;
    }
    let wait = OperationWait { no_wait: wait.no_wait, timeout: wait.timeout };
    let source = Source::Rollback(Rollback { generation });
    restore::from_snapshot(session, vm, source, RestoreArgs { dry_run: false, confirm, wait }).await
}

pub(super) async fn scale(session: &mut Session<'_>, args: &ScaleArgs) -> Result {
    session.announce_target();
    let scope = Scope::Scale { group: &args.group, replicas: args.replicas };
    roll_out(session, &args.group, scope, args.wait).await
}

async fn roll_out(session: &mut Session<'_>, name: &VmId, scope: Scope<'_>, wait: RollbackWait) -> Result {
    match Box::pin(rollback::run(session, scope, wait)).await {
        Err(failure) => Err(vm::with_similar_names(session.vms(), name, failure).await),
        Ok(()) => Ok(()),
    }
}
