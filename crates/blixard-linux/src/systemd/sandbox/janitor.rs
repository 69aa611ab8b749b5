//! A background task that stops orphaned sandbox units, and retries while the bus is unavailable.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::PREFIX;
use crate::systemd::bus::Bus;
use crate::systemd::stop;

/// Number of attempts to stop an abandoned sandbox unit. Re-executing systemd or restarting the bus takes seconds.
/// After the last attempt, the unit's own time limit applies.
const TRIES: u32 = 60;
const PAUSE: Duration = Duration::from_secs(1);

/// Handle of the background task that stops abandoned sandbox units. The task is aborted on drop.
#[derive(Debug)]
pub(super) struct Janitor {
    // The names of the sandbox units to stop. The channel is unbounded, but callers limit the number of running units.
    orders: mpsc::UnboundedSender<String>,
    _task: JoinSet<()>,
}

impl Janitor {
    pub(super) fn start(bus: Arc<Bus>) -> Self {
        let (orders, names) = mpsc::unbounded_channel();
        let mut task = JoinSet::new();
        task.spawn(run(bus, names));
        Self { orders, _task: task }
    }

    /// Returns a guard that stops the sandbox unit `name` when dropped.
    pub(super) fn guard(&self, name: &str) -> Guard {
        Guard { name: Some(name.to_owned()), orders: self.orders.clone() }
    }
}

/// Stops a sandboxed program's systemd unit when dropped.
#[derive(Debug)]
pub(super) struct Guard {
    name: Option<String>,
    orders: mpsc::UnboundedSender<String>,
}

impl Guard {
    /// Keeps this guard from stopping the sandbox unit, because the unit has already ended.
    pub(super) fn done(mut self) {
        self.name = None;
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        if let Some(name) = self.name.take() {
            // Queueing the unit to be stopped fails only while the daemon exits. The next daemon stops leftover units.
            let _ = self.orders.send(name);
        }
    }
}

async fn run(bus: Arc<Bus>, mut names: mpsc::UnboundedReceiver<String>) {
    let mut stops = JoinSet::new();
    for name in left_behind(&bus).await {
        tracing::info!(unit = name, "stopping a sandbox unit of a previous daemon");
        stops.spawn(stop(Arc::clone(&bus), name));
    }
    loop {
        tokio::select! {
            name = names.recv() => match name {
                Some(name) => drop(stops.spawn(stop(Arc::clone(&bus), name))),
                None => return,
            },
            Some(_) = stops.join_next() => {}
        }
    }
}

/// Returns the sandbox units left behind by an earlier daemon, which are those whose names do not contain this
/// process's PID.
async fn left_behind(bus: &Bus) -> Vec<String> {
    let Ok(link) = bus.link() else { return Vec::new() };
    let pid_infix = format!("-{}-", std::process::id());
    match link.units(&format!("{PREFIX}*.service")).await {
        Ok(units) => {
            units.into_iter().map(|(name, _)| name).filter(|name| !name.contains(&pid_infix)).collect()
        }
        Err(error) => {
            tracing::warn!(?error, "cannot list the sandbox units of a previous daemon");
            Vec::new()
        }
    }
}

async fn stop(bus: Arc<Bus>, name: String) {
    for _ in 0..TRIES {
        let Ok(link) = bus.link() else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        // Release the daemon's reference to the unit first, or systemd keeps the stopped unit loaded.
        let _ = link.unreference(&name).await;
        match stop::stop(&link, &name).await {
            Ok(()) => return,
            Err(error) => tracing::warn!(unit = name, %error, "cannot stop a sandbox unit yet"),
        }
        tokio::time::sleep(PAUSE).await;
    }
}
