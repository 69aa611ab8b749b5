//! Ends a deployment's call only when a request would reach its VMs, and warns of each reason why it would not.

use std::time::Duration;

use blixard_api::v1::AwaitRoutesRequest;
use blixard_convert::encode_map_change;
use blixard_core::fencing::assignment::Expectations;
use blixard_core::model::command::DeployedVm;
use blixard_core::model::{ClusterState, Diagnosis, Node, Presence, Role};
use blixard_core::network::map::{MapChange, MapVm};
use blixard_model::{NodeId, VmId};
use futures_util::future::join_all;
use tokio::time::{Instant, timeout, timeout_at};

use super::events::{Events, emit_messages};
use crate::{ConsoleAccess, Server};

/// A port that is published without a restart is checked in the VM's next round.
const CHECK_WAIT: Duration = Duration::from_secs(10);
const ROUTES_WAIT: Duration = Duration::from_secs(5);
/// The CLI counts those that say the same.
const WARNINGS_MAX: usize = 1000;

pub(super) async fn report(server: &Server, hosts: &dyn ConsoleAccess, vms: &[DeployedVm], events: &Events) {
    let checked =
        server.state.until(|state| vms.iter().all(|deployed| unchecked_port(state, &deployed.vm).is_none()));
    let _ = timeout(CHECK_WAIT, checked).await;
    let late = await_routes(server, hosts, vms).await;
    let mut warnings: Vec<_> = server.state.read(|state| {
        let of_hosts = late.iter().map(|node| {
            format!(
                "warning: {} has not confirmed the change, and may still have the earlier ports and guards; run `blixard network check`",
                state.name_of(*node)
            )
        });
        let of_guests = vms.iter().flat_map(|deployed| guest_warnings(state, &deployed.vm));
        of_hosts.chain(of_guests).collect()
    });
    if warnings.len() > WARNINGS_MAX {
        let more = warnings.split_off(WARNINGS_MAX).len();
        warnings.push(format!("warning: and {more} more; run `blixard status`"));
    }
    emit_messages(events, warnings).await;
}

/// A VM that is not healthy has its own error.
fn guest_warnings(state: &ClusterState, id: &VmId) -> impl Iterator<Item = String> {
    let diagnosis = state.vms.get(id).filter(|vm| state.is_up(vm)).and_then(|vm| vm.diagnosis());
    let unchecked = unchecked_port(state, id).map(|port| format!("its host has not checked port {port} yet"));
    let redirect = diagnosis.and_then(|diagnosis| diagnosis.redirected_check.as_ref()).map(|path| {
        format!(
            "the health check of {path} has seen only a redirect to HTTPS, which a broken application may send too; \
             give the check `headers.X-Forwarded-Proto = \"https\"` and `status = 200`"
        )
    });
    let problems = diagnosis.into_iter().flat_map(Diagnosis::problems).chain(unchecked).chain(redirect);
    problems.map(move |problem| format!("warning: {id}: {problem}"))
}

/// A port that has become public since the VM's last diagnosis, or a closed one that no longer is.
fn unchecked_port(state: &ClusterState, id: &VmId) -> Option<u16> {
    let vm = state.vms.get(id).filter(|vm| state.is_up(vm))?;
    state.nodes.get(&vm.run.host()?).filter(|host| checks_ports(host))?;
    let ports = Expectations::of(state, id).unwrap_or_default().ports;
    let Some(diagnosis) = vm.diagnosis() else { return ports.first().copied() };
    let former = diagnosis.closed_ports.keys().filter(|port| !ports.contains(port));
    ports.iter().filter(|port| !diagnosis.has_checked(**port)).chain(former).next().copied()
}

fn checks_ports(node: &Node) -> bool {
    node.roles.contains(&Role::Host) && node.presence == Presence::Present && node.session.is_some()
}

/// Returns the hosts that have not confirmed their routes in time.
async fn await_routes(server: &Server, hosts: &dyn ConsoleAccess, vms: &[DeployedVm]) -> Vec<NodeId> {
    let deadline = Instant::now() + server.peers.timeout(ROUTES_WAIT);
    let mut pending: Vec<NodeId> = server
        .state
        .read(|state| state.nodes.iter().filter(|(_, node)| checks_ports(node)).map(|(id, _)| *id).collect());
    let all: Vec<u64> = pending.iter().map(|node| node.0).collect();
    let mut late = Vec::new();
    while !pending.is_empty() {
        let expected = server.state.read(|state| expected_routes(state, vms));
        if expected.vms.is_empty() {
            break;
        }
        let request =
            &AwaitRoutesRequest { expected: Some(encode_map_change(&expected)), hosts: all.clone() };
        let ask = |node| async move {
            let call = async { hosts.network_of(node).await?.await_routes(request.clone()).await };
            (node, timeout_at(deadline, call).await)
        };
        for (node, result) in join_all(std::mem::take(&mut pending).into_iter().map(ask)).await {
            match result {
                Ok(Ok(response)) if response.get_ref().ready => {}
                Ok(Ok(_)) if Instant::now() < deadline => pending.push(node),
                _ => late.push(node),
            }
        }
    }
    late
}

/// The entries of the healthy VMs that have a published port or a domain.
fn expected_routes(state: &ClusterState, vms: &[DeployedVm]) -> MapChange {
    let is_reachable =
        |entry: &MapVm| entry.healthy && !(entry.published.is_empty() && entry.served.is_empty());
    let entries = vms.iter().filter_map(|deployed| {
        let entry = MapVm::of(state, &deployed.vm).filter(is_reachable)?;
        Some((state.instance_name(&deployed.vm).for_host(), Some(entry)))
    });
    let mut expected = MapChange { vms: entries.collect(), ..MapChange::default() };
    expected.proxy.revision = state.ingress.revision;
    expected
}
