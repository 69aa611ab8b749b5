//! Builds the evaluated VMs of a slow flake while the others are still being evaluated.
//!
//! Only VMs that the caller may deploy are built. A failed check only ends the early builds: the checks of the whole
//! deployment report it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::replicas;
use blixard_core::deploy::validate::{ValidatedVm, admit};
use blixard_core::ports::nix::{EvaluatedVm, NixStore};
use blixard_types::{DeploymentId, StorePath};
use tokio::sync::mpsc;
use tonic::Status;

use super::prepare::build;
use super::{Events, access, size};
use crate::gate::Caller;
use crate::{Server, status};

/// Receives the VMs of each evaluated batch. It is dropped when the evaluation has ended.
pub(super) type Batches = mpsc::UnboundedSender<Vec<EvaluatedVm>>;

pub(super) struct EarlyBuild<'a> {
    pub(super) server: &'a Server,
    pub(super) store: &'a dyn NixStore,
    pub(super) caller: Caller,
    pub(super) deployment: DeploymentId,
    pub(super) events: &'a Events,
}

impl EarlyBuild<'_> {
    /// Returns the built runners, once the evaluation and the current build have ended.
    pub(super) async fn run(
        self,
        mut batches: mpsc::UnboundedReceiver<Vec<EvaluatedVm>>,
    ) -> Result<BTreeSet<StorePath>, Status> {
        let (mut evaluated, mut built, mut received) = (BTreeMap::new(), BTreeSet::new(), Vec::new());
        while batches.recv_many(&mut received, usize::MAX).await > 0 && !batches.is_closed() {
            // An evaluation repeats its VMs after it has fetched an input.
            evaluated.extend(received.drain(..).flatten().map(|vm| (vm.attribute.clone(), vm)));
            let Some(vms) = self.permitted(evaluated.values().cloned().collect()) else { break };
            let missing = self.store.missing(vms.iter().map(|vm| vm.out.clone()).collect()).await;
            let missing = BTreeSet::from_iter(missing.map_err(|error| status::nix_command(&error))?);
            built.extend(build(self.store, self.deployment, &vms, missing, self.events).await?);
        }
        Ok(built)
    }

    /// The quota applies to all VMs evaluated so far.
    fn permitted(&self, evaluated: Vec<EvaluatedVm>) -> Option<Vec<ValidatedVm>> {
        let vms = admit(evaluated).ok()?;
        size::check_count(replicas::count(&vms)).ok()?;
        let settings = replicas::settings(&vms);
        let vms = replicas::expand(vms);
        access::check_roles(&self.caller, &vms).ok()?;
        let defined = vms.iter().map(|one| (&one.vm, &one.spec)).collect();
        self.server.state_store.read(|state| state.check_limits_after_scaling(&defined, &settings)).ok()?;
        Some(vms)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use blixard_core::model::access::{Grants, TenantRole};
    use blixard_core::ports::nix::{FlakeEvaluator as _, Selection};
    use blixard_fakes::nix::{FakeFlake, FakeNix, FakeVm};
    use futures_util::FutureExt as _;
    use serde_json::json;

    use super::*;
    use crate::leader::leases::tests::bench::Bench;

    /// Sends one batch per tenant, and returns the tenants whose VM was built and has survived a garbage collection.
    async fn built(caller: Caller, tenants: &[&'static str]) -> Vec<&'static str> {
        let (bench, nix) = (Bench::elected(None), FakeNix::new());
        let spec =
            |tenant| json!({"schema": 1, "tenant": tenant, "resources": {"vcpus": 1, "memoryMib": 64}});
        let vms: Vec<_> = tenants.iter().map(|tenant| FakeVm::new(tenant, spec(tenant))).collect();
        let source = nix.add_flake("flake", FakeFlake::Vms(vms.clone()));
        nix.evaluate(source, Selection::All, Arc::new(|_| ())).await.unwrap();
        let ((events, _receiver), (sender, batches)) = (mpsc::channel(64), mpsc::unbounded_channel());
        let deployment = DeploymentId([1; 16]);
        let early = EarlyBuild { server: &bench.server, store: &nix, caller, deployment, events: &events };
        let mut run = Box::pin(early.run(batches).fuse());
        for fake in &vms {
            let _ = sender.send(vec![fake.vm.clone()]);
            run.as_mut().now_or_never().transpose().unwrap();
        }
        nix.collect_garbage();
        let missing = nix.missing(vms.iter().map(|fake| fake.vm.out.clone()).collect()).await.unwrap();
        tenants
            .iter()
            .zip(vms)
            .filter(|(_, fake)| !missing.contains(&fake.vm.out))
            .map(|(name, _)| *name)
            .collect()
    }

    #[tokio::test]
    async fn batches_are_built_until_one_is_invalid() {
        assert_eq!(
            built(Caller::unrestricted(), &["shop", "blog", "Not_Valid", "wiki"]).await,
            ["shop", "blog"]
        );
    }

    #[tokio::test]
    async fn vm_of_another_tenant_is_not_built() {
        let roles = [("shop".parse().unwrap(), TenantRole::Deployer)].into();
        let caller = Caller::unaudited(None, Grants { roles, ..Grants::default() });
        assert_eq!(built(caller, &["shop", "blog"]).await, ["shop"]);
    }
}
