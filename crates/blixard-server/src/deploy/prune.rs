//! Finds VMs that were removed from the flake, and says what becomes of them. The leader deletes them when
//! their deployment has succeeded.
//!
//! Deploying only part of a flake prunes nothing. A VM that may have been deployed by the name of a NixOS configuration
//! is never pruned.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{self, Absence};
use blixard_core::model::ClusterState;
use blixard_core::ports::nix::Selection;
use blixard_model::VmId;

use super::{Flake, Resolved};

/// A deployed VM that its flake no longer lists.
pub(crate) struct Unlisted {
    pub(crate) vm: VmId,
    pub(crate) fate: Fate,
}

/// What a deployment does with a VM that its flake no longer lists.
pub(crate) enum Fate {
    /// The deployment itself deletes it. If deferred, only once it has succeeded.
    Surplus { is_deferred: bool },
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
    let removed = unlisted.iter().filter(|entry| matches!(entry.fate, Fate::Surplus { .. }));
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
        let surplus =
            surplus.into_iter().map(|vm| Unlisted { vm, fate: Fate::Surplus { is_deferred: true } });
        surplus.chain(absent).chain(self.skipped(state, flake)).collect()
    }

    /// What the committed deployment does with the VMs that the flake no longer lists.
    pub(super) fn unlisted(&self, flake: &Flake) -> Vec<Unlisted> {
        let mut unlisted = self.server.state.read(|state| self.absent(state, flake));
        for entry in unlisted.iter_mut().filter(|entry| matches!(entry.fate, Fate::Surplus { .. })) {
            if !self.server.state.read(|state| state.is_outgoing(&entry.vm)) {
                entry.fate = Fate::NotDeleted(
                    "it was deployed meanwhile, or a VM of the flake is not healthy".to_owned(),
                );
            }
        }
        unlisted.extend(self.server.state.read(|state| self.skipped(state, flake)));
        unlisted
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
        let decide = |(vm, absence)| {
            let is_pruned = self.order.prune || flake.rollout.data.pruned.contains(&vm);
            match (absence == Absence::Gone, is_pruned) {
                _ if is_renamed(state, flake, &vm) => None,
                (true, true) => Some(Unlisted { vm, fate: Fate::Surplus { is_deferred: true } }),
                (false, false) => None,
                _ => Some(Unlisted { vm, fate: Fate::Left(absence) }),
            }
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
