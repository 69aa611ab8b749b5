//! Gathers what [`blixard_core::problems`] needs: this server's copy of the state, probes of the other nodes, and their measurements.
//! Nothing here needs a quorum.

pub(crate) mod liveness;
mod probe;
pub(crate) mod service;

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::HostUsageRequest;
use blixard_core::access::state::Grants;
use blixard_core::ports::meter::{self, Inodes};
use blixard_core::ports::places::PlaceUsage;
use blixard_core::problems::{ClusterView, Measurements, NodeMeasurement, Space, is_lost};
use blixard_core::scheduler::Planner;
use blixard_model::NodeId;
use futures_util::{StreamExt as _, stream};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};
use tonic::Status;

use self::probe::Prober;
use crate::Server;
use crate::hosts::ConsoleAccess;

pub(crate) use self::probe::leader_report;

const CONCURRENT_HOSTS: usize = 64;
/// The time for all measurements, because `status` waits for them.
const MEASURE_TIMEOUT: Duration = Duration::from_secs(2);
const MEASURE_INTERVAL: Duration = Duration::from_secs(15);

/// Computes views of the cluster. It must outlive a call, because each call probes only some of the silent hosts.
pub struct Monitor {
    server: Server,
    hosts: Arc<dyn ConsoleAccess>,
    prober: Prober,
    /// Explains why VMs are pending. It is kept while there are any, because building it visits every VM.
    planner: Arc<Mutex<Option<Planner>>>,
    measured: Mutex<Option<(Instant, Arc<Measurements>)>>,
}

impl Monitor {
    pub fn new(server: Server, hosts: Arc<dyn ConsoleAccess>) -> Self {
        Self { server, hosts, prober: Prober::default(), planner: Arc::default(), measured: Mutex::default() }
    }

    /// Results visit every VM. They are computed one at a time on a blocking thread, so that they cannot delay leases.
    pub async fn read<T: Send + 'static>(
        &self,
        grants: Grants,
        compute: impl FnOnce(&ClusterView<'_>) -> T + Send + 'static,
    ) -> Result<T, Status> {
        let observed = self.prober.observe(&self.server).await;
        let now = self.server.clock.wall();
        let mut planner = Arc::clone(&self.planner).lock_owned().await;
        let state_store = Arc::clone(&self.server.state);
        let result = tokio::task::spawn_blocking(move || {
            state_store.read(|state| {
                let has_pending = state.vms.values().any(|vm| vm.run.host().is_none() && vm.wanted());
                *planner = has_pending.then(|| planner.take().unwrap_or_else(|| Planner::of(state)));
                let waiting = planner.as_mut().map_or_default(|planner| planner.plan(state, now).waiting);
                compute(&ClusterView { state, grants: &grants, observed: &observed, waiting, now })
            })
        });
        result.await.map_err(|_| Status::internal("the monitoring task ended unexpectedly"))
    }

    /// The recent measurements of the nodes that respond.
    pub async fn measure(&self) -> Arc<Measurements> {
        let observed = self.prober.observe(&self.server).await;
        let mut measured = self.measured.lock().await;
        // Without a quorum, only the measurements show which guests still run.
        let max_age = if observed.stale.is_some() { MEASURE_TIMEOUT } else { MEASURE_INTERVAL };
        if let Some((_, known)) = measured.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Arc::clone(known);
        }
        let nodes: Vec<NodeId> = self.server.state.read(|state| {
            let up = state
                .nodes
                .iter()
                .filter(|(id, node)| !observed.silent.contains(id) && !is_lost(state, node));
            up.map(|(id, _)| *id).collect()
        });
        let responses =
            stream::iter(nodes).map(|node| self.measure_node(node)).buffer_unordered(CONCURRENT_HOSTS);
        let all = responses
            .take_until(sleep(self.server.peers.timeout(MEASURE_TIMEOUT)))
            .filter_map(std::future::ready)
            .collect()
            .await;
        Arc::clone(&measured.insert((Instant::now(), Arc::new(all))).1)
    }

    async fn measure_node(&self, node: NodeId) -> Option<(NodeId, NodeMeasurement)> {
        let mut client = self.hosts.monitoring_of(node).await.ok()?;
        let usage = client.usage(HostUsageRequest::default()).await.ok()?.into_inner();
        let now = self.server.clock.wall();
        let clock_ahead_ms = usage.host.as_ref().and_then(|sample| sample.at_ms.checked_signed_diff(now.0));
        let disks = usage.disks.into_iter().map(|disk| Space {
            name: disk.directory,
            available_bytes: disk.available_bytes,
            size_bytes: disk.size_bytes,
            inodes: Inodes::of(disk.available_inodes, disk.total_inodes),
        });
        let volumes = usage.volumes.into_iter().map(|volume| Space {
            name: volume.volume,
            available_bytes: volume.available_bytes,
            size_bytes: volume.available_bytes.saturating_add(volume.used_bytes),
            inodes: Inodes::of(volume.available_inodes, volume.total_inodes),
        });
        let places = usage.places.into_iter().filter_map(|place| {
            let space = place.disk.map(|disk| meter::Space {
                available_bytes: disk.available_bytes,
                size_bytes: disk.size_bytes,
                inodes: Inodes::of(disk.available_inodes, disk.total_inodes),
            });
            let overlaps = Some(place.overlaps).filter(|other| !other.is_empty());
            Some(PlaceUsage { volume: place.volume.parse().ok()?, path: place.path, space, overlaps })
        });
        let measurement = NodeMeasurement {
            running: Some(usage.vms.keys().filter_map(|vm| vm.parse().ok()).collect()),
            disks: disks.collect(),
            volumes: volumes.collect(),
            places: places.collect(),
            network_problems: usage.network_problems,
            refused_connections: (usage.refused_connections.iter())
                .filter_map(|refused| Some((refused.vm.parse().ok()?, refused.address.parse().ok()?)))
                .collect(),
            has_refused_backup: usage.has_refused_backup,
            clock_ahead_ms,
        };
        Some((node, measurement))
    }
}
