//! Hosts that do not answer while vms of a deployment are to come up on them.
//!
//! Owns: since when such a host is silent, and when the deployment waits for it no longer. A host that holds leases is given
//! up by the leader, and its vms start elsewhere. One that never said that it holds any is not: it may run them still,
//! and only a person can know.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use blixard_core::deploy::rollout::Stage;
use blixard_core::ports::BootMillis;
use blixard_core::state_machine::command::DeployedVm;
use blixard_core::state_machine::state::{ClusterState, Fence, Presence};
use blixard_proto::v1::LeaderRequest;
use blixard_proto::v1::deploy_event::{Event, Message};
use blixard_proto::v1::peer_service_client::PeerServiceClient;
use blixard_types::{NodeId, VmId};
use futures_util::future::join_all;
use tokio::time::timeout;

use super::{Events, tell};
use crate::{Server, status};

/// How long a vm may stay as it is on a silent host before the deployment is reported as failed. A machine restarts in
/// that time, mostly.
const HOST_TIMEOUT_MS: u64 = 120_000;
/// How long a host may be silent before that is told.
const TOLD_AFTER_MS: u64 = 30_000;
/// Pause between two questions.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// How long an answer may take. Within a data centre it takes a millisecond.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// The hosts that do not answer, and since when.
#[derive(Debug, Default)]
pub(super) struct UnresponsiveHosts(Mutex<BTreeMap<NodeId, BootMillis>>);

/// Since when vms are where they are.
pub(super) type Still = BTreeMap<VmId, (Stage, BootMillis)>;

impl UnresponsiveHosts {
    fn since(&self) -> MutexGuard<'_, BTreeMap<NodeId, BootMillis>> {
        // Nothing in here panics half way through a change.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Asks the hosts of these vms again and again, for as long as somebody listens.
    pub(super) async fn watch(&self, server: &Server, vms: &[DeployedVm], events: &Events) {
        let mut told: BTreeSet<NodeId> = BTreeSet::new();
        while !events.is_closed() {
            tokio::time::sleep(ASK_EVERY).await;
            let now = server.clock.boot();
            let hosts = server.replica.read(|state| unfenced(state, server.node, vms));
            let asked =
                hosts.into_iter().map(|host| async move { (!answers(server, host).await).then_some(host) });
            let silent: BTreeSet<NodeId> = join_all(asked).await.into_iter().flatten().collect();
            let late: Vec<NodeId> = {
                let mut since = self.since();
                since.retain(|host, _| silent.contains(host));
                for &host in &silent {
                    since.entry(host).or_insert(now);
                }
                let late = since.iter().filter(|(_, since)| now.since(**since) >= TOLD_AFTER_MS);
                late.map(|(&host, _)| host).collect()
            };
            told.retain(|host| silent.contains(host));
            for host in late {
                if told.insert(host) {
                    let name = server.replica.read(|state| state.name_of(host));
                    let text = format!("{name} has not answered for {} s", TOLD_AFTER_MS / 1000);
                    tell(events, Event::Message(Message { text })).await;
                }
            }
        }
    }

    /// A vm that does not get on because its host is silent has failed to come up once patience is over.
    pub(super) fn patient(
        &self,
        state: &ClusterState,
        (vm, stage): (&VmId, Stage),
        now: BootMillis,
        still: &mut Still,
    ) -> Stage {
        let (Stage::Fetching(host) | Stage::Starting(host) | Stage::Checking(host)) = stage else {
            still.remove(vm);
            return stage;
        };
        let (before, since) = still.entry(vm.clone()).or_insert_with(|| (stage.clone(), now));
        if *before != stage {
            (*before, *since) = (stage.clone(), now);
        }
        let silent = self.since().get(&host).copied();
        if silent.is_none_or(|silent| now.since(silent.max(*since)) < HOST_TIMEOUT_MS) {
            return stage;
        }
        Stage::Failed(format!(
            "its host {name} has not answered for {seconds} s: it waits until {name} is back; if that machine is off, \
             `blixard node lost {name} --confirm` lets it run elsewhere",
            name = state.name_of(host),
            seconds = HOST_TIMEOUT_MS / 1000
        ))
    }
}

/// The other hosts of these vms that nobody gives up.
fn unfenced(state: &ClusterState, here: NodeId, vms: &[DeployedVm]) -> BTreeSet<NodeId> {
    let hosts = vms.iter().filter_map(|one| state.vms.get(&one.vm)?.run.host());
    let open = |host: &NodeId| {
        let host = state.nodes.get(host);
        host.is_some_and(|host| {
            // One that does not listen answers nobody, and runs its vms all the same.
            host.address.is_some() && host.fence == Fence::Open && host.presence == Presence::Present
        })
    };
    hosts.filter(|&host| host != here).filter(open).collect()
}

/// Whether a node says anything. One that is no server refuses the question, which is an answer.
async fn answers(server: &Server, node: NodeId) -> bool {
    let Ok(channel) = server.peers.channel(node).await else { return false };
    let mut asked = PeerServiceClient::new(channel);
    let answer = timeout(ANSWER_LIMIT, asked.leader(LeaderRequest {})).await;
    answer.is_ok_and(|answer| answer.err().is_none_or(|refusal| status::was_said(&refusal)))
}
