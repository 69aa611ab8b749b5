//! The lease watchdog: a separate process that enforces the host's lease deadline even if the daemon hangs or dies.

use async_trait::async_trait;
use blixard_model::lease_watchdog::{LeaseName, Until};

/// Why the lease watchdog has not confirmed a deadline.
#[derive(Debug, thiserror::Error)]
pub enum WatchdogError {
    #[error("systemd unit {unit} is not installed on this host")]
    NotInstalled { unit: &'static str },
    #[error("cannot start {unit}: {reason}")]
    Start { unit: &'static str, reason: String },
    #[error("cannot send the deadline to the lease watchdog")]
    Tell {
        #[source]
        cause: std::io::Error,
    },
    #[error("the lease watchdog did not confirm the deadline {until}")]
    Unheard { until: Until },
}

/// The interface through which a host's daemon sends deadlines to the lease watchdog, the process that kills VMs when
/// the lease expires.
#[async_trait]
pub trait LeaseWatchdog: Send + Sync + 'static {
    /// Sends the watchdog the deadline at which it must kill all lease-bound VMs, and starts the watchdog if necessary.
    /// Returns the name of the current lease, which changes if the previous one has expired.
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError>;

    /// Whether the watchdog has confirmed that no deadline of an earlier daemon counts any more. The watchdogs of older
    /// releases never do.
    fn voids_earlier(&self) -> bool {
        false
    }
}
