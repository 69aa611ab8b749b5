//! Implements [`UnitManager`] with D-Bus calls to systemd. Connection failures are reported as `Unreachable`.

use std::collections::BTreeSet;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::BoxStream;
use blixard_core::ports::units::{
    GracefulStop, ObservedUnit, ShutdownOutcome, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_model::VmId;
use blixard_model::unit::RunUnitName;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tokio::sync::broadcast::error::RecvError;

use super::bus::Bus;
use super::error::CallError;
use super::{shutdown, start, stop};

const OBSERVE: &str = "observe";

/// Pattern that matches the systemd units that run VMs.
const RUN_UNITS: &str = "blixard-vm-*-run.service";

/// Number of units whose properties are read concurrently: enough to saturate systemd.
const READS_AT_ONCE: usize = 8;

/// A client that manages systemd units over the D-Bus system bus.
#[derive(Debug)]
pub struct Systemd {
    bus: Arc<Bus>,
    /// The names of units that look like VM units but were not created by Blixard, and that have already been logged.
    /// This avoids repeating the warning each time the units are listed.
    foreign_units: Mutex<BTreeSet<String>>,
}

impl Systemd {
    /// Connects to systemd over the system bus. A lost connection is restored in the background; until then, operations
    /// fail with [`UnitError::Unreachable`].
    pub async fn connect() -> Result<Self, UnitError> {
        let bus = Bus::connect().await.map_err(|error| error.during("connect to", "the system bus"))?;
        Ok(Self { bus: Arc::new(bus), foreign_units: Mutex::default() })
    }

    pub(crate) fn bus(&self) -> Arc<Bus> {
        Arc::clone(&self.bus)
    }

    /// Like [`UnitManager::shutdown`], but runs the guest's shutdown program as a child process instead of a unit. Used
    /// during host shutdown, when systemd no longer starts units.
    pub async fn shutdown_without_unit(&self, order: &GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        shutdown::shutdown_without_unit(&self.bus.link()?, order).await
    }
}

/// Runs a few reads at a time, and leaves out the units that are not loaded.
async fn read_all(
    reads: impl Iterator<Item = impl Future<Output = Result<Option<ObservedUnit>, CallError>>>,
) -> Result<Vec<ObservedUnit>, UnitError> {
    let loaded = stream::iter(reads).buffered(READS_AT_ONCE).try_filter_map(|unit| async move { Ok(unit) });
    loaded.try_collect().await.map_err(|error| error.during(OBSERVE, RUN_UNITS))
}

#[async_trait]
impl UnitManager for Systemd {
    async fn start_host_units(&self, vm: VmId, paths: Vec<String>) -> Result<(), UnitError> {
        super::host_units::start(&self.bus.link()?, &vm, paths).await
    }

    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError> {
        start::start(&self.bus, &unit).await
    }

    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError> {
        stop::stop_run(&self.bus.link()?, &unit).await
    }

    async fn shutdown(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        shutdown::shutdown(&self.bus.link()?, &order).await
    }

    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        let link = &self.bus.link()?;
        let units = link.units(RUN_UNITS).await.map_err(|error| error.during(OBSERVE, RUN_UNITS))?;
        let vms = units.into_iter().filter_map(|(name, path)| {
            let vm = RunUnitName::vm(&name);
            if vm.is_none() && self.foreign_units.lock().insert(name.clone()) {
                tracing::warn!(unit = name, "ignoring a unit whose name only resembles a VM's");
            }
            Some((vm?, path))
        });
        let read =
            |(vm, path)| async move { Ok(link.properties(&path).await?.map(|unit| unit.observed(vm))) };
        read_all(vms.map(read)).await
    }

    async fn observe_vms(&self, vms: BTreeSet<VmId>) -> Result<Vec<ObservedUnit>, UnitError> {
        let link = &self.bus.link()?;
        // Look the unit up by name, not by object path. Reading a missing unit's path loads it, and unloading it
        // signals a change, which would trigger another read in an endless loop.
        let read = |vm: VmId| async move {
            Ok(link.unit(RunUnitName::of(&vm).as_str()).await?.map(|unit| unit.observed(vm)))
        };
        read_all(vms.into_iter().map(read)).await
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        let changes = self.bus.changes();
        Box::pin(stream::unfold(changes, |mut changes| async move {
            match changes.recv().await {
                Ok(change) => Some((change, changes)),
                Err(RecvError::Lagged(_)) => Some((UnitChange::Any, changes)),
                Err(RecvError::Closed) => None,
            }
        }))
    }
}
