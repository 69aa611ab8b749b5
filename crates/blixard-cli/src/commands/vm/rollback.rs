//! `blixard vm rollback`.

use clap::Args;

use crate::args::VmArg;
use crate::error::Result;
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
}

pub(super) async fn run(session: &mut Session<'_>, args: &VmRollbackArgs) -> Result {
    session.announce_target();
    let scope = Scope::Vm { vm: &args.vm.vm, generation: args.generation };
    match Box::pin(rollback::run(session, scope, args.wait)).await {
        Err(failure) => Err(vm::with_similar_names(session.vms(), &args.vm.vm, failure).await),
        Ok(()) => Ok(()),
    }
}
