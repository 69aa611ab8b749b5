//! HTTP/2 keepalive timeouts. Without keepalives, a peer that vanishes blocks requests until TCP times out after minutes,
//! and a peer that returns is not reached until TCP retransmits.
//!
//! Only the response to a ping stops its timer, and it queues behind the connection's data. So a connection that is
//! expensive to lose, or that carries much data, gets a longer timeout than one that can simply be opened again.

use std::time::Duration;

use tonic::transport::Endpoint;

/// A peer is pinged after this long without traffic.
pub(crate) const INTERVAL: Duration = Duration::from_secs(1);
/// The same for a listener, which pings only to free the connections of callers that have vanished.
pub(crate) const LISTENER_INTERVAL: Duration = Duration::from_secs(10);
const CONTROL_MIN: Duration = Duration::from_secs(1);
const CONTROL_MAX: Duration = Duration::from_secs(5);
/// The shortest keepalive timeout for bulk transfers. TCP doubles its retransmission delay from 200 ms, so a connection
/// can take 6.2 s to recover from a stall of 3 s.
const BULK_MIN: Duration = Duration::from_secs(10);
/// The longest keepalive timeout for bulk transfers. Listeners use it for all connections, because they do not know a
/// connection's kind and need the timeout only to free resources.
pub(crate) const BULK_MAX: Duration = Duration::from_secs(20);

/// How long a caller waits for the response to a ping before it closes the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Keepalive {
    /// The keepalive timeout for Raft messages, heartbeats and short calls. A host must reconnect well within its
    /// lease.
    control: Duration,
    /// The keepalive timeout for bulk transfers, and for streams that are forwarded on behalf of API clients.
    bulk: Duration,
}

impl Default for Keepalive {
    fn default() -> Self {
        Self { control: CONTROL_MIN, bulk: BULK_MIN }
    }
}

impl Keepalive {
    /// The keepalive timeouts for a cluster whose hosts hold leases of this duration.
    pub fn for_lease(lease: Duration) -> Self {
        Self { control: (lease / 6).clamp(CONTROL_MIN, CONTROL_MAX), bulk: lease.clamp(BULK_MIN, BULK_MAX) }
    }

    /// Adapts a timeout that suits nodes in one data centre. It grows with the lease, by at most 4 s.
    pub fn timeout(self, nearby: Duration) -> Duration {
        let scaled = nearby.mul_f64(self.control.div_duration_f64(CONTROL_MIN));
        scaled.min(nearby + self.control.saturating_sub(CONTROL_MIN))
    }

    /// Sets the keepalive timeout for Raft messages, heartbeats and short calls.
    pub fn control(self, endpoint: Endpoint) -> Endpoint {
        endpoint.keep_alive_timeout(self.control)
    }

    /// Sets the keepalive timeout for transfers and forwarded streams.
    pub fn bulk(self, endpoint: Endpoint) -> Endpoint {
        endpoint.keep_alive_timeout(self.bulk)
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::fencing::state::timings::Profile;

    use super::*;

    #[test]
    fn timeouts_follow_fencing_profile() {
        let seconds = |profile: Profile| {
            let keepalive = Keepalive::for_lease(Duration::from_millis(profile.timings().lease_ms));
            (keepalive.control.as_secs(), keepalive.bulk.as_secs())
        };
        assert_eq!(
            [Profile::Fast, Profile::Default, Profile::Relaxed].map(seconds),
            [(1, 10), (1, 10), (5, 20)]
        );
    }
}
