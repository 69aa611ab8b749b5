//! How repositories and manual changes of their VMs affect each other.

use std::collections::BTreeSet;

use blixard_model::{GitopsName, Sha256Hash};

use super::state::Tracker;
use crate::access::state::TenantRole;
use crate::model::command::{DeployRollout, VmDefinition};
use crate::model::{ClusterState, Deployment, FlakeIdentity};

/// The same for two commits that change no VM. The state stores it.
pub(crate) fn declaration_digest(vms: &[VmDefinition], rollout: &DeployRollout) -> Option<Sha256Hash> {
    let vms: Vec<_> = vms.iter().map(|vm| (&vm.vm, &vm.closure.root, vm.spec.to_legacy())).collect();
    let all = (vms, &rollout.settings, &rollout.protection, &rollout.routes, &rollout.data.settings);
    let mut json = serde_json::to_vec(&all).ok()?;
    if !rollout.guarded_paths.is_empty() {
        json.extend(serde_json::to_vec(&rollout.guarded_paths).ok()?);
    }
    if !rollout.check_options.is_empty() {
        json.extend(serde_json::to_vec(&rollout.check_options).ok()?);
    }
    Some(Sha256Hash::of(&json))
}

impl ClusterState {
    /// The repositories whose commits deploy the VMs of this record.
    pub fn repositories_of(&self, record: &Deployment) -> BTreeSet<GitopsName> {
        let is_affected = |tracker: &Tracker| {
            let Some(source) = &tracker.policy.location() else { return false };
            // Another tenant may have given its flake the same name.
            let grants = self.grants(tracker.principal());
            FlakeIdentity { source, named: tracker.named.as_ref() }.matches(record.flake())
                && record.vms().any(|vm| grants.has(vm.tenant(), TenantRole::Deployer))
        };
        self.gitops.iter().filter(|(_, tracker)| is_affected(tracker)).map(|(name, _)| name.clone()).collect()
    }

    /// Whether a repository's commit declares the same as its last one, of which a group has been scaled since.
    pub fn only_undoes_scaling(
        &self,
        name: &GitopsName,
        vms: &[VmDefinition],
        rollout: &DeployRollout,
    ) -> bool {
        let declared = self.gitops.get(name).and_then(|tracker| tracker.declared);
        rollout.settings.keys().any(|group| self.rollouts.scaled.contains(group))
            && rollout.data.pruned.is_empty()
            && declared.is_some()
            && declared == declaration_digest(vms, rollout)
    }
}
