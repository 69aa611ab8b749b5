//! The evaluation cache, which avoids evaluating the same flake twice.
//!
//! ```text
//! in the state? ──▶ still valid? ──▶ runners or their derivations in the store? ──▶ cache hit
//!       └── no ──────────┴── no ──────────────────┴── no ─────────────────────────▶ evaluate
//! ```
//! This module decides when an entry is usable and what a new entry contains. The state machine evicts entries.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::validate::{ValidatedVm, admit};
use blixard_core::model::command::{COMMAND_MAX_BYTES, CacheEvaluation, Command};
use blixard_core::model::{CachedVm, ClusterState, EvaluationKey, FlakeName};
use blixard_core::ports::nix::{Evaluated, EvaluatedVm, FlakeOutput, NixCommandError};
use blixard_core::store::gc_roots::build_root;
use blixard_model::{Settings, codec};
use blixard_types::StorePath;
use blixard_types::spec::OnFailure;

use super::Resolved;
use crate::proposer::ProposeFailure;
use crate::{Builder, Server};

/// The validated result of an evaluation, in which a group is still one VM.
pub(super) struct Validated {
    pub(super) vms: Vec<ValidatedVm>,
    /// The VMs' runner packages that must be built. Their derivations are in the store.
    pub(super) missing: BTreeSet<StorePath>,
    /// The names of the flake's `nixosConfigurations`, if all VMs were selected and the flake can list them.
    pub(super) configurations: Option<Vec<String>>,
    /// The flake output `blixard.name`.
    pub(super) name: Option<FlakeName>,
    /// The flake output `blixard.deployment.onFailure`.
    pub(super) on_failure: OnFailure,
}

impl Resolved {
    /// Returns the cached evaluation, if this builder can use it.
    pub(super) async fn cached(&self, key: EvaluationKey) -> Result<Option<Validated>, NixCommandError> {
        let Self { server, builder, .. } = self;
        // Validate the VM specs from the evaluation cache again, because the validation rules may have changed.
        let found = server.state.read(|state| remembered(state, key)).filter(|_| self.order.uses_cache);
        let Some(Evaluated { vms, configurations, name, on_failure }) = found else { return Ok(None) };
        let Ok(vms) = admit(vms) else { return Ok(None) };
        // Starting Nix is most of the daemon's time for an unchanged flake. A preview trusts the GC roots instead. A
        // deployment always asks Nix, so that it rebuilds a runner that was removed in spite of its root.
        let present =
            if self.order.is_preview { rooted_runners(server, builder).await } else { BTreeSet::new() };
        let outs = vms.iter().map(|vm| &vm.out).filter(|out| !present.contains(out)).cloned().collect();
        let missing: BTreeSet<StorePath> = builder.store.missing(outs).await?.into_iter().collect();
        let of_missing = vms.iter().filter(|vm| missing.contains(&vm.out));
        let drvs: Vec<StorePath> = of_missing.map(|vm| vm.drv.clone()).collect();
        let buildable = drvs.is_empty() || builder.store.missing(drvs).await?.is_empty();
        Ok(buildable.then_some(Validated { vms, missing, configurations, name, on_failure }))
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

fn remembered(state: &ClusterState, key: EvaluationKey) -> Option<Evaluated> {
    let vm = |vm: &CachedVm| {
        let CachedVm { attribute, drv, out, system, spec, rollout, data, guarded_paths } = vm.clone();
        let settings = Settings { rollout, data, guarded_paths, ..Settings::default() };
        let definition = settings.definition(state.specs.get(&spec)?);
        // The cache does not store `output`. It matters only for a guest of `microvm.vms` and in validation errors, and a
        // cache entry with errors is treated as a miss.
        let output = if definition.runner.declared_in.is_some() {
            FlakeOutput::Configurations
        } else {
            FlakeOutput::Microvms
        };
        Some(EvaluatedVm { output, attribute, drv, out, system, spec: codec::encode_written(&definition) })
    };
    let evaluation = state.evaluations.get(key)?;
    let vms = evaluation.vms.iter().map(vm).collect::<Option<Vec<_>>>()?;
    let configurations = evaluation.configurations.clone();
    let (name, on_failure) = (evaluation.name.clone(), evaluation.on_failure);
    (!vms.is_empty()).then_some(Evaluated { vms, configurations, name, on_failure })
}

/// Builds an evaluation cache entry from an evaluation result and the hashes of its validated VM specs.
pub(super) fn entry(key: EvaluationKey, found: &Validated) -> Option<CacheEvaluation> {
    // An entry has no room for these keys. The builder's own cache still applies.
    let has_other_keys = |vm: &ValidatedVm| {
        !vm.definition.generated_secrets.is_empty() || !vm.definition.health.check_options().is_empty()
    };
    if found.vms.iter().any(has_other_keys) {
        return None;
    }
    let vm = |vm: &ValidatedVm| {
        let (drv, out, system) = (vm.drv.clone(), vm.out.clone(), vm.system.clone());
        Some(CachedVm {
            // The entry is read back as an attribute of `microvms`, which must be a valid VM name.
            attribute: vm.vm.name().to_string(),
            drv,
            out,
            system,
            spec: vm.spec.digest().ok()?,
            rollout: codec::encode_rollout(&vm.definition),
            data: codec::encode_data_settings(&vm.definition),
            guarded_paths: vm.definition.guarded_paths(),
        })
    };
    let vms = found.vms.iter().map(vm).collect::<Option<_>>()?;
    let (configurations, name) = (found.configurations.clone(), found.name.clone());
    Some(CacheEvaluation { key, vms, configurations, name, on_failure: found.on_failure })
}

/// Stores a flake's result in the evaluation cache. A failure is only logged, because the next deployment can evaluate
/// again.
pub(super) async fn remember(server: &Server, evaluation: CacheEvaluation) {
    use blixard_core::ports::consensus::ProposeError::TooLarge;
    let vms = evaluation.vms.len();
    let proposer = server.proposer();
    let proposed = proposer.propose(proposer.fresh_request(), Command::CacheEvaluation(evaluation)).await;
    match proposed {
        Ok(_) => {}
        Err(ProposeFailure::Log(TooLarge { size, .. })) => tracing::info!(
            vms,
            size,
            limit = COMMAND_MAX_BYTES,
            "evaluation result is too large to cache; every deployment will evaluate again"
        ),
        Err(failure) => tracing::warn!(%failure, "cannot cache the evaluation result"),
    }
}
