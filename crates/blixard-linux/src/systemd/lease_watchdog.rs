//! Implements [`LeaseWatchdog`]: sends deadlines as datagrams, and starts the lease watchdog's unit when needed.
//!
//! A deadline only counts once the lease watchdog has confirmed it in its status file.
//!
//! ```text
//! deadline ─▶ socket exists? ─ yes ─▶ confirmed in the status file? ─ yes ─▶ held
//!                   │ no                       └ timeout ─▶ error
//!                   └─▶ start the unit, and resend until confirmed
//! ```
//! Deadlines are absolute instants, so a duplicated or delayed message cannot extend the lease (lease rule R4).

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::backoff::Backoff;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_model::lease_watchdog::{
    LeaseName, Order, Until, WATCHDOG_DAEMON, WATCHDOG_SOCKET, WATCHDOG_STATUS, WatchdogStatus,
};
use blixard_model::unit::LEASE_UNIT;

use super::bus::Bus;
use super::error::CallError;
use super::manager::Systemd;

/// How long a running lease watchdog may take to confirm a new deadline. It has real-time priority.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// How long a newly started lease watchdog may take to confirm its first deadline. Its unit times out after 3 s.
const START_TIMEOUT: Duration = Duration::from_millis(2500);

const POLL_MIN: Duration = Duration::from_millis(1);
const POLL_MAX: Duration = Duration::from_millis(20);

/// A client of this host's lease watchdog, the process that kills the host's VMs when its lease expires.
#[derive(Debug, Clone)]
pub struct SystemdWatchdog {
    bus: Arc<Bus>,
    /// This daemon's number in its orders: the boot time at which the client was created, in microseconds.
    daemon: u64,
    voids_earlier: Arc<AtomicBool>,
}

impl SystemdWatchdog {
    /// Creates a client of the lease watchdog that shares the D-Bus connection of `systemd`.
    pub fn new(systemd: &Systemd) -> Self {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Boottime);
        let daemon = u64::try_from(now.tv_sec * 1_000_000 + now.tv_nsec / 1000).unwrap_or_default();
        Self { bus: systemd.bus(), daemon, voids_earlier: Arc::default() }
    }

    /// A watchdog keeps running through an upgrade, and that of an older release ignores an order with a number.
    fn send(&self, until: Until) -> Result<Delivery, WatchdogError> {
        let daemon = Path::new(WATCHDOG_DAEMON).exists().then_some(self.daemon);
        send_deadline(Path::new(WATCHDOG_SOCKET), Order { until, daemon })
    }

    async fn begin(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        let failed = |reason: String| WatchdogError::Start { unit: LEASE_UNIT, reason };
        let link = self.bus.link().map_err(|error| failed(error.to_string()))?;
        // Do not wait for the start job: it only completes after the lease watchdog has received its first deadline.
        match link.start(LEASE_UNIT).await {
            Ok(_) => {}
            Err(CallError::NoSuchUnit) => return Err(WatchdogError::NotInstalled { unit: LEASE_UNIT }),
            Err(error) => return Err(failed(error.reason())),
        }
        let confirmed = async {
            loop {
                if let Delivery::Sent = self.send(until)?
                    && let Ok(lease) = confirmed(Path::new(WATCHDOG_STATUS), until, POLL_MAX).await
                {
                    return Ok(lease);
                }
                tokio::time::sleep(POLL_MIN).await;
            }
        };
        tokio::time::timeout(START_TIMEOUT, confirmed).await.unwrap_or(Err(WatchdogError::Unheard { until }))
    }
}

#[async_trait]
impl LeaseWatchdog for SystemdWatchdog {
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        let lease = match self.send(until)? {
            Delivery::Sent => confirmed(Path::new(WATCHDOG_STATUS), until, CONFIRM_TIMEOUT).await?,
            Delivery::NoListener => self.begin(until).await?,
        };
        if !self.voids_earlier() {
            let number = tokio::fs::read_to_string(WATCHDOG_DAEMON).await.unwrap_or_default();
            self.voids_earlier.store(number == format!("{}\n", self.daemon), Ordering::Relaxed);
        }
        Ok(lease)
    }

    fn voids_earlier(&self) -> bool {
        self.voids_earlier.load(Ordering::Relaxed)
    }
}

#[derive(Debug)]
enum Delivery {
    Sent,
    /// No lease watchdog process is listening on the socket for deadlines.
    NoListener,
}

/// Sends a deadline to the lease watchdog. Never blocks, because a stopped lease watchdog does not drain its queue.
fn send_deadline(socket: &Path, order: Order) -> Result<Delivery, WatchdogError> {
    let sent = UnixDatagram::unbound().and_then(|from| {
        from.set_nonblocking(true)?;
        from.send_to(order.to_string().as_bytes(), socket)
    });
    match sent {
        Ok(_) => Ok(Delivery::Sent),
        Err(cause) if matches!(cause.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
            Ok(Delivery::NoListener)
        }
        Err(cause) => Err(WatchdogError::Tell { cause }),
    }
}

/// Waits until the lease watchdog's status file confirms the deadline.
async fn confirmed(status: &Path, until: Until, limit: Duration) -> Result<LeaseName, WatchdogError> {
    let look = async {
        let mut backoff = Backoff::new(POLL_MIN, POLL_MAX);
        loop {
            let text = tokio::fs::read_to_string(status).await.unwrap_or_default();
            // An unparsable status file means that no lease watchdog is running yet.
            if let Ok(WatchdogStatus { lease, until: held }) = text.parse()
                && covers(held, until)
            {
                return LeaseName(lease);
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    };
    tokio::time::timeout(limit, look).await.map_err(|_| WatchdogError::Unheard { until })
}

/// Whether the deadline `held`, which the lease watchdog confirmed, satisfies the requested deadline `order`.
fn covers(held: Until, order: Until) -> bool {
    match (held, order) {
        (Until::Endless, Until::Endless) => true,
        (Until::At(held), Until::At(order)) => held >= order,
        (Until::At(_), Until::Endless) | (Until::Endless, Until::At(_)) => false,
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn confirmation_needs_same_kind_and_no_earlier_deadline() {
        assert!(covers(Until::At(9), Until::At(9)) && covers(Until::At(10), Until::At(9)));
        assert!(!covers(Until::At(8), Until::At(9)));
        assert!(covers(Until::Endless, Until::Endless));
        // An endless lease does not confirm a finite deadline.
        assert!(!covers(Until::Endless, Until::At(9)) && !covers(Until::At(9), Until::Endless));
    }

    #[tokio::test]
    async fn unconfirmed_deadline_times_out() {
        let dir = tempfile::tempdir().unwrap();
        let status = dir.path().join("status");
        std::fs::write(&status, "7-1 until 8").unwrap();
        let unconfirmed = confirmed(&status, Until::At(9), POLL_MAX).await.unwrap_err();
        assert_matches!(unconfirmed, WatchdogError::Unheard { until: Until::At(9) }, "{unconfirmed}");
        std::fs::write(&status, "7-1 until 9").unwrap();
        assert_eq!(
            confirmed(&status, Until::At(9), Duration::from_mins(1)).await.unwrap(),
            LeaseName("7-1".into())
        );
    }

    #[test]
    fn missing_watchdog_differs_from_stopped_watchdog() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("socket");
        let send_deadline = |socket, until| send_deadline(socket, Order { until, daemon: None });
        assert_matches!(send_deadline(&socket, Until::Endless), Ok(Delivery::NoListener));
        let watchdog = UnixDatagram::bind(&socket).unwrap();
        assert_matches!(send_deadline(&socket, Until::Endless), Ok(Delivery::Sent));
        let full = (0..10_000).find_map(|_| send_deadline(&socket, Until::At(1)).err()).unwrap();
        assert_matches!(full, WatchdogError::Tell { .. }, "{full}");
        drop(watchdog);
        assert_matches!(send_deadline(&socket, Until::Endless), Ok(Delivery::NoListener));
    }
}
