//! Vms that the flake has defined and does not list any more.
//!
//! Owns: finding them, and removing them where that was asked for. Refuses to know: how a vm is stopped and
//! forgotten. A flake of which only a part is deployed says nothing of the rest. What may have been deployed by the name of a
//! configuration is never removed here.

use std::collections::BTreeSet;

use blixard_core::deploy::dry_run::{self, Absence};
use blixard_core::ports::nix::Selection;
use blixard_core::state_machine::command::Command;
use blixard_core::state_machine::state::Files;
use blixard_proto::v1::UnlistedVm;
use blixard_proto::v1::deploy_event::{self, Event};
use blixard_types::{Revision, VmId};

use super::{DeployOrder, Events, Unlisted};
use crate::Server;

/// What a flake defines now.
pub(super) struct Listed {
    pub(super) vms: BTreeSet<VmId>,
    /// The names of its configurations, if they are known. Some may be guests that it does not list.
    pub(super) configurations: Option<Vec<String>>,
}

/// What would become of them.
pub(super) fn foreseen(server: &Server, order: &DeployOrder, listed: &Listed) -> Vec<UnlistedVm> {
    left(server, order, listed).iter().map(|(vm, absence)| told(order, vm, *absence)).collect()
}

/// What is told of one, unless it cannot be removed.
fn told(order: &DeployOrder, vm: &VmId, absence: Absence) -> UnlistedVm {
    let detail = match absence {
        Absence::Gone => "",
        Absence::Configuration => "still a configuration of the flake; `blixard vm delete` removes it",
        Absence::Unknown => {
            "the flake cannot list its `nixosConfigurations`, and it may be one; `blixard vm delete` removes it"
        }
    };
    UnlistedVm {
        vm: vm.to_string(),
        removed: order.unlisted == Unlisted::Remove && absence == Absence::Gone,
        detail: detail.to_owned(),
        kept: absence == Absence::Configuration,
    }
}

/// Removes them, if that is wanted. One that cannot be removed holds up no other, nor the deployment. One that somebody has
/// deployed since this deployment began stays: what was evaluated then may be an older commit, which does not know of it.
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
    unlisted
}

async fn remove(
    server: &Server,
    order: &DeployOrder,
    vm: VmId,
    base_revision: Revision,
) -> Result<(), String> {
    let proposer = server.proposer().by(order.by);
    let (source, base_revision) = (Some(order.id.clone()), Some(base_revision));
    let command = Command::DeleteVm { vm, files: Files::Keep, source, base_revision };
    let removed = proposer.propose(proposer.fresh_request(), command).await;
    removed.map(drop).map_err(|failure| failure.to_string())
}

/// Tells the caller, if there is something to tell.
pub(super) async fn tell(events: &Events, vms: Vec<UnlistedVm>) {
    if !vms.is_empty() {
        super::tell(events, Event::Unlisted(deploy_event::Unlisted { vms })).await;
    }
}

/// Those that may be configurations are told only to who would have them removed: they are where they belong, mostly.
fn left(server: &Server, order: &DeployOrder, listed: &Listed) -> Vec<(VmId, Absence)> {
    if order.selection != Selection::All {
        return Vec::new();
    }
    let (by, names) = ((&order.id, order.by), listed.configurations.as_deref());
    let mut left = server.replica.read(|state| dry_run::unlisted(state, by, &listed.vms, names));
    left.retain(|(_, absence)| order.unlisted == Unlisted::Remove || *absence == Absence::Gone);
    left
}
