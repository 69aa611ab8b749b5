//! Adds the GC roots of VMs that start together in one batch.
//!
//! Adding and checking roots takes five Nix processes, however many roots there are. For a single VM they cost more than
//! the start itself. The caller whose turn it is works for all that wait. If it fails or is cancelled, each of the
//! others continues alone, so that no VM fails because of another.

use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::nix::NixStore;
use blixard_core::store::gc_roots::RootName;
use blixard_model::{ClosureRef, VmId};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::{Rooted, report_differences};
use crate::resource::HostFailure;

/// The VMs of one grant arrive within this time, which is short compared with one Nix process.
const COLLECT_TIME: Duration = Duration::from_millis(10);
/// Bounds the memory for the closures' manifests.
const BATCH_MAX: usize = 32;

/// A GC root that a VM needs.
#[derive(Debug, Clone)]
pub(super) struct WantedRoot {
    pub(super) vm: VmId,
    pub(super) name: RootName,
    pub(super) closure: ClosureRef,
}

type Reply = oneshot::Sender<Result<Rooted, HostFailure>>;

/// The GC roots that wait to be added. Clones share the queue.
#[derive(Clone, Default)]
pub struct RootQueue {
    waiting: Arc<Mutex<Vec<(WantedRoot, Reply)>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl RootQueue {
    /// Adds the root, if its closure is in the store.
    pub(super) async fn add(&self, store: &dyn NixStore, wanted: WantedRoot) -> Result<Rooted, HostFailure> {
        let (reply, mut answer) = oneshot::channel();
        self.waiting.lock().push((wanted.clone(), reply));
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => match answer {
                    Ok(answer) => return answer,
                    Err(_) => break,
                },
                _turn = self.turn.lock() => self.add_waiting(store).await,
            }
        }
        Ok(add_all(store, &[wanted]).await?.pop().unwrap_or(Rooted::Missing))
    }

    async fn add_waiting(&self, store: &dyn NixStore) {
        tokio::time::sleep(COLLECT_TIME).await;
        let (batch, mut replies): (Vec<_>, Vec<_>) = {
            let mut waiting = self.waiting.lock();
            waiting.retain(|(_, reply)| !reply.is_closed());
            let count = waiting.len().min(BATCH_MAX);
            waiting.drain(..count).unzip()
        };
        // Failed sends are ignored: those callers were cancelled, and the next sweep removes their roots.
        match add_all(store, &batch).await {
            Ok(results) => {
                replies.into_iter().zip(results).for_each(|(reply, rooted)| drop(reply.send(Ok(rooted))));
            }
            Err(failure) if batch.len() == 1 => drop(replies.pop().map(|reply| reply.send(Err(failure)))),
            Err(_) => {}
        }
    }
}

/// Returns a result for each root, in order.
async fn add_all(store: &dyn NixStore, batch: &[WantedRoot]) -> Result<Vec<Rooted>, HostFailure> {
    // Check for a missing closure before adding its GC root, because that is the only failure that a fetch can fix.
    let missing = store.missing(batch.iter().map(|wanted| wanted.closure.root.clone()).collect()).await?;
    let is_present = |wanted: &WantedRoot| !missing.contains(&wanted.closure.root);
    let present: Vec<_> = batch.iter().filter(|wanted| is_present(wanted)).collect();
    if !present.is_empty() {
        let roots = present.iter().map(|wanted| (wanted.name.clone(), wanted.closure.root.clone())).collect();
        // Compare the closures with the builder's once per generation, and concurrently, so that no VM starts later.
        let (added, ()) = tokio::join!(store.add_roots(roots), report_differences(store, &present));
        added?;
    }
    Ok(batch.iter().map(|wanted| if is_present(wanted) { Rooted::Yes } else { Rooted::Missing }).collect())
}

#[cfg(test)]
mod tests {
    use blixard_core::store::gc_roots::generation_root;
    use blixard_fakes::nix::{FakeNix, fake_store_path};
    use blixard_model::GenerationNumber;
    use futures_util::FutureExt as _;
    use futures_util::future::join_all;
    use tokio::time::Instant;

    use super::*;

    /// Adds a closure for each name to a store, and returns their roots.
    async fn built(nix: &FakeNix, names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<WantedRoot> {
        let mut roots = Vec::new();
        for name in names {
            let (vm, path) = (name.as_ref().parse().unwrap(), fake_store_path(name.as_ref()));
            nix.add_path(&path, &[], &[]);
            let closure = nix.closures(vec![path]).await.unwrap()[0].closure_ref().unwrap();
            roots.push(WantedRoot { name: generation_root(&vm, GenerationNumber(1)), vm, closure });
        }
        roots
    }

    async fn add_together(nix: &FakeNix, roots: Vec<WantedRoot>) -> Vec<Option<Rooted>> {
        let queue = RootQueue::default();
        join_all(roots.into_iter().map(|wanted| queue.add(nix, wanted).map(Result::ok))).await
    }

    #[tokio::test(start_paused = true)]
    async fn concurrent_roots_share_batches() {
        let nix = FakeNix::new();
        let roots = built(&nix, (0..=BATCH_MAX).map(|number| format!("vm-{number}"))).await;
        let begun = Instant::now();

        assert_eq!(add_together(&nix, roots).await, [Some(Rooted::Yes); BATCH_MAX + 1]);

        assert_eq!(begun.elapsed(), 2 * COLLECT_TIME);
        assert_eq!(nix.roots().await.unwrap().len(), BATCH_MAX + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn missing_closure_affects_only_its_vm() {
        let nix = FakeNix::new();
        let mut roots = built(&FakeNix::new(), ["elsewhere"]).await;
        roots.extend(built(&nix, ["here"]).await);

        assert_eq!(add_together(&nix, roots).await, [Some(Rooted::Missing), Some(Rooted::Yes)]);

        assert_eq!(nix.roots().await.unwrap().len(), 1);
    }

    #[tokio::test(start_paused = true)]
    async fn failed_root_affects_only_its_vm() {
        let nix = FakeNix::new();
        let mut roots = built(&nix, ["bad", "good"]).await;
        roots[0].name = RootName("../outside".to_owned());

        assert_eq!(add_together(&nix, roots).await, [None, Some(Rooted::Yes)]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_caller_gets_no_root_and_blocks_nobody() {
        let (nix, queue) = (FakeNix::new(), RootQueue::default());
        let roots = built(&nix, ["cancelled", "waiting"]).await;
        let cancelled = tokio::time::timeout(COLLECT_TIME / 2, queue.add(&nix, roots[0].clone()));

        let (cancelled, waiting) = tokio::join!(cancelled, queue.add(&nix, roots[1].clone()));

        assert!(cancelled.is_err());
        assert_eq!(waiting.ok(), Some(Rooted::Yes));
        assert_eq!(nix.roots().await.unwrap(), [(roots[1].name.clone(), roots[1].closure.root.clone())]);
    }
}
