//! The build stage: builds the runners of the evaluated VMs, and protects them with GC roots.

use std::collections::BTreeSet;
use std::pin::pin;

use blixard_core::deploy::switch_gaps::{self, RunnerSwitch};
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::{Note, VmDefinition};
use blixard_core::store::gc_roots::build_root;
use blixard_model::{DeploymentId, StorePath};
use futures_util::FutureExt as _;
use futures_util::future::maybe_done;
use tokio::sync::mpsc;

use super::define::{Roots, define};
use super::trace::Stage;
use super::{DeployError, DeployProgress, Evaluated, Flake, Resolved};
use crate::roots::BuildGuard;

/// VM definitions that are ready to be proposed.
pub(crate) struct Built {
    pub(crate) flake: Flake,
    pub(crate) vms: Vec<VmDefinition>,
    pub(super) roots: Roots,
    /// Keeps the GC roots until the state refers to them.
    pub(super) guard: BuildGuard,
}

impl Resolved {
    /// Evaluates and builds the flake. The two stages overlap. `deployment` names the GC roots.
    pub(crate) async fn build(&self, deployment: DeploymentId) -> Result<Built, DeployError> {
        let guard = self.builds.begin(deployment);
        let mut is_first_attempt = true;
        loop {
            let stage = Stage::begin(&self.order, "evaluate");
            let (batches, evaluated_batches) = mpsc::unbounded_channel();
            let mut early = pin!(maybe_done(self.build_early(deployment, evaluated_batches)));
            let evaluated = tokio::select! {
                biased;
                evaluated = self.evaluate_in_batches(Some(batches), is_first_attempt) => evaluated,
                never = early.as_mut().then(|()| std::future::pending()) => never,
            };
            let evaluated = stage.end(evaluated)?;
            self.check_machine(&evaluated)?;
            let Evaluated { flake, vms, missing } = evaluated;
            if is_first_attempt {
                self.check_commit(&flake).await?;
                self.announce_settings(&flake).await;
            }
            let stage = Stage::begin(&self.order, "build");
            let building = async {
                // The current early build may take long, and the existing runners must survive it.
                if !missing.is_empty() && early.as_mut().now_or_never().is_none() {
                    self.reserve_roots(deployment, &vms).await?;
                }
                early.as_mut().await;
                let mut built = early.as_mut().take_output().transpose()?.unwrap_or_default();
                built.extend(self.build_runners(deployment, &vms, &missing - &built).await?);
                Ok(built)
            };
            match stage.end(building.await) {
                Ok(built) => {
                    let (vms, roots) = define(&self.server, &self.builder, deployment, vms, &built).await?;
                    return Ok(Built { flake, vms, roots, guard });
                }
                Err(_) if is_first_attempt && self.lost_a_derivation(&vms).await => {
                    tracing::info!("derivations were garbage-collected before the build; evaluating again");
                    is_first_attempt = false;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Builds the missing runners and returns their paths. Adds GC roots for all runners first, because a build may take
    /// hours and garbage collection would remove the existing ones.
    pub(super) async fn build_runners(
        &self,
        deployment: DeploymentId,
        vms: &[ValidatedVm],
        mut missing: BTreeSet<StorePath>,
    ) -> Result<BTreeSet<StorePath>, DeployError> {
        if missing.is_empty() {
            return Ok(missing);
        }
        self.reserve_roots(deployment, vms).await?;
        // A runner may have been collected before it got its root.
        missing.extend(self.builder.store.missing(vms.iter().map(|vm| vm.out.clone()).collect()).await?);
        self.observer.progress(DeployProgress::Building { runners: missing.len() }).await;
        let mut drvs: Vec<_> =
            vms.iter().filter(|vm| missing.contains(&vm.out)).map(|vm| vm.drv.clone()).collect();
        // The replicas of a group are adjacent, and have one derivation.
        drvs.dedup();
        self.builder.store.build(drvs, self.nix_progress()).await?;
        Ok(missing)
    }

    async fn reserve_roots(&self, deployment: DeploymentId, vms: &[ValidatedVm]) -> Result<(), DeployError> {
        let roots = vms.iter().map(|vm| (build_root(deployment, &vm.vm), vm.out.clone())).collect();
        Ok(self.builder.store.reserve_roots(roots).await?)
    }

    /// Whether garbage collection has removed a derivation that a VM still needs to build. Derivations have no GC root
    /// between evaluation and build, because their names are not known in advance.
    async fn lost_a_derivation(&self, vms: &[ValidatedVm]) -> bool {
        let paths = vms.iter().flat_map(|vm| [vm.out.clone(), vm.drv.clone()]).collect();
        // If the store query fails, report the original build error.
        let missing: BTreeSet<StorePath> =
            self.builder.store.missing(paths).await.into_iter().flatten().collect();
        vms.iter().any(|vm| missing.contains(&vm.out) && missing.contains(&vm.drv))
    }

    /// Warns of the changes that a switch of a running guest may not apply.
    pub(crate) async fn switch_warnings(&self, built: &Built) -> Vec<Note> {
        let switches =
            self.server.state.read(|state| switch_gaps::switches(state, &built.vms, &built.flake.rollout));
        let mut warnings = Vec::new();
        for RunnerSwitch { workload, from, to } in switches {
            // The guest module puts the listing into the runner itself. A runner of another kind has none.
            let Some(new) = self.builder.store.guest_contents(to.clone(), vec![to]).await else { continue };
            let old = self.builder.store.guest_contents(from.clone(), vec![from]).await;
            warnings.extend(switch_gaps::warnings(&workload, old.as_ref(), &new));
        }
        warnings
    }
}
