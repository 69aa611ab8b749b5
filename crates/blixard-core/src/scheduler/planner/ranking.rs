//! An LRU cache of host rankings, one for each set of VM requirements.

use std::collections::BTreeMap;

use crate::scheduler::choose::HostOrder;
use crate::scheduler::requirements::Requirement;

/// Number of cached host rankings. Each is updated whenever a host's usage changes, and rebuilding one scans every
/// host.
const ORDERS_KEPT: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Orders {
    orders: BTreeMap<Requirement, (HostOrder, u64)>,
    lookups: u64,
}

impl Orders {
    /// The host ranking for a set of VM requirements. `fill` builds it if it is not cached.
    pub(super) fn get(&mut self, requirement: &Requirement, fill: impl FnOnce(&mut HostOrder)) -> &HostOrder {
        self.lookups += 1;
        if !self.orders.contains_key(requirement) {
            self.make_room();
            let mut order = HostOrder::default();
            fill(&mut order);
            self.orders.insert(requirement.clone(), (order, self.lookups));
        }
        let (order, last_use) = self.orders.entry(requirement.clone()).or_default();
        *last_use = self.lookups;
        order
    }

    fn make_room(&mut self) {
        if self.orders.len() < ORDERS_KEPT {
            return;
        }
        let oldest =
            self.orders.iter().min_by_key(|(_, (_, last_use))| *last_use).map(|(key, _)| key.clone());
        if let Some(oldest) = oldest {
            self.orders.remove(&oldest);
        }
    }

    pub(super) fn update(&mut self, mut change: impl FnMut(&Requirement, &mut HostOrder)) {
        self.orders.iter_mut().for_each(|(requirement, (order, _))| change(requirement, order));
    }
}
