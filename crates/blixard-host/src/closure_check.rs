//! Compares a closure in the local store with the digest that its builder signed.
//!
//! A fetch verifies only the paths that it adds. A path that was already valid can have other contents under the same
//! name, if its build is not reproducible. Nix cannot replace a path that is in use, and refusing it would leave the VM
//! without a host, so the difference is logged and the VM still runs.

use blixard_core::ports::nix::NixStore;
use blixard_types::{ClosureRef, Sha256Hash, VmId, chain};

/// Logs an error if this host's copy of the closure differs from the builder's.
pub(crate) async fn report_difference(store: &dyn NixStore, vm: &VmId, closure: &ClosureRef) {
    if let Some(found) = differing_digest(store, vm, closure).await {
        let (root, expected) = (&closure.root, closure.closure_digest);
        tracing::error!(
            %vm, %root, %expected, %found,
            "this host's copy of the closure differs from the builder's, probably because a build is not \
             reproducible; the VM uses this copy, and other nodes cannot fetch it; to find the paths, compare the \
             output of `nix path-info --recursive --json {root}` on both nodes"
        );
    }
}

/// The digest of the local closure, if it is not the expected one. This reads Nix's database, not the files.
async fn differing_digest(store: &dyn NixStore, vm: &VmId, closure: &ClosureRef) -> Option<Sha256Hash> {
    match store.closures(vec![closure.root.clone()]).await {
        Ok(manifests) => Some(manifests.first()?.digest()).filter(|found| *found != closure.closure_digest),
        Err(error) => {
            tracing::warn!(%vm, error = chain(&error), "cannot compare the closure with the builder's");
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::nix::{FakeNix, fake_store_path};
    use blixard_types::PathRecord;

    use super::*;

    /// A store with a runner whose only dependency has this hash.
    fn store(hash: u8) -> FakeNix {
        let (nix, path) = (FakeNix::new(), fake_store_path("library"));
        let nar_hash = Sha256Hash([hash; 32]);
        nix.add_record(PathRecord { path: path.clone(), nar_hash, nar_size: 8, references: [].into() });
        nix.add_path(&fake_store_path("runner"), &[path], &[]);
        nix
    }

    #[tokio::test]
    async fn dependency_with_other_contents_is_detected() {
        let (vm, root) = ("web".parse().unwrap(), fake_store_path("runner"));
        let built = store(1).closures(vec![root.clone()]).await.unwrap().remove(0);
        let closure = built.closure_ref().unwrap();
        assert_eq!(differing_digest(&store(1), &vm, &closure).await, None);
        assert!(differing_digest(&store(2), &vm, &closure).await.is_some());
    }
}
