//! The errors of the servers' wall clocks.

use std::collections::BTreeMap;
use std::sync::Arc;

use blixard_model::NodeId;
use parking_lot::Mutex;

const DAY_MS: i64 = 24 * 3_600_000;
/// The errors that a fault chooses from. 0 corrects a clock.
pub(crate) const ERRORS_MS: [i64; 6] = [0, 0, 30 * DAY_MS, -30 * DAY_MS, 120_000, -120_000];

/// Clones share the same errors.
#[derive(Debug, Clone, Default)]
pub(crate) struct WallClocks(Arc<Mutex<BTreeMap<NodeId, i64>>>);

impl WallClocks {
    pub(crate) fn set(&self, node: NodeId, ahead_ms: i64) {
        self.0.lock().insert(node, ahead_ms);
    }

    pub(crate) fn ahead_ms(&self, node: NodeId) -> i64 {
        self.0.lock().get(&node).copied().unwrap_or_default()
    }
}
