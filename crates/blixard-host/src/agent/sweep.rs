//! Periodically scans the host for the GC roots and network interfaces of VMs.
//!
//! The agent decides what to remove, based on the newest VM assignments from the leader. Units need no scan, because
//! systemd reports their changes. State directories are scanned only at startup, because those that remain later are
//! kept on purpose.

use std::collections::BTreeSet;
use std::time::Duration;

use blixard_core::ports::nix::RootError;
use blixard_core::store::gc_roots::generation_of;
use blixard_model::{GenerationNumber, VmId, chain};
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Agent;
use crate::Host;

/// Interval between scans for the GC roots and network interfaces that VMs left behind. Leftovers, including those
/// whose removal failed, remain for up to this long.
const SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// The result of scanning the host for resources that VMs may have left behind.
#[derive(Debug, Default)]
pub(super) struct Found {
    rooted: BTreeSet<(VmId, GenerationNumber)>,
    /// The VMs that have network interfaces.
    networked: BTreeSet<VmId>,
}

/// Scans the host once for resources that VMs may have left behind.
pub(super) async fn scan(host: &Host) -> Result<Found, RootError> {
    let roots = host.store.roots().await?;
    let rooted = roots.iter().filter_map(|(name, _)| generation_of(name)).collect();
    let networked = host.networks.vms().await.unwrap_or_else(|error| {
        tracing::warn!(error = chain(&error), "cannot list the network interfaces of VMs");
        BTreeSet::new()
    });
    Ok(Found { rooted, networked })
}

/// Schedules the periodic scans for resources that VMs have left behind.
pub(super) struct Sweep {
    at: Instant,
    running: JoinSet<Result<Found, RootError>>,
}

impl Default for Sweep {
    fn default() -> Self {
        Self { at: Instant::now() + SWEEP_INTERVAL, running: JoinSet::new() }
    }
}

impl Sweep {
    /// Waits for the result of the next scan for leftover VM resources. Cancel-safe.
    pub(super) async fn next(&mut self, host: &Host) -> Found {
        loop {
            if self.running.is_empty() {
                tokio::time::sleep_until(self.at).await;
                self.at = Instant::now() + SWEEP_INTERVAL;
                let host = host.clone();
                self.running.spawn(async move { scan(&host).await });
            }
            match self.running.join_next().await {
                Some(Ok(Ok(found))) => return found,
                Some(Ok(Err(error))) => {
                    tracing::warn!(error = chain(&error), "cannot list the GC roots of VMs");
                }
                Some(Err(error)) => tracing::error!(%error, "the sweep task panicked"),
                None => {}
            }
        }
    }
}

impl Agent {
    /// Applies the result of a scan for leftover VM resources. It may be stale, which is harmless because removal is
    /// idempotent.
    pub(super) fn apply_sweep(&mut self, found: Found) {
        for (vm, generation) in found.rooted {
            self.slot(&vm).files.generations.insert(generation);
        }
        for vm in found.networked {
            self.slot(&vm).files.state_dir = true;
        }
    }
}
