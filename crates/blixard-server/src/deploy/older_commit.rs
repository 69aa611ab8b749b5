//! Warns the caller before a deployment replaces or prunes VMs that come from a newer commit.

use std::collections::BTreeSet;

use blixard_core::deploy::older_commit::warning;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_proto::v1::deploy_event::{Event, Message};

use super::{DeployOrder, Events, Unlisted, emit};
use crate::Server;

pub(super) async fn warn(server: &Server, order: &DeployOrder, vms: &[ValidatedVm], events: &Events) {
    let Some(named) = &order.named else { return };
    let listed: BTreeSet<_> = vms.iter().map(|one| &one.vm).collect();
    let text = server.state_store.read(|state| {
        let scope = state.flake_scope(listed.iter().copied());
        let is_pruned = |id| order.unlisted == Unlisted::Remove && scope.contains(id);
        let affected = state.vms.iter().filter(|&(id, _)| is_pruned(id) || listed.contains(id));
        warning(named, affected.filter_map(|(_, vm)| vm.named.as_ref()))
    });
    if let Some(text) = text {
        emit(events, Event::Message(Message { text })).await;
    }
}
