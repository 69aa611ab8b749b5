//! Arguments of `blixard deployment`, `blixard rollback` and `blixard vm rollback`.

use std::time::Duration;

use blixard_types::TenantName;
use clap::{Args, Subcommand, value_parser};

use super::StaleArg;
use super::duration::duration;
use super::vm::VmArg;

#[derive(Debug, Subcommand)]
pub(crate) enum DeploymentCommand {
    /// List deployments and rollbacks, newest first. Up to 100 are kept.
    #[command(visible_alias = "ls", after_help = "Example:\n  blixard deployment list -o wide")]
    List {
        /// Only list deployments with a VM of this tenant.
        #[arg(long, value_name = "TENANT")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Show a deployment's source, revision, user and result, and the progress of each VM.
    #[command(after_help = "Example:\n  blixard deployment show 7")]
    Show {
        /// Deployment number. Defaults to the deployment in progress, or else the latest one.
        #[arg(value_name = "N", value_parser = number)]
        number: Option<u64>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Approve the canaries, so that the other replicas are updated.
    #[command(after_help = "Example:\n  blixard deployment promote")]
    Promote(NumberArg),
    /// Update no further VM until the deployment is resumed.
    #[command(after_help = "Example:\n  blixard deployment pause 7")]
    Pause(NumberArg),
    /// Continue a paused deployment.
    #[command(after_help = "Example:\n  blixard deployment resume 7")]
    Resume(NumberArg),
    /// End a deployment, and return its updated VMs to their previous generations.
    ///
    /// The VMs that the deployment added are stopped. A second abort ends the revert and leaves the VMs as they are.
    #[command(after_help = "Example:\n  blixard deployment abort 7")]
    Abort(NumberArg),
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct NumberArg {
    /// Deployment number. Optional if only one deployment is in progress.
    #[arg(value_name = "N", value_parser = number)]
    pub(crate) number: Option<u64>,
}

#[derive(Debug, Args)]
pub(crate) struct RollbackArgs {
    /// Restore the generations of this successful deployment, for the VMs of its flake.
    #[arg(long, value_name = "N", value_parser = number)]
    pub(crate) to: Option<u64>,
    /// Show what would be undone and what cannot be restored, without changing anything.
    #[arg(long, conflicts_with = "no_wait")]
    pub(crate) dry_run: bool,
    /// Do not ask before undoing a deployment of another flake. The command asks only on a terminal.
    #[arg(short = 'y', long, visible_alias = "yes")]
    pub(crate) confirm: bool,
    /// The flake that `blixard deploy` would deploy. It only decides whether the command asks.
    #[arg(long, hide = true, env = "BLIXARD_FLAKE", default_value = ".")]
    pub(crate) own_flake: String,
    #[command(flatten)]
    pub(crate) wait: RollbackWait,
}

#[derive(Debug, Args)]
pub(crate) struct VmRollbackArgs {
    #[command(flatten)]
    pub(crate) vm: VmArg,
    /// A generation from `blixard vm history`. Defaults to the previous one that was healthy.
    #[arg(value_name = "GENERATION", value_parser = value_parser!(u64).range(1..))]
    pub(crate) generation: Option<u64>,
    #[command(flatten)]
    pub(crate) wait: RollbackWait,
}

#[derive(Debug, Clone, Copy, Args)]
pub(crate) struct RollbackWait {
    /// Return once the rollback is committed, without waiting for the VMs to become healthy.
    #[arg(long)]
    pub(crate) no_wait: bool,
    /// Exit with code 8 after this time, such as 10m. A committed rollback continues.
    #[arg(long, value_name = "TIME", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}

fn number(text: &str) -> Result<u64, &'static str> {
    let number = text.parse().ok().filter(|number| *number > 0);
    number.ok_or("expected the number of a deployment, such as 7; `blixard deployment list` shows them")
}
