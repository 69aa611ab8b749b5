//! Tracks a host's VMs and their restarts through the queries that the host agent makes anyway, so that a scrape never
//! calls systemd.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use blixard_core::model::{first_name, second_name};
use blixard_core::ports::meter::GuestMeter;
use blixard_core::ports::units::{
    GracefulStop, ObservedUnit, ShutdownOutcome, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_core::ports::{BoxStream, Clock};
use blixard_core::time::BootMillis;
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, VmId};
use parking_lot::{Mutex, MutexGuard};

use super::samples::vm_labels;
use super::{SampleSource, Samples};

/// How long the restart counter outlives a VM's unit. A VM in a crash loop has no unit during its backoff.
const KEPT_MS: u64 = 10 * 60_000;

/// Wraps a service manager.
pub struct MeteredUnits {
    inner: Arc<dyn UnitManager>,
    clock: Arc<dyn Clock>,
    /// Unset on a node that is not a host.
    pub(crate) guests: OnceLock<Arc<dyn GuestMeter>>,
    /// By the name of the instance.
    vms: Mutex<BTreeMap<VmId, Restarts>>,
}

/// systemd counts from 0 for each unit, and a VM gets a new unit at each start.
#[derive(Default)]
struct Restarts {
    total: u64,
    of_unit: u32,
    epoch: Option<Epoch>,
    unloaded: Option<BootMillis>,
    /// The VM, if this is a second instance that has taken over.
    owner: Option<VmId>,
}

impl MeteredUnits {
    pub fn new(inner: Arc<dyn UnitManager>, clock: Arc<dyn Clock>) -> Self {
        Self { inner, clock, guests: OnceLock::new(), vms: Mutex::default() }
    }

    /// The VMs that have a unit.
    pub(crate) fn loaded(&self) -> BTreeSet<VmId> {
        let vms = self.vms();
        vms.iter().filter(|(_, counted)| counted.unloaded.is_none()).map(|(vm, _)| vm.clone()).collect()
    }

    fn vms(&self) -> MutexGuard<'_, BTreeMap<VmId, Restarts>> {
        let now = self.clock.boot();
        let names = self.guests.get().map_or_default(|guests| guests.names());
        let mut vms = self.vms.lock();
        for instance in names.keys() {
            if let Some(counted) = vms.get_mut(instance) {
                counted.owner = first_name(instance);
            }
        }
        let is_current = |counted: &Restarts| {
            counted.unloaded.is_none_or(|at| counted.total > 0 && now.since(at) < KEPT_MS)
        };
        // The counters of a VM's two instances expire together, so that their sum never falls.
        let is_paired = |instance: &VmId, counted: &Restarts| match &counted.owner {
            Some(owner) => vms.get(owner).is_some_and(is_current),
            None => second_name(instance)
                .and_then(|second| vms.get(&second))
                .is_some_and(|second| second.owner.is_some() && is_current(second)),
        };
        let expired =
            vms.iter().filter(|(instance, counted)| !is_current(counted) && !is_paired(instance, counted));
        for instance in expired.map(|(instance, _)| instance.clone()).collect::<Vec<_>>() {
            vms.remove(&instance);
        }
        vms
    }

    fn record(&self, was_queried: impl Fn(&VmId) -> bool, units: &[ObservedUnit]) {
        let (now, mut vms) = (self.clock.boot(), self.vms());
        for (_, counted) in vms.iter_mut().filter(|(vm, _)| was_queried(vm)) {
            counted.unloaded.get_or_insert(now);
        }
        for unit in units {
            let counted = vms.entry(unit.vm.clone()).or_default();
            let is_same_unit = counted.epoch == unit.epoch && unit.restarts >= counted.of_unit;
            counted.total +=
                u64::from(if is_same_unit { unit.restarts - counted.of_unit } else { unit.restarts });
            counted.of_unit = unit.restarts;
            counted.epoch = unit.epoch;
            counted.unloaded = None;
        }
    }
}

#[async_trait]
impl UnitManager for MeteredUnits {
    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError> {
        self.inner.start(unit).await
    }

    async fn start_host_units(&self, vm: VmId, paths: Vec<String>) -> Result<(), UnitError> {
        self.inner.start_host_units(vm, paths).await
    }

    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError> {
        self.inner.stop(unit).await
    }

    async fn shutdown(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        self.inner.shutdown(order).await
    }

    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        self.inner.observe().await.inspect(|units| self.record(|_| true, units))
    }

    async fn observe_vms(&self, vms: BTreeSet<VmId>) -> Result<Vec<ObservedUnit>, UnitError> {
        self.inner.observe_vms(vms.clone()).await.inspect(|units| self.record(|vm| vms.contains(vm), units))
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        self.inner.changes()
    }
}

#[async_trait]
impl SampleSource for MeteredUnits {
    async fn collect(&self) -> Samples {
        let mut samples = Samples::default();
        let restarts = samples.counter("vm_restarts", "Automatic restarts after a crash or a guest reboot.");
        let mut totals = BTreeMap::<VmId, u64>::new();
        for (instance, counted) in self.vms().iter() {
            *totals.entry(counted.owner.as_ref().unwrap_or(instance).clone()).or_default() += counted.total;
        }
        for (vm, total) in totals {
            restarts.add(&vm_labels(&vm), total);
        }
        samples
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use blixard_fakes::units::FakeUnits;

    use super::*;
    use crate::metrics::testing::{Scraped, clock, web, web_unit};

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

    struct Surged;

    impl GuestMeter for Surged {
        fn read(&self) -> BTreeMap<VmId, blixard_core::ports::meter::GuestReading> {
            BTreeMap::new()
        }

        fn names(&self) -> BTreeMap<VmId, VmId> {
            [(second_name(&web()).unwrap(), web())].into()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn restarts_after_a_surge_count_for_the_vm() {
        let units = MeteredUnits::new(Arc::new(FakeUnits::new()), clock());
        units.record(|_| true, &[web_unit(1, 3)]);
        units.guests.get_or_init(|| Arc::new(Surged));
        units.record(|_| true, &[ObservedUnit { vm: second_name(&web()).unwrap(), ..web_unit(2, 1) }]);
        tokio::time::advance(Duration::from_millis(KEPT_MS)).await;
        assert_eq!(restarts(&units).await, Some(4.0));
        let scraped = Scraped::of(units.collect().await);
        assert_eq!(scraped.get("vm_restarts_total{tenant=shop,vm=web--surge}"), None);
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
