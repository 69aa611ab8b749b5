//! `blixardd drain`, which `blixard-drain.service` runs before the host shuts down.
//!
//! It asks all guests on this host to shut down concurrently. The daemon keeps renewing the lease meanwhile, and a
//! marker file stops it from restarting the guests or reporting their exits as failures. The command does not call the
//! daemon, so that a hung daemon cannot prevent a graceful shutdown.
//!
//! It also connects to the guest agents. That succeeds only if the daemon is down; otherwise the daemon asks them.

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use blixard_core::host::unit::graceful_stop;
use blixard_core::ports::units::{GracefulStop, ObservedUnit, ShutdownOutcome, UnitError, UnitManager as _};
use blixard_host::guest::Guests;
use blixard_linux::systemd::Systemd;
use blixard_model::chain;
use blixard_model::unit::{GOING_DOWN, RunUnitName};
use clap::Args;
use futures_util::future::join_all;
use tokio::task::JoinSet;

use crate::file::ignore_missing;
use crate::{exit_code, notify};

#[derive(Debug, Args)]
pub(crate) struct DrainArguments {
    /// Mark the host as up, so that guests may start
    #[arg(long)]
    up: bool,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DrainError {
    /// The file that marks the host as shutting down cannot be updated. Without it, the daemon would restart the
    /// guests.
    #[error("cannot update the shutdown marker file")]
    Mark(#[source] io::Error),
    #[error("cannot shut down the guests on this host")]
    Units(#[from] UnitError),
    #[error("cannot start the async runtime")]
    Runtime(#[source] io::Error),
}

/// Shuts down all guests on this host, or allows them to start again.
pub(crate) fn main(arguments: &DrainArguments) -> ExitCode {
    tracing_subscriber::fmt().with_ansi(false).without_time().init();
    exit_code(if arguments.up { mark_up() } else { shut_down() })
}

/// Extra time allowed for a host shutdown, beyond the longest stop timeout of its VMs.
const MARGIN: Duration = Duration::from_secs(10);

fn mark_going_down() -> Result<(), DrainError> {
    // `rejoin` may run before any unit has created the directory.
    let directory = std::path::Path::new(GOING_DOWN).parent().map_or(Ok(()), std::fs::create_dir_all);
    directory.and_then(|()| std::fs::write(GOING_DOWN, "")).map_err(DrainError::Mark)
}

fn mark_up() -> Result<(), DrainError> {
    ignore_missing(std::fs::remove_file(GOING_DOWN)).map_err(DrainError::Mark)
}

fn shut_down() -> Result<(), DrainError> {
    // Write the shutdown marker file before any guest exits, so that the agent does not treat the exit as a failure.
    mark_going_down()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(DrainError::Runtime)?.block_on(stop_all())
}

/// Shuts down all guests and removes their units, while no daemon runs.
pub(crate) async fn end_all_guests() -> Result<(), DrainError> {
    mark_going_down()?;
    stop_all().await?;
    let systemd = Systemd::connect().await?;
    for unit in systemd.observe().await? {
        systemd.stop(RunUnitName::of(&unit.vm)).await?;
    }
    mark_up()
}

async fn stop_all() -> Result<(), DrainError> {
    let systemd = Systemd::connect().await?;
    let mut units = systemd.observe().await?;
    units.retain(|unit| graceful_stop(unit).is_some());
    let stops: Vec<GracefulStop> = units.iter().filter_map(graceful_stop).collect();
    if let Some(longest) = longest(&stops) {
        notify::needs(longest);
    }
    let _requests = ask_agents(units);
    let shutdowns = stops.into_iter().map(|stop| {
        let systemd = &systemd;
        async move {
            let run = stop.run.as_str();
            tracing::info!(unit = run, limit_ms = stop.timeout_ms, "shutting down guest");
            match systemd.shutdown_without_unit(&stop).await {
                Ok(ShutdownOutcome::Ended) => tracing::info!(unit = run, "guest shut down"),
                Ok(ShutdownOutcome::Runs { reason }) => {
                    tracing::warn!(unit = run, reason, "guest did not shut down and will be killed");
                }
                Err(error) => {
                    tracing::warn!(unit = run, error = chain(&error), "cannot request guest shutdown");
                }
            }
        }
    });
    join_all(shutdowns).await;
    Ok(())
}

/// Requests the shutdowns through the guest agents, until the result is dropped.
fn ask_agents(units: Vec<ObservedUnit>) -> JoinSet<()> {
    let (guests, units) =
        (Guests::default(), units.into_iter().map(|unit| (unit.vm.clone(), unit)).collect());
    guests.sync(&units);
    let requests = units.into_keys().map(|vm| {
        let guests = guests.clone();
        async move { guests.request_shutdown(&vm).await }
    });
    requests.collect()
}

/// The time needed to stop all guests concurrently. It is used to extend the timeout of `blixard-drain.service`, which
/// is long enough only for VMs with the default stop timeout.
fn longest(stops: &[GracefulStop]) -> Option<Duration> {
    let longest = stops.iter().map(|stop| stop.timeout_ms).max()?;
    Some(Duration::from_millis(longest).saturating_add(MARGIN))
}
