//! Arguments of `blixard task`.

use std::time::Duration;

use blixard_types::{TenantName, VmId};
use clap::{Args, Subcommand};

use super::StaleArg;
use super::duration::duration;

#[derive(Debug, Subcommand)]
pub(crate) enum TaskCommand {
    /// Run a deployed task, print its output, and exit with its result.
    ///
    /// The exit code is 0 if the run succeeds, 9 if it fails, and 8 if it is cancelled or the timeout expires. The run
    /// continues if this command is interrupted.
    #[command(
        after_help = "Examples:\n  blixard task run report\n  blixard task run shop/migrate --timeout 10m"
    )]
    Run {
        #[command(flatten)]
        wait: WaitArgs,
        /// Return as soon as the run has been accepted.
        #[arg(long, conflicts_with = "timeout")]
        no_wait: bool,
    },
    /// List tasks with their last run and next due time, or the recent runs of one task.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  blixard task list\n  blixard task list report"
    )]
    List {
        /// List the recent runs of this task.
        #[arg(value_name = "TASK")]
        task: Option<VmId>,
        /// Only list tasks of this tenant.
        #[arg(long, value_name = "TENANT", conflicts_with = "task")]
        tenant: Option<TenantName>,
        #[command(flatten)]
        stale: StaleArg,
    },
    /// Wait until a task's latest run has ended, and exit with its result.
    ///
    /// The exit codes are those of `task run`.
    #[command(after_help = "Example:\n  blixard task wait report --timeout 1h")]
    Wait {
        #[command(flatten)]
        wait: WaitArgs,
        /// Wait for the run with this number instead.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        run: Option<u64>,
    },
    /// Stop a task's run in progress. Its schedule continues.
    #[command(after_help = "Example:\n  blixard task cancel report")]
    Cancel {
        #[command(flatten)]
        wait: WaitArgs,
        /// Return without waiting until the task has stopped.
        #[arg(long, conflicts_with = "timeout")]
        no_wait: bool,
    },
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Task name: `tenant/name`, or `name` in the tenant `default`.
    #[arg(value_name = "TASK")]
    pub(crate) task: VmId,
    /// Stop waiting after this time, such as `10m`. This does not stop the run.
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    pub(crate) timeout: Option<Duration>,
}
