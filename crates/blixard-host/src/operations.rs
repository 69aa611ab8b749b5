//! Executes the operations and the deletions of snapshots that the leader assigns to this host.
//!
//! The orders of the latest grant are the only input. A task whose order changes is cancelled, and each step can be
//! repeated, so nothing here has to survive the daemon.

mod export;
mod files;
mod inventory;
mod link;
mod moves;
mod phase;
mod service;
mod sizes;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::OperationReport;
use blixard_convert::{encode_json, take_cause};
use blixard_core::data::state::{Image, OperationPhase, SnapshotKey};
use blixard_core::fencing::assignment::data::{DataOrders, GrowingVolume, OperationOrder, Step};
use blixard_core::model::command::DataReport;
use blixard_core::ports::copies::{Copies, Job};
use blixard_core::ports::files::VolumeFiles;
use blixard_core::ports::places::Places;
use blixard_core::ports::taps::Networks;
use blixard_model::{Epoch, VmId, VolumeId, chain};
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::task::{AbortHandle, JoinSet};
use tonic::Status;

use crate::Host;
use crate::guest::Guests;

pub(crate) use inventory::report_import;
pub use link::MoveLinks;
pub use moves::Mover;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The delay before work that has failed is repeated.
const REPEAT_DELAY: Duration = Duration::from_secs(5);
/// Longer than a server waits for a quorum.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// A host's copies of volumes, and its latest orders for them. The default has no copies, and ignores every order.
#[derive(Clone, Default)]
pub struct Operations {
    copies: Option<Arc<dyn Copies>>,
    /// `None` until the first grant.
    orders: watch::Sender<Option<DataOrders>>,
    exports: export::Exports,
    mover: Option<Mover>,
    files: Option<(Arc<dyn VolumeFiles>, Arc<Semaphore>)>,
    portable: Option<inventory::Portable>,
    places: Option<Arc<dyn Places>>,
    networks: Option<Arc<dyn Networks>>,
    guests: Guests,
}

impl Operations {
    pub fn new(copies: Arc<dyn Copies>) -> Self {
        Self { copies: Some(copies), ..Self::default() }
    }

    #[must_use]
    pub fn with_moves(self, mover: Mover) -> Self {
        Self { mover: Some(mover), ..self }
    }

    #[must_use]
    pub fn with_places(self, places: Arc<dyn Places>) -> Self {
        Self { places: Some(places), ..self }
    }

    /// Lets a dry run check the links of macvtaps.
    #[must_use]
    pub fn with_networks(self, networks: Arc<dyn Networks>) -> Self {
        Self { networks: Some(networks), ..self }
    }

    /// Lets a deployment find the files that it would erase.
    #[must_use]
    pub fn with_guests(self, guests: Guests) -> Self {
        Self { guests, ..self }
    }

    pub fn places(&self) -> Option<Arc<dyn Places>> {
        self.places.clone()
    }

    /// Whether an operation reads or replaces the VM's images.
    pub(crate) fn is_busy_with(&self, vm: &VmId) -> bool {
        let orders = self.orders.borrow();
        orders.iter().flat_map(|orders| &orders.operations).any(|(id, order)| match &order.step {
            Some(Step::Upload(_) | Step::Send(_)) => false,
            Some(Step::Rename(rename)) => [id, &rename.from].contains(&vm),
            _ => id == vm,
        })
    }

    pub(crate) fn assign(&self, orders: &DataOrders) {
        if !orders.is_unreadable && self.orders.borrow().as_ref() != Some(orders) {
            self.orders.send_replace(Some(orders.clone()));
        }
    }
}

/// What the tasks of one host share.
#[derive(Clone)]
struct Worker {
    host: Host,
    copies: Arc<dyn Copies>,
}

/// The orders for a VM's working files.
#[derive(Clone, Default, PartialEq, Eq)]
struct Wanted {
    operation: Option<OperationOrder>,
    keeps_backup: bool,
}

struct VmTask {
    wanted: Wanted,
    handle: AbortHandle,
    /// Held while the task runs, so that the next one begins after the cancellation.
    turn: Arc<Mutex<()>>,
}

/// Runs until dropped.
pub(crate) async fn run(host: Host) {
    let Some(copies) = host.operations.copies.clone() else { return };
    let mut changes = host.operations.orders.subscribe();
    let mut unknown = copies.vms().await;
    let mut runner = Runner {
        worker: Worker { host, copies },
        tasks: JoinSet::new(),
        vms: BTreeMap::new(),
        deletions: BTreeMap::new(),
        rbd_deletions: Duties(BTreeMap::new()),
        growing: Duties(BTreeMap::new()),
        measured: Duties(BTreeMap::new()),
    };
    runner.tasks.spawn(runner.worker.clone().report_inventory());
    if let Some(places) = runner.worker.host.operations.places() {
        runner.tasks.spawn(async move { places.adopt().await });
    }
    loop {
        let orders = changes.borrow_and_update().clone();
        if let Some(orders) = orders {
            runner.follow(&orders, std::mem::take(&mut unknown));
        }
        if changes.changed().await.is_err() {
            return;
        }
    }
}

struct Runner {
    worker: Worker,
    tasks: JoinSet<()>,
    vms: BTreeMap<VmId, VmTask>,
    deletions: BTreeMap<(VmId, SnapshotKey), AbortHandle>,
    rbd_deletions: Duties<String, (VolumeId, Epoch)>,
    growing: Duties<VmId, GrowingVolume>,
    measured: Duties<VolumeId, Image>,
}

/// One task for each entry of a map in the orders. It ends when its entry changes.
struct Duties<Key, Order>(BTreeMap<Key, (Order, AbortHandle)>);

impl<Key: Ord + Clone, Order: PartialEq + Clone> Duties<Key, Order> {
    fn follow<Work: Future<Output = ()> + Send + 'static>(
        &mut self,
        orders: &BTreeMap<Key, Order>,
        tasks: &mut JoinSet<()>,
        work: impl Fn(Key, Order) -> Work,
    ) {
        let changed = self.0.extract_if(.., |key, (order, _)| orders.get(key) != Some(order));
        changed.for_each(|(_, (_, handle))| handle.abort());
        for (key, order) in orders {
            let start = || (order.clone(), tasks.spawn(work(key.clone(), order.clone())));
            self.0.entry(key.clone()).or_insert_with(start);
        }
    }
}

impl Runner {
    /// `vms` may have files from an earlier daemon.
    fn follow(&mut self, orders: &DataOrders, mut vms: BTreeSet<VmId>) {
        while self.tasks.try_join_next().is_some() {}
        self.vms.retain(|_, task| task.wanted != Wanted::default() || !task.handle.is_finished());
        vms.extend(self.vms.keys().chain(orders.operations.keys()).chain(&orders.backed_up).cloned());
        self.deletions.retain(|key, handle| {
            let is_wanted = orders.deleted_snapshots.contains(key);
            if !is_wanted {
                handle.abort();
                vms.insert(key.0.clone());
            }
            is_wanted
        });
        for vm in vms {
            let operation = orders.operations.get(&vm).cloned();
            let keeps_backup = operation.is_some() || orders.backed_up.contains(&vm);
            self.start(vm, Wanted { operation, keeps_backup });
        }
        let Self { worker, tasks, .. } = self;
        self.rbd_deletions
            .follow(&orders.deleted_rbd, tasks, |image, volume| worker.clone().delete_rbd(image, volume));
        self.growing.follow(&orders.growing, tasks, |vm, volume| worker.clone().grow(vm, volume));
        self.measured.follow(&orders.measured, tasks, |volume, share| worker.clone().measure(volume, share));
        // An operation may be about to create the snapshot's directory.
        let is_free = |vm: &VmId| {
            orders.operations.get(vm).is_none_or(|order| order.phase != OperationPhase::Installing)
        };
        for key in orders.deleted_snapshots.iter().filter(|(vm, _)| is_free(vm)) {
            let (worker, (vm, snapshot)) = (self.worker.clone(), key.clone());
            let start = || self.tasks.spawn(worker.delete_snapshot(vm, snapshot));
            self.deletions.entry(key.clone()).or_insert_with(start);
        }
    }

    fn start(&mut self, vm: VmId, wanted: Wanted) {
        let before = self.vms.get(&vm);
        if before.is_some_and(|task| task.wanted == wanted) {
            return;
        }
        let turn = before.inspect(|task| task.handle.abort()).map_or_default(|task| Arc::clone(&task.turn));
        let worker = self.worker.clone();
        let id = vm.clone();
        let Wanted { operation, keeps_backup } = wanted.clone();
        let task_turn = Arc::clone(&turn);
        let handle = self.tasks.spawn(async move {
            let _turn = task_turn.lock().await;
            let kept = operation.as_ref().map(|order| order.key);
            if let Err(error) = worker.copies.tidy(id.clone(), kept, keeps_backup).await {
                tracing::warn!(vm = %id, error = chain(&error), "cannot remove the files of an operation");
            }
            let Some(order) = operation else { return };
            match (&order.step, &worker.host.operations.mover) {
                (None, _) => {}
                (Some(Step::Receive(part)), Some(mover)) => worker.receive(mover, &id, &order, part).await,
                (Some(Step::Transfer(part)), Some(mover)) => worker.transfer(mover, &id, &order, part).await,
                (Some(Step::Offer { peer, .. }), Some(mover)) => {
                    let offer = mover.moves.offer(Job::new(&id, &order));
                    let _reception = mover.links.expect(order.key.operation, *peer, offer);
                    std::future::pending::<()>().await;
                }
                (Some(_), _) => worker.run_phase(id, order).await,
            }
        });
        self.vms.insert(vm, VmTask { wanted, handle, turn });
    }
}

impl Worker {
    async fn delete_snapshot(self, vm: VmId, snapshot: SnapshotKey) {
        while let Err(error) = self.copies.delete_snapshot(vm.clone(), snapshot.clone()).await {
            tracing::warn!(%vm, %snapshot, error = chain(&error), "cannot delete a snapshot yet");
            tokio::time::sleep(REPEAT_DELAY).await;
        }
        tracing::info!(%vm, %snapshot, "deleted a snapshot");
        self.report(&DataReport::SnapshotGone { vm, snapshot }).await;
    }

    async fn delete_rbd(self, image: String, (volume, instance): (VolumeId, Epoch)) {
        let Some(rbd) = &self.host.rbd else { return };
        while let Err(error) = rbd.delete(image.clone()).await {
            tracing::warn!(%volume, error = chain(&error), "cannot delete a volume yet");
            tokio::time::sleep(REPEAT_DELAY).await;
        }
        self.report(&DataReport::RbdGone { volume, instance }).await;
    }

    /// Repeats a report until a server has answered it.
    async fn report(&self, report: &DataReport) {
        while let Err(status) = self.try_report(report).await {
            tracing::debug!(error = status.message(), "cannot report about an operation yet");
            tokio::time::sleep(RETRY_DELAY).await;
        }
    }

    async fn try_report(&self, report: &DataReport) -> Result<(), Status> {
        let mut report = report.clone();
        let failure_cause = report.failure_mut().and_then(take_cause);
        let request = OperationReport {
            daemon_id: self.host.hello.daemon.0.to_vec().into(),
            report: encode_json("report", &report)?,
            failure_cause,
        };
        in_time(async { self.host.servers.operations().await?.report(request).await.map(drop) }).await
    }
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let result = tokio::time::timeout(CALL_TIMEOUT, call).await;
    result.unwrap_or_else(|_| Err(Status::unavailable("no server responds")))
}
