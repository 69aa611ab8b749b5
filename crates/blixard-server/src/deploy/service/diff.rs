//! Compares generations of a VM, with the closures in this node's Nix store.

use std::collections::BTreeSet;

use blixard_api::hint::with_hint;
use blixard_api::v1::{ClosureDiff, DiffRequest, DiffResponse};
use blixard_core::deploy::closure_diff::{self, Inventories, Inventory};
use blixard_core::deploy::{history, spec_diff};
use blixard_core::model::ClusterState;
use blixard_core::ports::nix::NixStore;
use blixard_model::{ClosureRef, GenerationNumber, StorePath, VmId};
use tonic::Status;

use crate::{Server, status};

/// Number of VMs whose closures are in memory at the same time.
const PAIRS_PER_QUERY: usize = 64;

/// Two closures of a VM. A new VM has no old one.
pub(super) struct ClosurePair {
    pub(super) before: Option<ClosureRef>,
    pub(super) after: ClosureRef,
}

/// Compares two generations of a VM. On a node that is not a builder, only specs and sizes are compared.
pub(crate) async fn diff(server: &Server, id: &VmId, request: &DiffRequest) -> Result<DiffResponse, Status> {
    server.linearize().await?;
    let (response, pair) = server.state.read(|state| compare_specs(state, id, request))?;
    Ok(DiffResponse { closure: compare_closures(server, &[pair]).await?.pop(), ..response })
}

fn compare_specs(
    state: &ClusterState,
    id: &VmId,
    request: &DiffRequest,
) -> Result<(DiffResponse, ClosurePair), Status> {
    let vm = state.vms.get(id).ok_or_else(|| status::unknown_vm(id))?;
    let absent = |which: String| {
        let hint = format!("list its generations with `blixard vm history {id}`");
        with_hint(Status::not_found(format!("VM {id} has no generation {which}")), &hint)
    };
    let generation = |number: GenerationNumber| {
        let found = vm.generations.get(&number).and_then(|generation| {
            Some((&generation.closure, (state.specs.get(&generation.spec)?, state.settings_of(generation))))
        });
        found.ok_or_else(|| absent(number.to_string()))
    };
    let to = request.to.map_or(vm.target, GenerationNumber);
    let (after, new_definition) = generation(to)?;
    let previous = history::replaced_by(state, id, vm, to);
    let from =
        request.from.map(GenerationNumber).or(previous).ok_or_else(|| absent(format!("before {to}")))?;
    let (before, old_definition) = generation(from)?;
    let spec_changes =
        blixard_convert::spec_changes(&spec_diff::compare_definitions(old_definition, new_definition));
    let response = DiffResponse { vm: id.to_string(), from: from.0, to: to.0, spec_changes, closure: None };
    Ok((response, ClosurePair { before: Some(before.clone()), after: after.clone() }))
}

/// Compares each pair, in order. Nix is run only for closures that differ.
pub(super) async fn compare_closures(
    server: &Server,
    pairs: &[ClosurePair],
) -> Result<Vec<ClosureDiff>, Status> {
    let mut diffs = Vec::with_capacity(pairs.len());
    for pairs in pairs.chunks(PAIRS_PER_QUERY) {
        let inventories = match &server.builder {
            Some(builder) => inventories(builder.store.as_ref(), changed_runners(pairs)).await?,
            None => Inventories::new(),
        };
        for ClosurePair { before, after } in pairs {
            let diff = closure_diff::compare(before.as_ref(), after, &inventories);
            diffs.push(blixard_convert::closure_diff(diff));
        }
    }
    Ok(diffs)
}

fn changed_runners(pairs: &[ClosurePair]) -> BTreeSet<StorePath> {
    let changed = |ClosurePair { before, after }: &ClosurePair| {
        let before = before.as_ref().filter(|before| *before != after)?;
        Some([before.root.clone(), after.root.clone()])
    };
    pairs.iter().filter_map(changed).flatten().collect()
}

/// Lists those runners that the store has.
async fn inventories(store: &dyn NixStore, mut runners: BTreeSet<StorePath>) -> Result<Inventories, Status> {
    let mut inventories = Inventories::new();
    if runners.is_empty() {
        return Ok(inventories);
    }
    let all = runners.iter().cloned().collect();
    for missing in store.missing(all).await.map_err(|error| status::nix_command(&error))? {
        runners.remove(&missing);
    }
    let all = runners.iter().cloned().collect();
    let manifests = store.closures(all).await.map_err(|error| status::closure(&error))?;
    for (runner, manifest) in runners.into_iter().zip(manifests) {
        let paths = manifest.records().iter().map(|record| record.path.clone()).collect();
        let guest = store.guest_contents(runner, paths).await;
        inventories.insert(manifest.digest(), Inventory::new(&manifest, guest));
    }
    Ok(inventories)
}
