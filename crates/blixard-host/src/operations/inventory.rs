//! Tells the cluster which data this host has. Servers accept that from state machine version 11.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::model::command::DataReport;
use blixard_model::VolumeId;

use super::{Operations, REPEAT_DELAY, Worker};
use crate::Host;

/// Lists the shared directories that are the same on all hosts.
pub(super) type Portable = Arc<dyn Fn() -> BTreeSet<String> + Send + Sync>;

/// So many fit into a report with the longest names.
const VOLUMES_PER_REPORT: usize = 12;
/// A network file system may be mounted after the daemon has started.
const MOUNT_INTERVAL: Duration = Duration::from_secs(30);

impl Operations {
    #[must_use]
    pub fn with_portable(self, portable: Portable) -> Self {
        Self { portable: Some(portable), ..self }
    }
}

impl Worker {
    pub(super) async fn report_inventory(self) {
        let Some(portable) = self.host.operations.portable.clone() else { return };
        // The daemon has a session once it has a grant.
        drop(self.host.operations.orders.subscribe().wait_for(Option::is_some).await);
        let mut reported = portable();
        while self.try_report(&DataReport::Portable(reported.clone())).await.is_err() {
            tokio::time::sleep(REPEAT_DELAY).await;
        }
        for some in self.copies.inventory().await.chunks(VOLUMES_PER_REPORT) {
            self.report(&DataReport::Inventory(some.to_vec())).await;
        }
        loop {
            tokio::time::sleep(MOUNT_INTERVAL).await;
            let now = portable();
            if now != reported {
                self.report(&DataReport::Portable(now.clone())).await;
                reported = now;
            }
        }
    }
}

/// An import needs no cluster, so a failure is only logged. The replaced image stays on this host in any case.
pub(crate) async fn report_import(host: &Host, volume: &VolumeId) {
    let Some(copies) = host.operations.copies.clone() else { return };
    let worker = Worker { host: host.clone(), copies };
    if let Err(status) = worker.try_report(&DataReport::Imported(volume.clone())).await {
        tracing::warn!(%volume, error = status.message(), "the imported disk keeps the identity of the data that it replaces");
    }
}
