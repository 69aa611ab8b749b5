//! A closure that is not here: fetched from the nodes that have it, and rooted.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use blixard_core::fencing::assignment::{RunIntent, WantedClosure};
use blixard_core::host::reconcile::Ended;
use blixard_core::ports::closure::FetchProgress;
use blixard_types::{Epoch, VmId, chain};

use crate::Host;
use crate::execute::{Done, Rooted, keep};

/// Fetches what the store lacks of a generation's closure. Nothing runs meanwhile, and nothing has to
/// be cleaned up when this is given up. So it does not end the epoch itself when that is in vain.
pub(crate) async fn fetch(host: Host, vm: VmId, epoch: Epoch, run: RunIntent) -> Done {
    let generation = run.generation;
    match try_fetch(&host, &vm, &run.wanted()).await {
        Ok(()) => Done::Fetched { vm },
        Err(reason) => {
            tracing::warn!(%vm, %epoch, %generation, reason, "could not fetch");
            let reason = format!("fetching {}: {reason}", run.closure.root);
            Done::NotFetched { vm, ended: Ended::host_failed(epoch, generation, reason) }
        }
    }
}

/// Roots the closure of the generation that is to run next, or that may come here, and fetches it before where that is
/// asked for. Nothing of what runs is touched.
pub(crate) async fn prepare(host: Host, vm: VmId, wanted: WantedClosure, fetches: bool) -> Done {
    let (generation, root) = (wanted.generation, &wanted.closure.root);
    let outcome = match keep(&host, &vm, generation, root).await {
        Ok(Rooted::NotThere) if fetches => try_fetch(&host, &vm, &wanted).await.map(|()| Rooted::Yes),
        rooted => rooted,
    };
    if let Ok(Rooted::Yes) = outcome {
        tracing::info!(%vm, %generation, %root, "what may run next is here");
    }
    let outcome = outcome.map_err(|reason| {
        tracing::warn!(%vm, %generation, reason, "cannot have what may run next, trying again");
        format!("{root} cannot be had: {reason}")
    });
    Done::Prepared { vm, outcome }
}

async fn try_fetch(host: &Host, vm: &VmId, wanted: &WantedClosure) -> Result<(), String> {
    let WantedClosure { generation, closure, sources } = wanted;
    let begun = host.clock.boot();
    let fetched = host.closures.fetch(closure.clone(), sources.clone(), progress(vm)).await;
    let took_ms = host.clock.boot().since(begun);
    let held = fetched.map_err(|error| chain(&error))?;
    let rooted = keep(host, vm, *generation, &closure.root).await?;
    drop(held);
    match rooted {
        Rooted::Yes => {
            tracing::info!(%vm, %generation, root = %closure.root, took_ms, "fetched");
            Ok(())
        }
        Rooted::NotThere => Err("it was fetched and is not in the store".to_owned()),
    }
}

/// Says each tenth of the way.
fn progress(vm: &VmId) -> FetchProgress {
    let (vm, told) = (vm.clone(), AtomicU64::new(0));
    Arc::new(move |progress| {
        let (bytes, of) = progress.bytes;
        let tenth = bytes * 10 / of.max(1);
        if told.fetch_max(tenth + 1, Ordering::Relaxed) <= tenth {
            tracing::info!(%vm, %progress, "fetching");
        }
    })
}
