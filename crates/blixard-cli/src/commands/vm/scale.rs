//! `blixard vm scale`.

use blixard_model::VmId;
use blixard_model::settings::REPLICAS_MAX;
use clap::Args;

use crate::error::Result;
use crate::resources::vm;
use crate::rollout::rollback::{self, RollbackWait, Scope};
use crate::session::Session;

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

pub(super) async fn run(session: &mut Session<'_>, args: &ScaleArgs) -> Result {
    session.announce_target();
    let scope = Scope::Scale { group: &args.group, replicas: args.replicas };
    match Box::pin(rollback::run(session, scope, args.wait)).await {
        Err(failure) => Err(vm::with_similar_names(session.vms(), &args.group, failure).await),
        Ok(()) => Ok(()),
    }
}
