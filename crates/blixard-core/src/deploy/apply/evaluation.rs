//! Adds entries to the evaluation cache, and withdraws them.

use blixard_model::settings::{OnFailure, Rollout};

use crate::apply::ApplyContext;
use crate::model::command::{CacheEvaluation, Outcome};
use crate::model::{ClusterState, Evaluation, Feature, StaleEvaluation};

impl ClusterState {
    pub(crate) fn record_stale_evaluation(
        &mut self,
        stale: &StaleEvaluation,
        is_resolved: bool,
        context: ApplyContext,
    ) -> Outcome {
        if !is_resolved {
            self.evaluations.add_stale(stale.clone());
            self.drop_unused_specs();
        } else if !self.evaluations.remove_stale(stale) {
            return Outcome::Unchanged;
        }
        context.changed()
    }

    /// Caches a flake evaluation, provided that the cluster state still has the specs of its VMs. The specs arrive with
    /// the deployment, and a VM may have been deleted since.
    pub(crate) fn remember_evaluation(
        &mut self,
        remember: &CacheEvaluation,
        context: ApplyContext,
    ) -> Outcome {
        let mut bytes = remember.configurations.iter().flatten().map(String::len).sum::<usize>();
        let name = if self.has(Feature::FlakeName) { remember.name.clone() } else { None };
        bytes += name.as_ref().map_or(0, |name| name.as_str().len());
        let mut vms = remember.vms.clone();
        let mut on_failure = remember.on_failure;
        if !self.has(Feature::Rollouts) {
            // Older servers do not decode these fields.
            on_failure = OnFailure::default();
            for vm in &mut vms {
                vm.rollout = Rollout::default();
            }
        }
        for vm in &vms {
            let spec = self.specs.get(&vm.spec).map(|spec| spec.to_legacy().to_json());
            let Some(spec) = spec else { return Outcome::Unchanged };
            bytes += vm.bytes(spec.len());
        }
        let evaluation =
            Evaluation { vms, configurations: remember.configurations.clone(), name, on_failure, bytes };
        if !self.evaluations.remember(remember.key, evaluation) {
            return Outcome::Unchanged;
        }
        self.drop_unused_specs();
        context.changed()
    }
}
