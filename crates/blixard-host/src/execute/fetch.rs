//! Fetches missing closures from other nodes and adds their GC roots.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_core::fencing::assignment::{RunIntent, WantedClosure};
use blixard_core::host::reconcile::Ended;
use blixard_core::ports::closure::FetchProgress;
use blixard_model::{Epoch, VmId};

use super::Outcome;
use crate::Host;
use crate::resource::HostFailure;
use crate::resource::closure::{self, Rooted};

/// Fetches the missing paths of a generation's closure. The fetch may be cancelled at any point without cleanup, so
/// after a failure the agent, not this task, ends the VM's placement.
pub(crate) async fn fetch(host: Host, vm: VmId, epoch: Epoch, run: RunIntent) -> Outcome {
    let generation = run.generation;
    match try_fetch(&host, &vm, &run.wanted()).await {
        Ok(()) => Outcome::Fetched,
        Err(HostFailure(reason)) => {
            tracing::warn!(%vm, %epoch, %generation, reason, "cannot fetch closure");
            let reason = format!("fetching {}: {reason}", run.closure.root);
            Outcome::FetchFailed(Ended::host_failed(epoch, generation, reason))
        }
    }
}

/// Adds the GC root for a VM's next generation or standby copy, and fetches the closure first if `fetches` is set. Does
/// not affect the running VM.
pub(crate) async fn prefetch(host: Host, vm: VmId, wanted: WantedClosure, fetches: bool) -> Outcome {
    let generation = wanted.generation;
    let root = &wanted.closure.root;
    let outcome = match closure::prepare(&host, &vm, generation, &wanted.closure).await {
        Ok(Rooted::Missing) if fetches => try_fetch(&host, &vm, &wanted).await.map(|()| Rooted::Yes),
        rooted => rooted,
    };
    if let Ok(Rooted::Yes) = outcome {
        tracing::info!(%vm, %generation, %root, "prefetched closure");
    }
    let outcome = outcome.map_err(|HostFailure(reason)| {
        tracing::warn!(%vm, %generation, reason, "cannot prefetch closure; retrying");
        format!("cannot prefetch {root}: {reason}")
    });
    Outcome::Prefetched(outcome)
}

async fn try_fetch(host: &Host, vm: &VmId, wanted: &WantedClosure) -> Result<(), HostFailure> {
    let WantedClosure { generation, closure, sources } = wanted;
    let begun = host.clock.boot();
    let fetched = host.closures.fetch(vm.clone(), closure.clone(), sources.clone(), progress(vm)).await;
    let took_ms = host.clock.boot().since(begun);
    let held = fetched?;
    let rooted = closure::prepare(host, vm, *generation, closure).await?;
    drop(held);
    if rooted == Rooted::Missing {
        return Err(HostFailure("the closure is missing from the store after the fetch".to_owned()));
    }
    tracing::info!(%vm, %generation, root = %closure.root, took_ms, "fetched closure");
    Ok(())
}

/// Logs the progress of a closure fetch in steps of 10%.
fn progress(vm: &VmId) -> FetchProgress {
    let vm = vm.clone();
    let logged = AtomicU64::new(0);
    Arc::new(move |progress| {
        let (bytes, of) = progress.bytes;
        let tenth = bytes * 10 / of.max(1);
        if logged.fetch_max(tenth + 1, Ordering::Relaxed) <= tenth {
            tracing::info!(%vm, %progress, "fetching closure");
        }
    })
}
