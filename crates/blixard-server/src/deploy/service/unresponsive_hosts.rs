//! Detects hosts that do not respond while a deployment waits for VMs on them.
//!
//! The leader declares a fenced host lost, and its VMs start elsewhere. A host that never reported holding a lease is
//! not declared lost automatically, because it may still run its VMs and only the operator can know. The deployment
//! stops waiting for such a host after a timeout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use blixard_api::v1::LeaderRequest;
use blixard_api::v1::deploy_event::{Event, Message};
use blixard_api::v1::peer_service_client::PeerServiceClient;
use blixard_core::deploy::progress::Stage;
use blixard_core::model::command::DeployedVm;
use blixard_core::model::{ClusterState, Fence, Presence};
use blixard_core::time::BootMillis;
use blixard_model::{NodeId, VmId};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::time::timeout;

use super::events::{Events, emit};
use crate::{Server, status};

/// How long a VM may make no progress on an unresponsive host before the deployment is reported as failed. This is
/// usually enough for a reboot.
const HOST_TIMEOUT_MS: u64 = 120_000;
/// How long a host may be unresponsive before the caller is warned.
const WARN_AFTER_MS: u64 = 30_000;
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout for checking whether a host responds. A probe takes about a millisecond within a data centre.
const PROBE_TIMEOUT: Duration = Duration::from_secs(3);

/// The unresponsive hosts, and when each stopped responding.
#[derive(Debug, Default)]
pub(super) struct UnresponsiveHosts(Mutex<BTreeMap<NodeId, BootMillis>>);

/// Each VM's current rollout stage, and when it was reached.
pub(super) type StageSince = BTreeMap<VmId, (Stage, BootMillis)>;

impl UnresponsiveHosts {
    /// Probes the hosts of these VMs periodically until the caller disconnects.
    pub(super) async fn watch(&self, server: &Server, vms: &[DeployedVm], events: &Events) {
        let mut announced: BTreeSet<NodeId> = BTreeSet::new();
        while !events.is_closed() {
            tokio::time::sleep(PROBE_INTERVAL).await;
            let now = server.clock.boot();
            let hosts = server.state.read(|state| unfenced(state, server.node, vms));
            let asked =
                hosts.into_iter().map(|host| async move { (!responds(server, host).await).then_some(host) });
            let silent: BTreeSet<NodeId> = join_all(asked).await.into_iter().flatten().collect();
            let late: Vec<NodeId> = {
                let mut since = self.0.lock();
                since.retain(|host, _| silent.contains(host));
                for &host in &silent {
                    since.entry(host).or_insert(now);
                }
                let late = since.iter().filter(|(_, since)| now.since(**since) >= WARN_AFTER_MS);
                late.map(|(&host, _)| host).collect()
            };
            announced.retain(|host| silent.contains(host));
            for host in late {
                if announced.insert(host) {
                    let name = server.state.read(|state| state.name_of(host));
                    let text = format!("{name} has not responded for {} s", WARN_AFTER_MS / 1000);
                    emit(events, Event::Message(Message { text })).await;
                }
            }
        }
    }

    /// Reports a VM's rollout as failed once the VM has been stuck on an unresponsive host for longer than the timeout.
    pub(super) fn fail_on_timeout(
        &self,
        state: &ClusterState,
        vm: &VmId,
        stage: Stage,
        now: BootMillis,
        still: &mut StageSince,
    ) -> Stage {
        let (Stage::Fetching(host) | Stage::Starting(host) | Stage::Checking(host) | Stage::Switching(host)) =
            stage
        else {
            still.remove(vm);
            return stage;
        };
        let (before, since) = still.entry(vm.clone()).or_insert_with(|| (stage.clone(), now));
        if *before != stage {
            (*before, *since) = (stage.clone(), now);
        }
        let silent = self.0.lock().get(&host).copied();
        if silent.is_none_or(|silent| now.since(silent.max(*since)) < HOST_TIMEOUT_MS) {
            return stage;
        }
        Stage::Failed(format!(
            "host {name} has not responded for {seconds} s; the VM waits for it to return; if it is \
             powered off, run `blixard node lost {name} --confirm` to start the VM elsewhere",
            name = state.name_of(host),
            seconds = HOST_TIMEOUT_MS / 1000
        ))
    }
}

/// The hosts of these VMs, other than this node, that the leader will never declare lost automatically.
fn unfenced(state: &ClusterState, here: NodeId, vms: &[DeployedVm]) -> BTreeSet<NodeId> {
    let hosts = vms.iter().filter_map(|deployed| state.vms.get(&deployed.vm)?.run.host());
    let open = |host: &NodeId| {
        let host = state.nodes.get(host);
        host.is_some_and(|host| {
            // A host without an address cannot be probed, but still runs its VMs.
            host.address.is_some() && host.fence == Fence::Open && host.presence == Presence::Present
        })
    };
    hosts.filter(|&host| host != here).filter(open).collect()
}

/// Whether a node responds. A node that is not a server rejects the request, which counts as a response.
async fn responds(server: &Server, node: NodeId) -> bool {
    let Ok(channel) = server.peers.channel(node).await else { return false };
    let mut asked = PeerServiceClient::new(channel);
    let answer = timeout(server.peers.timeout(PROBE_TIMEOUT), asked.leader(LeaderRequest {})).await;
    answer.is_ok_and(|answer| answer.err().is_none_or(|refusal| status::is_remote(&refusal)))
}
