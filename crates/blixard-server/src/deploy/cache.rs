//! Takes the VMs of an unchanged flake from the builder's cache, without its source and without an evaluation.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::validate::{ValidatedVm, admit};
use blixard_core::ports::nix::{Evaluated, NixCommandError, NixProgress, Recalled};
use blixard_core::store::gc_roots::build_root;
use blixard_model::StorePath;

use super::{DeployProgress, Resolved};
use crate::{Builder, Server};

/// The validated result of an evaluation, in which a group is still one VM.
pub(super) struct Validated {
    pub(super) vms: Vec<ValidatedVm>,
    /// The VMs' runner packages that must be built. Their derivations are in the store.
    pub(super) missing: BTreeSet<StorePath>,
    /// The flake's outputs, as they were written.
    pub(super) outputs: Evaluated,
}

impl Resolved {
    /// Returns the cached evaluation, if it is valid and the store has each runner or its derivation.
    pub(super) async fn cached(&self) -> Result<Option<Validated>, NixCommandError> {
        let Self { server, builder, order, .. } = self;
        let options = self.evaluation_options();
        let recalled = builder.evaluator.recall(options, order.source.clone(), order.selection.clone());
        let Some(Recalled { evaluated: outputs, messages }) = recalled.await else { return Ok(None) };
        // The evaluation reports what is wrong with the flake.
        let Some(vms) = admit(outputs.vms.clone()).ok().filter(|vms| !vms.is_empty()) else {
            return Ok(None);
        };
        // Starting Nix is most of the daemon's time for an unchanged flake. A preview trusts the GC roots instead. A
        // deployment always asks Nix, so that it rebuilds a runner that was removed in spite of its root.
        let present =
            if self.order.is_preview { rooted_runners(server, builder).await } else { BTreeSet::new() };
        let outs = vms.iter().map(|vm| &vm.out).filter(|out| !present.contains(out)).cloned().collect();
        let missing: BTreeSet<StorePath> = builder.store.missing(outs).await?.into_iter().collect();
        let of_missing = vms.iter().filter(|vm| missing.contains(&vm.out));
        let drvs: Vec<StorePath> = of_missing.map(|vm| vm.drv.clone()).collect();
        if !drvs.is_empty() && !builder.store.missing(drvs).await?.is_empty() {
            return Ok(None);
        }
        self.observer.progress(DeployProgress::Cached).await;
        let progress = self.nix_progress();
        for text in messages {
            progress(NixProgress::Message { text });
        }
        self.suggest_settings(&outputs.vms).await;
        Ok(Some(Validated { vms, missing, outputs }))
    }
}

/// The runners of deployed VMs that still have the GC root of their build on this node.
async fn rooted_runners(server: &Server, builder: &Builder) -> BTreeSet<StorePath> {
    let mut roots: BTreeMap<_, _> = builder.store.roots().await.into_iter().flatten().collect();
    server.state.read(|state| {
        let rooted = state.vms.iter().filter_map(|(id, vm)| {
            let generation = vm.target_generation()?;
            roots
                .remove(&build_root(generation.deployment, id))
                .filter(|path| *path == generation.closure.root)
        });
        rooted.collect()
    })
}
