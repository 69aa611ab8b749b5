//! The lease watchdog: a separate process that enforces the host's lease deadline even if the daemon hangs or dies.

use blixard_types::lease_watchdog::{LeaseName, Until};

use super::BoxFuture;

/// Why the lease watchdog has not confirmed a deadline.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    /// The lease watchdog's unit is not installed.
    #[error("systemd unit {unit} is not installed on this host")]
    NotInstalled { unit: &'static str },
    /// The lease watchdog's unit failed to start.
    #[error("cannot start {unit}: {reason}")]
    Start { unit: &'static str, reason: String },
    /// The lease deadline could not be sent to the lease watchdog.
    #[error("cannot send the deadline to the lease watchdog")]
    Tell {
        #[source]
        cause: std::io::Error,
    },
    /// The lease deadline was sent, but the lease watchdog did not confirm it.
    #[error("the lease watchdog did not confirm the deadline {until}")]
    Unheard {
        /// The lease deadline that was sent to the lease watchdog.
        until: Until,
    },
}

/// The interface through which a host's daemon sends deadlines to the lease watchdog, the process that kills VMs when
/// the lease expires.
pub trait LeaseWatchdog: Send + Sync + 'static {
    /// Sends the watchdog the deadline at which it must kill all lease-bound VMs, and starts the watchdog if necessary.
    /// Returns the name of the current lease, which changes if the previous one has expired.
    fn hold(&self, until: Until) -> BoxFuture<'_, Result<LeaseName, WatchdogError>>;

    /// Whether the watchdog has confirmed that no deadline of an earlier daemon counts any more. The watchdogs of older
    /// releases never do.
    fn voids_earlier(&self) -> bool {
        false
    }
}
