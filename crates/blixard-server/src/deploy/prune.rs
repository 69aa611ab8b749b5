//! Finds VMs that were removed from the flake, and deletes them if pruning was requested.
//!
//! Deploying only part of a flake prunes nothing. A VM that may have been deployed by the name of a NixOS configuration
//! is never pruned.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{self, Absence};
use blixard_core::model::command::{Command, DeployedVm, VmChange};
use blixard_core::model::rejection::Rejection;
use blixard_core::model::{ClusterState, Feature, Files};
use blixard_core::ports::nix::Selection;
use blixard_proto::v1::UnlistedVm;
use blixard_proto::v1::deploy_event::{self, Event};
use blixard_types::{Revision, VmId};

use super::{DeployOrder, Events, Unlisted};
use crate::Server;

/// The VMs that a flake currently defines.
pub(super) struct Listed {
    pub(super) vms: BTreeSet<VmId>,
    /// The names in the flake's `nixosConfigurations`, if known. A VM that was deployed from there by name is still defined,
    /// although the flake does not list it for deployment.
    pub(super) configurations: Option<Vec<String>>,
}

/// For a dry run, returns what would happen to the VMs that the flake no longer defines.
pub(super) fn preview_unlisted(server: &Server, order: &DeployOrder, listed: &Listed) -> Vec<UnlistedVm> {
    let (surplus, deferred) = server.state_store.read(|state| {
        (state.surplus(&listed.vms, &order.rollout.settings), state.has(Feature::DeferredScaleDown))
    });
    let left = left(server, order, listed);
    let left =
        left.iter().filter(|(vm, _)| !surplus.contains(vm)).map(|(vm, absence)| told(order, vm, *absence));
    surplus
        .iter()
        .map(|vm| scaled_away(vm, deferred))
        .chain(left)
        .chain(skipped(server, order, listed))
        .collect()
}

/// The report for a VM that a change of `replicas` deletes, with or without pruning.
pub(super) fn scaled_away(vm: &VmId, deferred: bool) -> UnlistedVm {
    UnlistedVm { vm: vm.to_string(), removed: true, deferred, ..UnlistedVm::default() }
}

/// The reports for the VMs that the latest deployments of `vms` would have deleted if they had succeeded.
pub(super) fn kept_after_failure(state: &ClusterState, vms: &[DeployedVm]) -> Vec<UnlistedVm> {
    let changed = || vms.iter().filter(|one| one.change != VmChange::Unchanged);
    let mut records = state.rollouts.deployments.values().rev();
    let record = records.find(|record| changed().any(|one| record.steps.contains_key(&one.vm)));
    let kept = |vm: &VmId| {
        let detail = "the deployment failed, so it keeps running".to_owned();
        UnlistedVm { vm: vm.to_string(), detail, kept: true, ..UnlistedVm::default() }
    };
    record.into_iter().flat_map(|record| &record.kept).map(kept).collect()
}

/// The VMs that pruning skips because they may belong to another flake: another node deployed them from the same path,
/// or they are in a tenant in which this flake has no VM.
fn skipped(server: &Server, order: &DeployOrder, listed: &Listed) -> Vec<UnlistedVm> {
    if order.selection != Selection::All || order.unlisted != Unlisted::Remove {
        return Vec::new();
    }
    server.state_store.read(|state| {
        let report = |(vm, node): (VmId, _)| {
            let node = state.name_of(node);
            let detail = format!("deployed from this path on {node}; run `blixard deploy --prune` there");
            UnlistedVm { vm: vm.to_string(), detail, kept: true, ..UnlistedVm::default() }
        };
        let report_tenant = |vm: VmId| {
            let detail =
                format!("the flake has no VM in tenant {}; remove it with `blixard vm delete`", vm.tenant());
            UnlistedVm { vm: vm.to_string(), detail, kept: true, ..UnlistedVm::default() }
        };
        let elsewhere = dry_run::deployed_elsewhere(state, order.flake(), order.by, &listed.vms);
        let outside = dry_run::in_other_tenants(state, order.flake(), order.by, &listed.vms);
        elsewhere.into_iter().map(report).chain(outside.into_iter().map(report_tenant)).collect()
    })
}

/// The report for one VM that the flake no longer defines, assuming that deletion succeeds.
fn told(order: &DeployOrder, vm: &VmId, absence: Absence) -> UnlistedVm {
    let detail = match absence {
        Absence::Gone => "",
        Absence::Configuration => {
            "still in the flake's `nixosConfigurations`; remove it with `blixard vm delete`"
        }
        Absence::Unknown => {
            "may be in the flake's `nixosConfigurations`, which cannot be listed; remove it with `blixard \
             vm delete`"
        }
    };
    UnlistedVm {
        vm: vm.to_string(),
        removed: order.unlisted == Unlisted::Remove && absence == Absence::Gone,
        detail: detail.to_owned(),
        kept: absence == Absence::Configuration,
        deferred: false,
    }
}

/// Deletes the VMs that the flake no longer defines, if pruning was requested. A failed deletion does not affect the
/// others or the deployment. A VM that was deployed after this deployment began is kept, because the evaluated commit
/// may predate it.
pub(super) async fn run(
    server: &Server,
    order: &DeployOrder,
    listed: &Listed,
    base_revision: Revision,
) -> Vec<UnlistedVm> {
    let mut unlisted = Vec::new();
    for (vm, absence) in left(server, order, listed) {
        let mut told = told(order, &vm, absence);
        if told.removed
            && let Err(failure) = remove(server, order, vm, base_revision).await
        {
            (told.removed, told.detail) = (false, failure);
        }
        unlisted.push(told);
    }
    unlisted.extend(skipped(server, order, listed));
    unlisted
}

async fn remove(
    server: &Server,
    order: &DeployOrder,
    vm: VmId,
    base_revision: Revision,
) -> Result<(), String> {
    let proposer = server.proposer().by(order.by);
    // A flake with a name may have deployed the VM from another location. The command fails if that location changes.
    let source = server.state_store.read(|state| match state.vms.get(&vm) {
        Some(present) if order.flake().matches(present.flake()) => Ok(present.source.clone()),
        Some(present) => {
            let (owner, source_id) = (present.flake().label(), order.flake().label());
            Err(Rejection::OtherSource { vm: vm.clone(), owner, source_id }.to_string())
        }
        None => Ok(order.id.clone()),
    })?;
    let (source, base_revision) = (Some(source), Some(base_revision));
    let command = Command::DeleteVm { vm, files: Files::Keep, source, base_revision };
    let removed = proposer.propose(proposer.fresh_request(), command).await;
    removed.map(drop).map_err(|failure| failure.to_string())
}

/// Reports the VMs that the flake no longer defines to the caller, if there are any.
pub(super) async fn emit(events: &Events, vms: Vec<UnlistedVm>) {
    if !vms.is_empty() {
        super::emit(events, Event::Unlisted(deploy_event::Unlisted { vms })).await;
    }
}

/// Returns the deployed VMs that the flake no longer defines. Those that may be NixOS configurations are usually
/// intended, so they are included only when pruning.
fn left(server: &Server, order: &DeployOrder, listed: &Listed) -> Vec<(VmId, Absence)> {
    if order.selection != Selection::All {
        return Vec::new();
    }
    let names = listed.configurations.as_deref();
    let mut left = server
        .state_store
        .read(|state| dry_run::unlisted(state, order.flake(), order.by, &listed.vms, names));
    left.retain(|(_, absence)| order.unlisted == Unlisted::Remove || *absence == Absence::Gone);
    left
}
