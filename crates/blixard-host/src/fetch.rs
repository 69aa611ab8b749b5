//! Fetches missing closures from other nodes and adds their GC roots.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_core::fencing::assignment::{AssignmentSet, RunIntent, WantedClosure};
use blixard_core::host::reconcile::Ended;
use blixard_core::ports::closure::FetchProgress;
use blixard_types::{Epoch, VmId, chain};

use crate::execute::{Done, Rooted, keep};
use crate::{Host, closure_check};

/// Why a host prefetches a closure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The VM runs on this host, and is about to switch to this closure.
    NextGeneration,
    /// The VM runs on another host. This host keeps the closure for failover, and serves it to other nodes.
    Standby,
}

impl Purpose {
    pub(crate) fn of(vm: &VmId, granted: Option<&AssignmentSet>) -> Self {
        let is_assigned = granted.is_some_and(|granted| granted.assignments.contains_key(vm));
        if is_assigned { Self::NextGeneration } else { Self::Standby }
    }
}

/// Fetches the missing paths of a generation's closure. The fetch may be cancelled at any point without cleanup, so
/// after a failure the agent, not this task, ends the VM's placement.
pub(crate) async fn fetch(host: Host, vm: VmId, epoch: Epoch, run: RunIntent) -> Done {
    let generation = run.generation;
    match try_fetch(&host, &vm, &run.wanted()).await {
        Ok(()) => Done::Fetched { vm },
        Err(reason) => {
            tracing::warn!(%vm, %epoch, %generation, reason, "cannot fetch closure");
            let reason = format!("fetching {}: {reason}", run.closure.root);
            Done::NotFetched { vm, ended: Ended::host_failed(epoch, generation, reason) }
        }
    }
}

/// Adds the GC root for a VM's next generation or standby copy, and fetches the closure first if `fetches` is set. Does
/// not affect the running VM.
pub(crate) async fn prepare(
    host: Host,
    vm: VmId,
    wanted: WantedClosure,
    fetches: bool,
    purpose: Purpose,
) -> Done {
    let (generation, root) = (wanted.generation, &wanted.closure.root);
    let mut outcome = match keep(&host, &vm, generation, &wanted.closure).await {
        Ok(Rooted::NotThere) if fetches => try_fetch(&host, &vm, &wanted).await.map(|()| Rooted::Yes),
        rooted => rooted,
    };
    if purpose == Purpose::Standby && outcome == Ok(Rooted::Yes) {
        // Other nodes cannot fetch a copy that differs from the builder's, so the cluster must not count it. Its GC
        // root stays, because the VM can still fail over to this host.
        let compared = closure_check::require_identical(host.store.as_ref(), &wanted.closure).await;
        outcome = compared.map(|()| Rooted::Yes);
    }
    if let Ok(Rooted::Yes) = outcome {
        tracing::info!(%vm, %generation, %root, "prefetched closure");
    }
    let outcome = outcome.map_err(|reason| {
        tracing::warn!(%vm, %generation, reason, "cannot prefetch closure; retrying");
        format!("cannot prefetch {root}: {reason}")
    });
    Done::Prepared { vm, outcome }
}

async fn try_fetch(host: &Host, vm: &VmId, wanted: &WantedClosure) -> Result<(), String> {
    let WantedClosure { generation, closure, sources } = wanted;
    let begun = host.clock.boot();
    let fetched = host.closures.fetch(closure.clone(), sources.clone(), progress(vm)).await;
    let took_ms = host.clock.boot().since(begun);
    let held = fetched.map_err(|error| chain(&error))?;
    let rooted = keep(host, vm, *generation, closure).await?;
    drop(held);
    match rooted {
        Rooted::Yes => {
            tracing::info!(%vm, %generation, root = %closure.root, took_ms, "fetched closure");
            Ok(())
        }
        Rooted::NotThere => Err("the closure is missing from the store after the fetch".to_owned()),
    }
}

/// Logs the progress of a closure fetch in steps of 10%.
fn progress(vm: &VmId) -> FetchProgress {
    let (vm, logged) = (vm.clone(), AtomicU64::new(0));
    Arc::new(move |progress| {
        let (bytes, of) = progress.bytes;
        let tenth = bytes * 10 / of.max(1);
        if logged.fetch_max(tenth + 1, Ordering::Relaxed) <= tenth {
            tracing::info!(%vm, %progress, "fetching closure");
        }
    })
}
