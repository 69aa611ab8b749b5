//! Tracks a host's VMs and their restarts through the queries that the host agent makes anyway, so that a scrape never
//! calls systemd.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};

use blixard_core::ports::units::{
    GracefulStop, ObservedUnit, ShutdownOutcome, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_core::ports::{BoxFuture, BoxStream, Clock};
use blixard_core::time::BootMillis;
use blixard_types::unit::RunUnitName;
use blixard_types::{Epoch, VmId};

use crate::samples::vm_labels;
use crate::{SampleSource, Samples, lock};

/// How long the restart counter outlives a VM's unit. A VM in a crash loop has no unit during its backoff.
const KEPT_MS: u64 = 10 * 60_000;

/// Wraps a service manager.
pub struct MeteredUnits {
    inner: Arc<dyn UnitManager>,
    clock: Arc<dyn Clock>,
    vms: Mutex<BTreeMap<VmId, Restarts>>,
}

/// systemd counts from 0 for each unit, and a VM gets a new unit at each start.
#[derive(Default)]
struct Restarts {
    total: u64,
    of_unit: u32,
    epoch: Option<Epoch>,
    unloaded: Option<BootMillis>,
}

impl MeteredUnits {
    pub fn new(inner: Arc<dyn UnitManager>, clock: Arc<dyn Clock>) -> Self {
        Self { inner, clock, vms: Mutex::default() }
    }

    /// The VMs that have a unit.
    pub(crate) fn loaded(&self) -> BTreeSet<VmId> {
        self.vms()
            .iter()
            .filter(|(_, counted)| counted.unloaded.is_none())
            .map(|(vm, _)| vm.clone())
            .collect()
    }

    fn vms(&self) -> MutexGuard<'_, BTreeMap<VmId, Restarts>> {
        let (now, mut vms) = (self.clock.boot(), lock(&self.vms));
        vms.retain(|_, counted| {
            counted.unloaded.is_none_or(|at| counted.total > 0 && now.since(at) < KEPT_MS)
        });
        vms
    }

    fn record(&self, was_queried: impl Fn(&VmId) -> bool, units: &[ObservedUnit]) {
        let (now, mut vms) = (self.clock.boot(), self.vms());
        for (_, counted) in vms.iter_mut().filter(|(vm, _)| was_queried(vm)) {
            counted.unloaded.get_or_insert(now);
        }
        for unit in units {
            let counted = vms.entry(unit.vm.clone()).or_default();
            let added = unit.restarts.checked_sub(counted.of_unit).filter(|_| counted.epoch == unit.epoch);
            let total = counted.total + u64::from(added.unwrap_or(unit.restarts));
            *counted = Restarts { total, of_unit: unit.restarts, epoch: unit.epoch, unloaded: None };
        }
    }
}

impl UnitManager for MeteredUnits {
    fn start(&self, unit: TransientUnit) -> BoxFuture<'_, Result<(), UnitError>> {
        self.inner.start(unit)
    }

    fn stop(&self, unit: RunUnitName) -> BoxFuture<'_, Result<(), UnitError>> {
        self.inner.stop(unit)
    }

    fn shutdown(&self, order: GracefulStop) -> BoxFuture<'_, Result<ShutdownOutcome, UnitError>> {
        self.inner.shutdown(order)
    }

    fn observe(&self) -> BoxFuture<'_, Result<Vec<ObservedUnit>, UnitError>> {
        Box::pin(async { self.inner.observe().await.inspect(|units| self.record(|_| true, units)) })
    }

    fn observe_vms(&self, vms: BTreeSet<VmId>) -> BoxFuture<'_, Result<Vec<ObservedUnit>, UnitError>> {
        Box::pin(async move {
            self.inner
                .observe_vms(vms.clone())
                .await
                .inspect(|units| self.record(|vm| vms.contains(vm), units))
        })
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        self.inner.changes()
    }
}

impl SampleSource for MeteredUnits {
    fn collect(&self) -> BoxFuture<'_, Samples> {
        let mut samples = Samples::default();
        let restarts = samples.counter("vm_restarts", "Automatic restarts after a crash or a guest reboot.");
        for (vm, counted) in self.vms().iter() {
            restarts.add(&vm_labels(vm), counted.total);
        }
        Box::pin(std::future::ready(samples))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_fakes::units::FakeUnits;

    use super::*;
    use crate::testing::{Scraped, clock, web, web_unit};

    async fn restarts(units: &MeteredUnits) -> Option<f64> {
        Scraped::of(units.collect().await).get("vm_restarts_total{tenant=shop,vm=web}")
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_add_up_across_units() {
        let units = MeteredUnits::new(Arc::new(FakeUnits::new()), clock());
        for (epoch, of_unit, total) in [(1, 0, 0.0), (1, 2, 2.0), (1, 2, 2.0), (2, 2, 4.0), (2, 1, 5.0)] {
            units.record(|_| true, &[web_unit(epoch, of_unit)]);
            assert_eq!(restarts(&units).await, Some(total));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn counter_expires_after_its_unit_is_unloaded() {
        let units = MeteredUnits::new(Arc::new(FakeUnits::new()), clock());
        units.record(|_| true, &[web_unit(1, 3)]);
        units.observe_vms(["other".parse().unwrap()].into()).await.unwrap();
        assert_eq!(units.loaded(), [web()].into());
        units.observe_vms([web()].into()).await.unwrap();
        assert_eq!((units.loaded().len(), restarts(&units).await), (0, Some(3.0)));
        tokio::time::advance(Duration::from_millis(KEPT_MS)).await;
        assert_eq!(restarts(&units).await, None);
    }
}
