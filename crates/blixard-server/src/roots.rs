//! The builder's GC roots, which keep build results until no retained generation needs them.
//!
//! A root is named after its deployment and added before the deployment is proposed, so the log never references paths
//! that could be collected.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::consensus::{Consensus, SharedConsensus};
use blixard_core::ports::nix::NixStore;
use blixard_core::store::gc_roots::{RootName, build_of, upload_of};
use blixard_model::{DeploymentId, UploadId, VmId};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, oneshot};
use tokio::task::JoinSet;

use crate::Server;
use crate::state_store::StateStore;

/// Delay before retrying a linearizable read without a quorum.
const QUORUM_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The time within which all retries of a proposal reach the leader.
const RETRY_WINDOW: Duration = Duration::from_secs(38);

/// Work that has Nix GC roots but is not in the cluster state yet: deployments being built, and uploaded sources.
#[derive(Debug, Clone, Default)]
pub struct BuildsInFlight(Arc<InFlight>);

#[derive(Debug, Default)]
struct InFlight {
    work: Mutex<Work>,
    /// Notified when a deployment or upload ends, successfully or not.
    ended: Notify,
    /// Background tasks that continue after the API call that started them ends.
    tasks: Mutex<JoinSet<()>>,
}

#[derive(Debug, Clone, Default)]
struct Work {
    deployments: BTreeSet<DeploymentId>,
    uploads: BTreeSet<UploadId>,
}

impl Work {
    fn is_empty(&self) -> bool {
        self.deployments.is_empty() && self.uploads.is_empty()
    }
}

/// Keeps a deployment's GC roots until dropped. After that they stay only if the state references them.
#[derive(Debug)]
pub struct BuildGuard {
    deployment: DeploymentId,
    builds: BuildsInFlight,
}

/// Keeps an upload's GC roots until dropped.
#[derive(Debug)]
pub(crate) struct UploadGuard {
    upload: UploadId,
    builds: BuildsInFlight,
}

impl BuildsInFlight {
    pub(crate) fn begin(&self, deployment: DeploymentId) -> BuildGuard {
        self.work().deployments.insert(deployment);
        BuildGuard { deployment, builds: self.clone() }
    }

    pub(crate) fn begin_upload(&self, upload: UploadId) -> UploadGuard {
        self.work().uploads.insert(upload);
        UploadGuard { upload, builds: self.clone() }
    }

    /// Runs `work` to completion, even if the returned receiver is dropped.
    pub(crate) fn run_detached<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (sender, outcome) = oneshot::channel();
        let mut tasks = self.0.tasks.lock();
        while let Some(ended) = tasks.try_join_next() {
            if let Err(error) = ended {
                tracing::error!(%error, "a deployment task panicked");
            }
        }
        tasks.spawn(async move {
            // Ignore a failed send: the caller that waits for the result may have disconnected.
            let _ = sender.send(work.await);
        });
        outcome
    }

    fn work(&self) -> MutexGuard<'_, Work> {
        self.0.work.lock()
    }
}

impl BuildGuard {
    /// Keeps the GC roots of a deployment whose proposal has an unknown outcome, until the deployment is in the cluster
    /// state or can no longer be committed. Once there is a quorum again, any pending retry reaches the leader within
    /// `RETRY_WINDOW`.
    pub(crate) fn linger(self, log: SharedConsensus) {
        let builds = self.builds.clone();
        drop(builds.run_detached(async move {
            catch_up(log.as_ref()).await;
            tokio::time::sleep(RETRY_WINDOW).await;
            catch_up(log.as_ref()).await;
            drop(self);
        }));
    }
}

/// Waits until this server has applied everything that was committed before the call.
async fn catch_up(log: &dyn Consensus) {
    while log.linearize().await.is_err() {
        tokio::time::sleep(QUORUM_RETRY_DELAY).await;
    }
}

impl Drop for BuildGuard {
    fn drop(&mut self) {
        self.builds.work().deployments.remove(&self.deployment);
        self.builds.0.ended.notify_one();
    }
}

impl Drop for UploadGuard {
    fn drop(&mut self) {
        self.builds.work().uploads.remove(&self.upload);
        self.builds.0.ended.notify_one();
    }
}

/// Removes unneeded GC roots after each state change and after each deployment, including rejected ones.
pub async fn run(server: Server, builds: BuildsInFlight) {
    let Some(builder) = &server.builder else { return };
    // Catch up with the Raft log first. With an outdated cluster state, GC roots that are still needed would be
    // removed.
    catch_up(server.consensus.as_ref()).await;
    let mut changes = server.state.changes();
    let mut seen = None;
    loop {
        changes.mark_unchanged();
        if seen.as_ref() != Some(&needed_builds(&server.state)) {
            seen = sweep(builder.store.as_ref(), &server.state, &builds).await;
        }
        tokio::select! {
            biased;
            // Check the GC roots again when a deployment ends: a rejected one leaves unneeded build results without
            // changing the cluster state.
            () = builds.0.ended.notified() => seen = None,
            changed = changes.changed() => if changed.is_err() {
                return;
            },
        }
    }
}

/// Identifies one build: a deployment, and the VM that was built for it.
type Build = (DeploymentId, VmId);

fn needed_builds(state_store: &StateStore) -> BTreeSet<Build> {
    state_store.read(|state| {
        let builds = state.vms.iter().flat_map(|(id, vm)| {
            vm.generations
                .values()
                .map(move |generation| (generation.deployment, generation.built_as(id).clone()))
        });
        builds.collect()
    })
}

/// Removes unneeded GC roots. Returns the needed builds if no deployment or upload was in progress.
async fn sweep(
    store: &dyn NixStore,
    state_store: &StateStore,
    builds: &BuildsInFlight,
) -> Option<BTreeSet<Build>> {
    let roots = match store.roots().await {
        Ok(roots) => roots,
        Err(error) => {
            tracing::warn!(error = blixard_model::chain(&error), "cannot list GC roots");
            return None;
        }
    };
    // The order matters: list the GC roots, then read the work in progress, then the cluster state. The deployment or
    // upload behind each listed root is then either still in progress or has already finished.
    let in_flight = builds.work().clone();
    let needed = needed_builds(state_store);
    for (name, _) in roots {
        if !is_leftover(&name, &needed, &in_flight) {
            continue;
        }
        if let Err(error) = store.remove_root(name).await {
            tracing::warn!(error = blixard_model::chain(&error), "cannot remove an unneeded GC root");
        }
    }
    in_flight.is_empty().then_some(needed)
}

/// Whether a GC root belongs to the builder and is no longer needed. Other roots belong to the host agent.
fn is_leftover(name: &RootName, needed: &BTreeSet<Build>, in_flight: &Work) -> bool {
    if let Some(upload) = upload_of(name) {
        return !in_flight.uploads.contains(&upload);
    }
    build_of(name).is_some_and(|build| !needed.contains(&build) && !in_flight.deployments.contains(&build.0))
}

#[cfg(test)]
mod tests;
