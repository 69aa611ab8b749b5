//! Measures a host's disk again before something is refused for lack of space.
//!
//! The state has the capacity that the host last reported, which may be from before the operator freed space.

use std::time::Duration;

use blixard_api::v1::HostUsageRequest;
use blixard_core::deploy::validate::ValidatedVm;
use blixard_core::model::command::Command;
use blixard_core::model::{ClusterState, NodeFacts};
use blixard_core::problems::is_lost;
use blixard_model::NodeId;
use futures_util::future::join_all;

use crate::Server;
use crate::hosts::ConsoleAccess;

const MEASURE_TIMEOUT: Duration = Duration::from_secs(5);

/// The hosts that are up, and whose recorded capacity has no room for this much more.
pub(crate) fn hosts_without_room(state: &ClusterState, wanted_mib: u64) -> Vec<NodeId> {
    let lacks_room = |id: &NodeId| {
        let host = state.nodes.get(id).filter(|host| !is_lost(state, host));
        let capacity_mib = host.and_then(|host| host.session.as_ref()?.facts.capacity().disk_mib);
        capacity_mib
            .is_some_and(|capacity_mib| capacity_mib.saturating_sub(state.usage(*id).disk_mib) < wanted_mib)
    };
    state.hosts().filter(lacks_room).collect()
}

/// How much space the VMs need beyond that of their present generations.
pub(crate) fn added_mib(state: &ClusterState, vms: &[ValidatedVm]) -> u64 {
    let size_mib =
        |spec: &blixard_model::Definition| spec.storage().map(|volume| volume.counted_mib()).sum::<u64>();
    let added_mib = |vm: &ValidatedVm| {
        let present = state.vms.get(&vm.vm).filter(|present| present.run.host().is_some());
        size_mib(&vm.spec)
            .saturating_sub(present.and_then(|present| state.target_spec(present)).map_or(0, size_mib))
    };
    vms.iter().map(added_mib).sum()
}

/// Returns whether any of the hosts has more capacity than the state had. One that cannot be asked has not.
pub(crate) async fn measure(server: &Server, hosts: &dyn ConsoleAccess, nodes: Vec<NodeId>) -> bool {
    let measured = nodes.into_iter().map(|node| record_growth(server, hosts, node));
    join_all(measured).await.iter().any(Option::is_some)
}

async fn record_growth(server: &Server, hosts: &dyn ConsoleAccess, node: NodeId) -> Option<()> {
    let ask = async {
        let request = HostUsageRequest { measures_capacity: true };
        hosts.monitoring_of(node).await.ok()?.usage(request).await.ok()?.into_inner().capacity_mib
    };
    let disk_mib = tokio::time::timeout(MEASURE_TIMEOUT, ask).await.ok()??;
    let command = server.state.read(|state| growth(state, node, disk_mib))?;
    server.proposer().submit(command).await.ok().map(drop)
}

/// Like the host itself, this reports only growth, so that no VM loses the capacity that it has.
fn growth(state: &ClusterState, node: NodeId, disk_mib: u64) -> Option<Command> {
    let session = state.nodes.get(&node)?.session.as_ref()?;
    (Some(disk_mib) > session.facts.disk_mib).then(|| Command::OpenSession {
        node,
        daemon: session.daemon,
        boot: session.boot.clone(),
        facts: Box::new(NodeFacts { disk_mib: Some(disk_mib), ..session.facts.clone() }),
    })
}
