//! The last stage of a rehearsal, in place of the commit: proposes one temporary VM at a time.

use std::collections::BTreeSet;

use blixard_core::deploy::state::signature::{BuilderSignature, statement};
use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, Deploy, DeployData, DeployRollout, Outcome, VmDefinition};
use blixard_core::rollout::rules::workloads_of;
use blixard_model::{DeploymentId, VmId};

use super::{Built, DeployError, Resolved};

fn is_changed(state: &ClusterState, new: &VmDefinition) -> bool {
    state.vms.get(&new.vm).is_none_or(|vm| {
        state.target_spec(vm) != Some(&new.spec)
            || vm.target_generation().is_none_or(|old| old.closure != new.closure)
    })
}

/// A rehearsal finds volumes by their current names, so it would boot such a VM on empty ones.
fn renames_data(state: &ClusterState, data: &DeployData, id: &VmId, workload: &VmId) -> bool {
    let mut old_names =
        data.settings.get(workload).into_iter().flat_map(|settings| settings.renamed_volumes.values());
    data.renames.get(id).is_some_and(|old| state.volumes.contains_key(old))
        || old_names.any(|old| state.volumes_of(id).any(|(name, _)| name == old))
}

impl Resolved {
    /// The VMs that a deployment would add or change, with one replica of each group. Fails unless each of them can be
    /// rehearsed now, so that the user need not wait for the others first.
    pub(crate) async fn rehearsed_vms<'a>(
        &self,
        built: &'a Built,
    ) -> Result<Vec<&'a VmDefinition>, DeployError> {
        self.server.consensus.linearize().await?;
        let workloads = workloads_of(built.vms.iter().map(|new| &new.vm), &built.flake.rollout.settings);
        self.server.state.read(|state| {
            let mut seen = BTreeSet::new();
            let changed =
                built.vms.iter().filter(|new| is_changed(state, new) && seen.insert(workloads.get(&new.vm)));
            let check = |new: &'a VmDefinition| {
                let workload = workloads.get(&new.vm).copied().unwrap_or(&new.vm);
                if renames_data(state, &built.flake.rollout.data, &new.vm, workload) {
                    return Err(DeployError::RehearsesRename(new.vm.clone()));
                }
                Ok(state.check_rehearsal(new).map(|()| new)?)
            };
            changed.map(check).collect()
        })
    }

    pub(crate) async fn rehearse(
        &self,
        deployment: DeploymentId,
        built: &Built,
        new: &VmDefinition,
    ) -> Result<Outcome, DeployError> {
        let workloads = workloads_of(built.vms.iter().map(|new| &new.vm), &built.flake.rollout.settings);
        let options =
            built.flake.rollout.check_options.get(workloads.get(&new.vm).copied().unwrap_or(&new.vm));
        let check_options = options.map(|options| (new.vm.clone(), options.clone())).into_iter().collect();
        let vms = vec![new.clone()];
        let signature = self.builder.signer.sign(&statement(deployment, &vms));
        let command = Command::Rehearse(Deploy {
            deployment,
            source: built.flake.location.clone(),
            named: None,
            take_over: self.order.take_over,
            vms,
            builder: Some(BuilderSignature { node: self.server.node, signature }),
            base_revision: None,
            rollout: DeployRollout { check_options, ..DeployRollout::default() },
        });
        Ok(self.server.proposer().by(self.order.by).submit(command).await?)
    }
}
