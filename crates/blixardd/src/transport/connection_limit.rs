//! Limits connections, in total and per address.
//!
//! When a limit is reached, the oldest connection is evicted and the new one is accepted. Legitimate peers finish
//! quickly, so idle connections are evicted first and cannot lock them out.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Maximum lifetime of a connection whose caller has presented neither a certificate nor a valid token.
const UNAUTHENTICATED_TIMEOUT: Duration = Duration::from_mins(1);

/// Maximum numbers of connections.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    pub total: usize,
    pub per_address: usize,
}

#[derive(Debug)]
pub struct ConnectionLimit {
    limits: Limits,
    taken: Arc<Mutex<Taken>>,
}

#[derive(Debug, Default)]
struct Taken {
    next: u64,
    /// The open connections in order of arrival. Dropping an entry's sender closes its connection.
    slots: BTreeMap<u64, (IpAddr, oneshot::Sender<()>)>,
}

/// Counts one connection against the connection limit until it is dropped.
#[derive(Debug)]
pub struct Slot {
    number: u64,
    taken: Arc<Mutex<Taken>>,
    evicted: oneshot::Receiver<()>,
}

impl ConnectionLimit {
    pub fn new(limits: Limits) -> Self {
        Self { limits, taken: Arc::default() }
    }

    /// Counts a new connection from `from` against the connection limit. If that evicts an older connection, also
    /// returns its address.
    pub fn enter(&self, from: IpAddr) -> (Slot, Option<IpAddr>) {
        let from = address_group(from);
        let mut taken = self.taken.lock();
        let oldest = taken.oldest(from, self.limits);
        let eviction = oldest.and_then(|oldest| taken.slots.remove(&oldest)).map(|(address, _)| address);
        let number = taken.next;
        taken.next += 1;
        let (open, evicted) = oneshot::channel();
        taken.slots.insert(number, (from, open));
        drop(taken);
        (Slot { number, taken: Arc::clone(&self.taken), evicted }, eviction)
    }
}

impl Taken {
    /// The ID of the connection to evict for a new connection from `from`, if a limit is reached.
    fn oldest(&self, from: IpAddr, limits: Limits) -> Option<u64> {
        let mut same_address =
            self.slots.iter().filter(|(_, (address, _))| *address == from).map(|(&number, _)| number);
        let first = same_address.next();
        if first.is_some() && 1 + same_address.count() >= limits.per_address {
            return first;
        }
        if self.slots.len() >= limits.total { self.slots.keys().next().copied() } else { None }
    }
}

impl Slot {
    /// Waits until this connection is evicted to make way for a newer one.
    pub async fn evicted(&mut self) {
        let _ = (&mut self.evicted).await;
    }

    /// Counts an unauthenticated connection until it is evicted or has reached its maximum lifetime.
    pub(crate) async fn hold_unauthenticated(mut self) {
        let _ = tokio::time::timeout(UNAUTHENTICATED_TIMEOUT, self.evicted()).await;
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.taken.lock().slots.remove(&self.number);
    }
}

/// The address that a connection counts against in the per-address limit. An IPv6 /64 counts as one address, because
/// one owner controls all of it.
fn address_group(from: IpAddr) -> IpAddr {
    match from.to_canonical() {
        IpAddr::V4(address) => address.into(),
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn is_evicted(slot: &mut Slot) -> bool {
        slot.evicted().now_or_never().is_some()
    }

    #[test]
    fn per_address_limit_evicts_oldest_of_that_address() {
        let limit = ConnectionLimit::new(Limits { total: 4, per_address: 2 });
        let (mut other, _) = limit.enter(ip("10.0.0.1"));
        let (mut first, _) = limit.enter(ip("10.0.0.2"));
        let (mut second, eviction) = limit.enter(ip("::ffff:10.0.0.2"));
        assert_eq!(eviction, None);
        let (mut third, eviction) = limit.enter(ip("10.0.0.2"));
        assert_eq!(eviction, Some(ip("10.0.0.2")));
        assert_eq!(
            [&mut first, &mut second, &mut third, &mut other].map(is_evicted),
            [true, false, false, false]
        );
    }

    #[test]
    fn total_limit_evicts_oldest_connection() {
        let limit = ConnectionLimit::new(Limits { total: 3, per_address: 2 });
        let mut slots: Vec<Slot> =
            ["10.0.0.1", "10.0.0.2", "fd00::1"].into_iter().map(|from| limit.enter(ip(from)).0).collect();
        let (mut next, eviction) = limit.enter(ip("10.0.0.9"));
        assert_eq!(eviction, Some(ip("10.0.0.1")));
        assert!(is_evicted(&mut slots[0]) && !is_evicted(&mut slots[1]) && !is_evicted(&mut next));
    }

    #[test]
    fn slots_are_reusable_and_counted_per_ipv6_network() {
        let limit = ConnectionLimit::new(Limits { total: 8, per_address: 1 });
        let (slot, _) = limit.enter(ip("fd00::1"));
        drop(slot);
        let (mut slot, eviction) = limit.enter(ip("fd00::2"));
        assert_eq!(eviction, None);
        let (_next, eviction) = limit.enter(ip("fd00::3"));
        assert_eq!(eviction, Some(ip("fd00::")));
        assert!(is_evicted(&mut slot));
    }
}
