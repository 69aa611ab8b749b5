//! Finds VMs that were removed from the flake, and says what becomes of them. From state machine version 11, the
//! leader deletes them when their deployment has succeeded.
//!
//! Deploying only part of a flake prunes nothing. A VM that may have been deployed by the name of a NixOS configuration
//! is never pruned.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{self, Absence};
use blixard_core::model::command::Command;
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{ClusterState, Feature, Files};
use blixard_core::ports::nix::Selection;
use blixard_types::{Revision, VmId};

use super::{Flake, Resolved};

/// A deployed VM that its flake no longer lists.
pub(crate) struct Unlisted {
    pub(crate) vm: VmId,
    pub(crate) fate: Fate,
}

/// What a deployment does with a VM that its flake no longer lists.
pub(crate) enum Fate {
    /// The deployment itself deletes it. If deferred, only once it has succeeded.
    Surplus {
        is_deferred: bool,
    },
    Pruned,
    /// Pruning was not requested, or the flake may still define the VM.
    Left(Absence),
    /// The deletion failed for this reason.
    NotDeleted(String),
    /// It may belong to another flake, because it was deployed from the same path on the node of this name.
    OtherMachine(String),
    /// It may belong to another flake, because this one has no VM in its tenant.
    OtherTenant,
}

/// The VMs that the deployment deletes.
pub(crate) fn removed(unlisted: &[Unlisted]) -> BTreeSet<VmId> {
    let removed = unlisted.iter().filter(|entry| matches!(entry.fate, Fate::Surplus { .. } | Fate::Pruned));
    removed.map(|entry| entry.vm.clone()).collect()
}

/// Whether this deployment, or one in progress, renames the VM. The deployment's notes say so.
pub(super) fn is_renamed(state: &ClusterState, flake: &Flake, vm: &VmId) -> bool {
    flake.rollout.data.renames.values().any(|old| old == vm)
        || state.is_outgoing(vm)
            && state.rollouts.handovers.get(vm).is_some_and(|handover| handover.heir.is_some())
}

impl Resolved {
    /// What a commit in this state would do with the VMs that the flake no longer lists.
    pub(crate) fn preview_unlisted(&self, state: &ClusterState, flake: &Flake) -> Vec<Unlisted> {
        let surplus = state.surplus(&flake.vms, &flake.rollout.settings);
        let mut absent = self.absent(state, flake);
        absent.retain(|entry| !surplus.contains(&entry.vm));
        let is_deferred = state.has(Feature::DeferredScaleDown);
        let surplus = surplus.into_iter().map(|vm| Unlisted { vm, fate: Fate::Surplus { is_deferred } });
        surplus.chain(absent).chain(self.skipped(state, flake)).collect()
    }

    /// A failed deletion does not affect the others or the deployment. A VM that was deployed after `base_revision` is
    /// kept, because the evaluated commit may predate it.
    pub(super) async fn prune(&self, flake: &Flake, base_revision: Revision) -> Vec<Unlisted> {
        let mut unlisted = self.server.state.read(|state| self.absent(state, flake));
        for entry in unlisted.iter_mut().filter(|entry| matches!(entry.fate, Fate::Surplus { .. })) {
            if !self.server.state.read(|state| state.is_outgoing(&entry.vm)) {
                entry.fate = Fate::NotDeleted(
                    "it was deployed meanwhile, or a VM of the flake is not healthy".to_owned(),
                );
            }
        }
        for entry in unlisted.iter_mut().filter(|entry| matches!(entry.fate, Fate::Pruned)) {
            if let Err(reason) = self.delete(flake, entry.vm.clone(), base_revision).await {
                entry.fate = Fate::NotDeleted(reason);
            }
        }
        unlisted.extend(self.server.state.read(|state| self.skipped(state, flake)));
        unlisted
    }

    async fn delete(&self, flake: &Flake, vm: VmId, base_revision: Revision) -> Result<(), String> {
        // A flake with a name may have deployed the VM from another location. The command fails if that location changes.
        let source = self.server.state.read(|state| match state.vms.get(&vm) {
            Some(present) if flake.identity().matches(present.flake()) => Ok(present.source.clone()),
            Some(present) => {
                let owner = present.flake().label();
                Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id: flake.identity().label() }
                    .to_string())
            }
            None => Ok(flake.location.clone()),
        })?;
        let command = Command::DeleteVm {
            vm,
            files: Files::Keep,
            source: Some(source),
            base_revision: Some(base_revision),
        };
        let proposer = self.server.proposer().by(self.order.by);
        proposer
            .propose(proposer.fresh_request(), command)
            .await
            .map(drop)
            .map_err(|failure| failure.to_string())
    }

    pub(super) fn not_in_flake(&self, state: &ClusterState, flake: &Flake) -> Vec<(VmId, Absence)> {
        dry_run::unlisted(state, flake.identity(), self.order.by, &flake.vms, flake.configurations.as_deref())
    }

    /// Those that may be NixOS configurations are usually intended, so they are included only when pruning.
    fn absent(&self, state: &ClusterState, flake: &Flake) -> Vec<Unlisted> {
        if self.order.selection != Selection::All {
            return Vec::new();
        }
        let absent = self.not_in_flake(state, flake);
        let decide = |(vm, absence)| match (
            absence == Absence::Gone,
            self.order.prune || flake.rollout.data.pruned.contains(&vm),
        ) {
            _ if is_renamed(state, flake, &vm) => None,
            (true, true) if state.has(Feature::Handovers) => {
                Some(Unlisted { vm, fate: Fate::Surplus { is_deferred: true } })
            }
            (true, true) => Some(Unlisted { vm, fate: Fate::Pruned }),
            (false, false) => None,
            _ => Some(Unlisted { vm, fate: Fate::Left(absence) }),
        };
        absent.into_iter().filter_map(decide).collect()
    }

    /// The VMs that pruning skips because they may belong to another flake.
    fn skipped(&self, state: &ClusterState, flake: &Flake) -> Vec<Unlisted> {
        if self.order.selection != Selection::All || !self.order.prune {
            return Vec::new();
        }
        let elsewhere =
            dry_run::deployed_elsewhere(state, flake.identity(), self.order.by, &flake.vms).into_iter();
        let elsewhere =
            elsewhere.map(|(vm, node)| Unlisted { vm, fate: Fate::OtherMachine(state.name_of(node)) });
        let outside = dry_run::in_other_tenants(state, flake.identity(), self.order.by, &flake.vms);
        elsewhere.chain(outside.into_iter().map(|vm| Unlisted { vm, fate: Fate::OtherTenant })).collect()
    }
}
