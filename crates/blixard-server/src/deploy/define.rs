//! Turns built runners (the Nix packages that start VMs) into VM definitions: adds GC roots, and records a content hash
//! of each closure.
//!
//! A closure is listed once. Its reference is reused while the builder still has the GC root that was added before the
//! listing: a rooted path cannot be collected, so it cannot have been rebuilt with different contents. If that root is
//! gone or the runner was just built, the closure is rooted and listed again. A root of the current deployment does not
//! count, because it may have been added just before the build.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::host::unit::RUN_PROGRAM;
use blixard_core::model::ClusterState;
use blixard_core::model::command::{DeployedVm, VmChange, VmDefinition};
use blixard_core::store::gc_roots::{RootName, build_root};
use blixard_model::{ClosureRef, DeploymentId, StorePath, VmId};

use super::DeployError;
use crate::{Builder, Server};

/// The Nix GC roots on this node for a deployment's runners, the packages that start its VMs.
#[derive(Default)]
pub(super) struct Roots {
    /// Runner packages that got no GC root from this deployment, because their VMs are unchanged.
    unrooted: Vec<(VmId, StorePath)>,
    /// The VMs whose runner packages have a GC root that belongs to this deployment.
    rooted: Vec<(VmId, StorePath)>,
}

/// The generation that a VM should run, according to the replicated state.
struct Known {
    deployment: DeploymentId,
    closure: ClosureRef,
    has_same_spec: bool,
}

pub(super) async fn define(
    server: &Server,
    builder: &Builder,
    deployment: DeploymentId,
    admitted: Vec<ValidatedVm>,
    built: &BTreeSet<StorePath>,
) -> Result<(Vec<VmDefinition>, Roots), DeployError> {
    let known = server.state.read(|state| known(state, &admitted));
    let roots = builder.store.roots().await?;
    let roots: BTreeMap<RootName, StorePath> = roots.into_iter().collect();
    let kept = |vm: &ValidatedVm| {
        let known = known.get(&vm.vm)?;
        let earlier = known.deployment != deployment;
        let rooted = earlier && roots.get(&build_root(known.deployment, &vm.vm)) == Some(&vm.out);
        let same = rooted && known.closure.root == vm.out && !built.contains(&vm.out);
        same.then_some(known)
    };
    let mut closures = BTreeMap::new();
    let mut roots_of = Roots::default();
    let mut new = Vec::new();
    for vm in &admitted {
        let found = kept(vm);
        if let Some(found) = found {
            closures.insert(vm.out.clone(), found.closure.clone());
        }
        if found.is_some_and(|found| found.has_same_spec) {
            roots_of.unrooted.push((vm.vm.clone(), vm.out.clone()));
        } else {
            roots_of.rooted.push((vm.vm.clone(), vm.out.clone()));
            new.push(vm);
        }
    }
    root(builder, roots_of.rooted.iter().map(|(vm, out)| (build_root(deployment, vm), out.clone()))).await?;
    check_runners(builder, &new).await?;
    let unlisted: BTreeSet<StorePath> = new.iter().map(|vm| vm.out.clone()).collect();
    let unlisted = unlisted.into_iter().filter(|out| !closures.contains_key(out)).collect();
    closures.extend(list(builder, unlisted).await?);
    let vms = admitted.into_iter().map(|vm| definition(&closures, vm)).collect::<Result<_, _>>()?;
    Ok((vms, roots_of))
}

impl Roots {
    /// Corrects the GC roots once the outcome of the deployment is known.
    ///
    /// - A VM that looked unchanged gets a new generation if another deployment came in between. It is rooted under
    ///   this deployment; its earlier root protects the path until then.
    /// - An unchanged VM that had lost its root on this node is rooted under the deployment that the state names.
    pub(super) async fn settle(
        self,
        server: &Server,
        builder: &Builder,
        deployment: DeploymentId,
        deployed: &[DeployedVm],
    ) -> Result<(), DeployError> {
        let changed = deployed.iter().filter(|vm| vm.change != VmChange::Unchanged);
        let changed: BTreeSet<&VmId> = changed.map(|deployed| &deployed.vm).collect();
        let made = |vm: &VmId| changed.contains(vm);
        let lost = self.rooted.into_iter().filter(|(vm, _)| !made(vm));
        let roots: Vec<_> = server.state.read(|state| {
            let of = |vm: &VmId| Some(state.vms.get(vm)?.target_generation()?.deployment);
            // Add GC roots for the VMs that looked unchanged but got a new generation from this deployment, because
            // another deployment changed them in the meantime.
            let late = self.unrooted.into_iter().filter(|(vm, _)| made(vm) || of(vm) == Some(deployment));
            let late = late.map(|(vm, out)| (build_root(deployment, &vm), out));
            late.chain(lost.filter_map(|(vm, out)| Some((build_root(of(&vm)?, &vm), out)))).collect()
        });
        root(builder, roots.into_iter()).await
    }
}

fn known(state: &ClusterState, admitted: &[ValidatedVm]) -> BTreeMap<VmId, Known> {
    let of = |vm: &ValidatedVm| {
        let generation = state.vms.get(&vm.vm)?.target_generation()?;
        let has_same_spec = state.specs.get(&generation.spec) == Some(&vm.spec);
        let closure = generation.closure.clone();
        Some((vm.vm.clone(), Known { deployment: generation.deployment, closure, has_same_spec }))
    };
    admitted.iter().filter_map(of).collect()
}

async fn root(
    builder: &Builder,
    roots: impl Iterator<Item = (RootName, StorePath)>,
) -> Result<(), DeployError> {
    let roots: Vec<_> = roots.collect();
    if roots.is_empty() {
        return Ok(());
    }
    Ok(builder.store.add_roots(roots).await?)
}

async fn check_runners(builder: &Builder, vms: &[&ValidatedVm]) -> Result<(), DeployError> {
    for ValidatedVm { vm, out, .. } in vms {
        let checked = builder.store.check_program(out.clone(), RUN_PROGRAM).await;
        checked.map_err(|problem| DeployError::Runner { vm: vm.clone(), out: out.clone(), problem })?;
    }
    Ok(())
}

async fn list(builder: &Builder, outs: Vec<StorePath>) -> Result<Vec<(StorePath, ClosureRef)>, DeployError> {
    if outs.is_empty() {
        return Ok(Vec::new());
    }
    let manifests = builder.store.closures(outs).await?;
    let reference = |manifest: blixard_model::Manifest| {
        let reference =
            manifest.closure_ref().map_err(|error| DeployError::Internal(blixard_model::chain(&error)))?;
        Ok((reference.root.clone(), reference))
    };
    manifests.into_iter().map(reference).collect()
}

fn definition(
    closures: &BTreeMap<StorePath, ClosureRef>,
    vm: ValidatedVm,
) -> Result<VmDefinition, DeployError> {
    let ValidatedVm { vm, drv, out, system, spec, .. } = vm;
    let unlisted = || DeployError::Internal(format!("VM {vm}: the closure of {out} was not listed"));
    let closure = closures.get(&out).cloned().ok_or_else(unlisted)?;
    Ok(VmDefinition { vm, drv, system, closure, spec })
}
