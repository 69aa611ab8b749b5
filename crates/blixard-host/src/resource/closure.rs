//! Protects a VM's closure with a GC root, and compares it with the digest that its builder signed.
//!
//! A fetch verifies only the paths that it adds. A path that was already valid can have other contents under the same
//! name, if its build is not reproducible. Nix cannot replace a path that is in use, and refusing it would leave the VM
//! without a host, so the difference is logged and the VM still runs.

mod batch;

use blixard_core::ports::nix::{NixStore, Sharing};
use blixard_core::store::gc_roots::{RootName, build_of, generation_root};
use blixard_model::{ClosureRef, GenerationNumber, Sha256Hash, StorePath, VmId, chain};

use super::HostFailure;
use crate::Host;
pub use batch::RootQueue;
use batch::WantedRoot;

/// Whether a closure got its GC root.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rooted {
    /// The closure stays in the Nix store while its GC root exists.
    Yes,
    /// The closure is not in the store.
    Missing,
}

/// Adds the GC root of a generation, if its closure is in the store.
pub(crate) async fn prepare(
    host: &Host,
    vm: &VmId,
    generation: GenerationNumber,
    closure: &ClosureRef,
) -> Result<Rooted, HostFailure> {
    let root = generation_root(vm, generation);
    let path = &closure.root;
    // Fast path for a GC root that already exists. Listing all roots for each of hundreds of VMs is slow.
    if host.store.share_root(root.clone(), path.clone(), root.clone()).await? == Sharing::Shared {
        return Ok(Rooted::Yes);
    }
    for existing in builder_roots(host, vm, path).await? {
        if host.store.share_root(root.clone(), path.clone(), existing).await? == Sharing::Shared {
            return Ok(Rooted::Yes);
        }
    }
    let wanted = WantedRoot { vm: vm.clone(), name: root, closure: closure.clone() };
    host.new_roots.add(host.store.as_ref(), wanted).await
}

/// The builder's GC roots for this path and VM, if it was built on this node. They exist from before the generation is
/// proposed until it is forgotten.
async fn builder_roots(host: &Host, vm: &VmId, path: &StorePath) -> Result<Vec<RootName>, HostFailure> {
    let roots = host.store.roots().await?;
    let is_for_vm = |root: &RootName| build_of(root).is_some_and(|(_, of)| of == *vm);
    let matching = roots.into_iter().filter(|(root, target)| target == path && is_for_vm(root));
    Ok(matching.map(|(root, _)| root).collect())
}

/// Removes the GC root of a generation. The next sweep finds a root that could not be removed.
pub(crate) async fn release(host: &Host, vm: &VmId, generation: GenerationNumber) {
    if let Err(error) = host.store.remove_root(generation_root(vm, generation)).await {
        tracing::warn!(%vm, %generation, error = chain(&error), "cannot remove a GC root; will retry");
    }
}

/// Logs an error for each closure whose copy on this host differs from the builder's.
async fn report_differences(store: &dyn NixStore, roots: &[&WantedRoot]) {
    for (WantedRoot { vm, closure, .. }, found) in differing_digests(store, roots).await {
        let root = &closure.root;
        let expected = closure.closure_digest;
        tracing::error!(
            %vm, %root, %expected, %found,
            "this host's copy of the closure differs from the builder's, probably because a build is not \
             reproducible; the VM uses this copy, and other nodes cannot fetch it; to find the paths, compare the \
             output of `nix path-info --recursive --json {root}` on both nodes"
        );
    }
}

/// The local digests that are not the expected ones. This reads Nix's database, not the files.
async fn differing_digests<'a>(
    store: &dyn NixStore,
    roots: &[&'a WantedRoot],
) -> Vec<(&'a WantedRoot, Sha256Hash)> {
    match store.closures(roots.iter().map(|wanted| wanted.closure.root.clone()).collect()).await {
        Ok(manifests) => {
            let digests = roots.iter().zip(manifests).map(|(&wanted, manifest)| (wanted, manifest.digest()));
            digests.filter(|(wanted, found)| *found != wanted.closure.closure_digest).collect()
        }
        Err(error) => {
            for WantedRoot { vm, .. } in roots {
                tracing::warn!(%vm, error = chain(&error), "cannot compare the closure with the builder's");
            }
            Vec::new()
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::nix::{FakeNix, fake_store_path};
    use blixard_model::PathRecord;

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
        let wanted = WantedRoot { name: generation_root(&vm, GenerationNumber(1)), vm, closure };
        assert!(differing_digests(&store(1), &[&wanted]).await.is_empty());
        assert_eq!(differing_digests(&store(2), &[&wanted]).await.len(), 1);
    }
}
