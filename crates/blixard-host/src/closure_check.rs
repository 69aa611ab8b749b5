//! Compares a closure in the local store with the digest that its builder signed.
//!
//! A fetch verifies only the paths that it adds. A path that was already valid can have other contents under the same
//! name, if its build is not reproducible. Nix cannot replace a path that is in use, and refusing it would leave the VM
//! without a host, so the difference is logged and the VM still runs. Other nodes cannot fetch such a copy, so it is
//! never reported as a standby copy (a closure prefetched for failover).

use blixard_core::ports::nix::{ClosureError, NixStore};
use blixard_types::{ClosureRef, Manifest, Sha256Hash, VmId, chain};

/// Logs an error if this host's copy of the closure differs from the builder's.
pub(crate) async fn report_difference(store: &dyn NixStore, vm: &VmId, closure: &ClosureRef) {
    let (root, expected) = (&closure.root, closure.closure_digest);
    match differing_digest(store, closure).await {
        Ok(None) => {}
        Ok(Some(found)) => tracing::error!(
            %vm, %root, %expected, %found,
            "this host's copy of the closure differs from the builder's, probably because a build is not \
             reproducible; the VM uses this copy, and other nodes cannot fetch it; to find the paths, compare the \
             output of `nix path-info --recursive --json {root}` on both nodes"
        ),
        Err(error) => {
            tracing::warn!(%vm, error = chain(&error), "cannot compare the closure with the builder's");
        }
    }
}

/// Fails unless this host's copy of the closure is known to equal the builder's.
pub(crate) async fn require_identical(store: &dyn NixStore, closure: &ClosureRef) -> Result<(), String> {
    match differing_digest(store, closure).await.map_err(|error| chain(&error))? {
        None => Ok(()),
        Some(_) => {
            Err("the host's copy of the closure differs from the builder's, probably because a build is \
                        not reproducible"
                .to_owned())
        }
    }
}

/// The digest of the local closure, if it is not the expected one. This reads Nix's database, not the files.
async fn differing_digest(
    store: &dyn NixStore,
    closure: &ClosureRef,
) -> Result<Option<Sha256Hash>, ClosureError> {
    let manifests = store.closures(vec![closure.root.clone()]).await?;
    Ok(manifests.first().map(Manifest::digest).filter(|found| *found != closure.closure_digest))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::fencing::assignment::WantedClosure;
    use blixard_fakes::nix::{FakeNix, fake_store_path};
    use blixard_types::{GenerationNumber, PathRecord};

    use super::*;
    use crate::Host;
    use crate::execute::tests::idle_host;
    use crate::execute::{Done, Rooted};
    use crate::fetch::{Purpose, prepare};

    /// A store with a runner whose only dependency has this hash.
    fn store(hash: u8) -> FakeNix {
        let (nix, path) = (FakeNix::new(), fake_store_path("library"));
        let nar_hash = Sha256Hash([hash; 32]);
        nix.add_record(PathRecord { path: path.clone(), nar_hash, nar_size: 8, references: [].into() });
        nix.add_path(&fake_store_path("runner"), &[path], &[]);
        nix
    }

    /// The closure as built in `store(1)`.
    async fn built() -> ClosureRef {
        store(1).closures(vec![fake_store_path("runner")]).await.unwrap().remove(0).closure_ref().unwrap()
    }

    async fn prefetch(store: &FakeNix, purpose: Purpose) -> Result<Rooted, String> {
        let dir = tempfile::tempdir().unwrap();
        let host = Host { store: Arc::new(store.clone()), ..idle_host(dir.path()) };
        let wanted =
            WantedClosure { generation: GenerationNumber(1), closure: built().await, sources: Vec::new() };
        let done = prepare(host, "web".parse().unwrap(), wanted, true, purpose).await;
        let Done::Prepared { outcome, .. } = done else { panic!("{done:?}") };
        outcome
    }

    #[tokio::test]
    async fn dependency_with_other_contents_is_detected() {
        let closure = built().await;
        assert_eq!(differing_digest(&store(1), &closure).await.unwrap(), None);
        assert!(differing_digest(&store(2), &closure).await.unwrap().is_some());
    }

    #[tokio::test]
    async fn differing_closure_is_not_a_standby_copy() {
        assert_eq!(prefetch(&store(1), Purpose::Standby).await, Ok(Rooted::Yes));
        let differing = store(2);
        // The retry finds the GC root that the first attempt added.
        for _ in 0..2 {
            let error = prefetch(&differing, Purpose::Standby).await.unwrap_err();
            assert!(error.contains("differs from the builder's"), "{error}");
        }
        assert!(differing.collect_garbage().is_empty(), "a failover still needs this copy");
    }

    #[tokio::test]
    async fn differing_closure_does_not_block_next_generation() {
        assert_eq!(prefetch(&store(2), Purpose::NextGeneration).await, Ok(Rooted::Yes));
    }
}
