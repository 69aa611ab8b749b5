//! Builds the evaluated VMs of a slow flake while the others are still being evaluated.
//!
//! Only VMs that the caller may deploy are built. A failed check only ends the early builds: the checks of the whole
//! deployment report it.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::refusals::specs;
use blixard_core::deploy::replicas;
use blixard_core::deploy::validate::{ValidatedVm, admit};
use blixard_core::ports::nix::EvaluatedVm;
use blixard_model::{DeploymentId, StorePath};
use tokio::sync::mpsc;

use super::{DeployError, Resolved, checks, size};

/// Receives the VMs of each evaluated batch. It is dropped when the evaluation has ended.
pub(super) type Batches = mpsc::UnboundedSender<Vec<EvaluatedVm>>;

impl Resolved {
    /// Returns the built runners, once the evaluation and the current build have ended.
    pub(super) async fn build_early(
        &self,
        deployment: DeploymentId,
        mut batches: mpsc::UnboundedReceiver<Vec<EvaluatedVm>>,
    ) -> Result<BTreeSet<StorePath>, DeployError> {
        let mut evaluated = BTreeMap::new();
        let mut built = BTreeSet::new();
        let mut received = Vec::new();
        while batches.recv_many(&mut received, usize::MAX).await > 0 && !batches.is_closed() {
            // An evaluation repeats its VMs after it has fetched an input.
            evaluated.extend(received.drain(..).flatten().map(|vm| (vm.attribute.clone(), vm)));
            let Some(vms) = self.permitted(evaluated.values().cloned().collect()) else { break };
            let missing = self.builder.store.missing(vms.iter().map(|vm| vm.out.clone()).collect()).await?;
            built.extend(self.build_runners(deployment, &vms, missing.into_iter().collect()).await?);
        }
        Ok(built)
    }

    /// The quota applies to all VMs evaluated so far.
    fn permitted(&self, evaluated: Vec<EvaluatedVm>) -> Option<Vec<ValidatedVm>> {
        let vms = admit(evaluated).ok()?;
        size::check_count(replicas::count(&vms)).ok()?;
        let settings = replicas::settings(&vms);
        let vms = replicas::expand(vms);
        checks::check_roles(&self.order.grants, &vms).ok()?;
        self.server.state.read(|state| state.check_limits_after_scaling(&specs(&vms), &settings)).ok()?;
        Some(vms)
    }
}
