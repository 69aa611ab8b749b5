//! `HostMonitoringService`: the current resource use of a host and its VMs, and an hour of history.

mod history;
mod rates;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::host_monitoring_service_server::{HostMonitoringService, HostMonitoringServiceServer};
use blixard_api::v1::{
    DiskUsage, HostUsageRequest, HostUsageResponse, PlaceUsage, RefusedConnection, UsageHistory,
    UsageHistoryRequest,
};
use blixard_core::ports::host_network::NetworkHealth;
use blixard_core::ports::meter::{GuestMeter, Meter, Space};
use blixard_core::ports::places::{self, Places};
use blixard_core::ports::{BoxFuture, Clock};
use blixard_model::VmId;
use parking_lot::Mutex;
use tokio::time::timeout;
use tonic::{Request, Response, Status};

use super::{MeteredUnits, SampleSource, Samples, node};
use history::History;
use rates::{Interval, Measurement};

/// How long a response is reused, so that the number of viewers does not add load.
const REUSED_MS: u64 = 1000;
/// The longest interval whose average counts as current.
const INTERVAL_MAX_MS: u64 = 6000;
/// The time between the two measurements of a call that has no recent predecessor.
const FIRST_INTERVAL: Duration = Duration::from_millis(250);

/// A hung disk must not hide the other measurements.
const DISK_TIMEOUT: Duration = Duration::from_millis(300);

/// Measures a node.
pub struct UsageMonitor {
    meter: Arc<dyn Meter>,

    /// The directories whose free space is reported.
    directories: Vec<String>,
    places: OnceLock<Arc<dyn Places>>,
    network: OnceLock<Arc<dyn NetworkHealth>>,
    has_refused_backup: OnceLock<Box<dyn Fn() -> bool + Send + Sync>>,
    capacity: OnceLock<Box<dyn Fn() -> BoxFuture<'static, Option<u64>> + Send + Sync>>,
    units: Arc<MeteredUnits>,
    clock: Arc<dyn Clock>,
    latest: tokio::sync::Mutex<Option<(Measurement, HostUsageResponse)>>,
    history: Mutex<History>,
}

impl UsageMonitor {
    pub fn new(meter: Arc<dyn Meter>, units: Arc<MeteredUnits>, clock: Arc<dyn Clock>) -> Self {
        let (latest, history) = Default::default();
        Self {
            meter,
            directories: Vec::new(),
            places: OnceLock::new(),
            network: OnceLock::new(),
            has_refused_backup: OnceLock::new(),
            capacity: OnceLock::new(),
            units,
            clock,
            latest,
            history,
        }
    }

    #[must_use]
    pub fn with_directories(self, directories: Vec<String>) -> Self {
        Self { directories, ..self }
    }

    async fn disks(&self) -> Vec<DiskUsage> {
        let mut disks = Vec::new();
        for directory in self.directories.iter().cloned() {
            if let Ok(Some(space)) = timeout(DISK_TIMEOUT, self.meter.space(directory.clone())).await {
                disks.push(disk_usage(directory, space));
            }
        }
        disks
    }

    async fn places(&self) -> Vec<PlaceUsage> {
        let Some(places) = self.places.get() else { return Vec::new() };
        let measured = timeout(DISK_TIMEOUT, places.usage()).await.unwrap_or_default();
        let view = |place: places::PlaceUsage| PlaceUsage {
            volume: place.volume.to_string(),
            disk: place.space.map(|space| disk_usage(place.path.clone(), space)),
            path: place.path,
            overlaps: place.overlaps.unwrap_or_default(),
        };
        measured.into_iter().map(view).collect()
    }

    async fn refused_connections(&self) -> Vec<RefusedConnection> {
        let Some(network) = self.network.get() else { return Vec::new() };
        let names = self.units.guests.get().map_or_default(|guests| guests.names());
        let refusals = by_vm(network.refusals(self.units.loaded()).await, &names);
        let of_vm = |(vm, addresses): (VmId, BTreeSet<_>)| {
            addresses.into_iter().map(move |address: Ipv4Addr| RefusedConnection {
                vm: vm.to_string(),
                address: address.to_string(),
            })
        };
        refusals.into_iter().flat_map(of_vm).collect()
    }

    /// Adds the file systems of a host's volumes at absolute paths.
    pub fn add_places(&self, places: Arc<dyn Places>) {
        self.places.get_or_init(|| places);
    }

    /// Adds the problems of a host's network.
    pub fn add_network(&self, network: Arc<dyn NetworkHealth>) {
        self.network.get_or_init(|| network);
    }

    /// Adds whether a server has refused its last backup.
    pub fn add_backups(&self, is_refused: Box<dyn Fn() -> bool + Send + Sync>) {
        self.has_refused_backup.get_or_init(|| is_refused);
    }

    /// Adds the measurement of a host's disk capacity for volumes.
    pub fn add_capacity(&self, measure: Box<dyn Fn() -> BoxFuture<'static, Option<u64>> + Send + Sync>) {
        self.capacity.get_or_init(|| measure);
    }

    /// Adds the figures that a host's guests report.
    pub fn add_guests(&self, guests: Arc<dyn GuestMeter>) {
        self.units.guests.get_or_init(|| guests);
    }

    pub fn service(self: Arc<Self>) -> HostMonitoringServiceServer<Self> {
        HostMonitoringServiceServer::from_arc(self)
    }

    /// Records the history until dropped.
    pub async fn run(self: Arc<Self>) {
        let mut from = self.measure().await;
        loop {
            tokio::time::sleep(history::INTERVAL).await;
            let to = self.measure().await;
            self.history.lock().record(to.at, Interval { from: &from, to: &to }.vms());
            from = to;
        }
    }

    async fn measure(&self) -> Measurement {
        let mut readings = self.meter.read(self.units.loaded()).await;
        let (guests, names) =
            self.units.guests.get().map_or_default(|guests| (guests.read(), guests.names()));
        readings.vms = by_vm(readings.vms, &names);
        let guests = by_vm(guests, &names);
        Measurement { at: self.clock.boot(), wall: self.clock.wall(), readings, guests }
    }

    async fn current(&self) -> HostUsageResponse {
        let mut latest = self.latest.lock().await;
        let now = self.clock.boot();
        let from = match &*latest {
            Some((last, response)) if now.since(last.at) < REUSED_MS => return response.clone(),
            Some((last, _)) if now.since(last.at) <= INTERVAL_MAX_MS => last.clone(),
            _ => {
                let first = self.measure().await;
                tokio::time::sleep(FIRST_INTERVAL).await;
                first
            }
        };
        let to = self.measure().await;
        let response = HostUsageResponse {
            disks: self.disks().await,
            places: self.places().await,
            network_problems: self.network.get().map_or_default(|network| network.lasting_problems()),
            refused_connections: self.refused_connections().await,
            has_refused_backup: self.has_refused_backup.get().is_some_and(|is_refused| is_refused()),
            ..Interval { from: &from, to: &to }.response()
        };
        *latest = Some((to, response.clone()));
        response
    }
}

fn disk_usage(directory: String, space: Space) -> DiskUsage {
    DiskUsage {
        directory,
        available_bytes: space.available_bytes,
        size_bytes: space.size_bytes,
        available_inodes: space.inodes.map_or(0, |inodes| inodes.available),
        total_inodes: space.inodes.map_or(0, |inodes| inodes.total),
    }
}

/// Replaces the names of instances with those of their VMs.
fn by_vm<T>(figures: BTreeMap<VmId, T>, names: &BTreeMap<VmId, VmId>) -> BTreeMap<VmId, T> {
    let vm_of = |instance: VmId| names.get(&instance).cloned().unwrap_or(instance);
    figures.into_iter().map(|(instance, figure)| (vm_of(instance), figure)).collect()
}

#[tonic::async_trait]
impl HostMonitoringService for UsageMonitor {
    async fn usage(&self, request: Request<HostUsageRequest>) -> Result<Response<HostUsageResponse>, Status> {
        if request.get_ref().measures_capacity
            && let Some(measure) = self.capacity.get()
        {
            let capacity_mib = measure().await;
            return Ok(Response::new(HostUsageResponse { capacity_mib, ..HostUsageResponse::default() }));
        }
        Ok(Response::new(self.current().await))
    }

    async fn history(&self, request: Request<UsageHistoryRequest>) -> Result<Response<UsageHistory>, Status> {
        let vm = request.get_ref().vm.parse::<VmId>();
        let vm = vm.map_err(|error| Status::invalid_argument(error.to_string()))?;
        let samples = self.history.lock().of(&vm, self.clock.boot(), self.clock.wall());
        Ok(Response::new(UsageHistory { samples }))
    }
}

#[async_trait]
impl SampleSource for UsageMonitor {
    async fn collect(&self) -> Samples {
        let measurement = self.measure().await;
        let mut samples = node::resources(&measurement.readings);
        node::add_guests(&mut samples, &measurement.guests);
        samples
    }
}
