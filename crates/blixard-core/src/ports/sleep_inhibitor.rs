//! Prevents a host from suspending.

use std::any::Any;
use std::fmt;

use async_trait::async_trait;

/// Blocks all suspend requests until it is dropped.
pub struct InhibitGuard {
    _held: Box<dyn Any + Send>,
}

impl InhibitGuard {
    /// Wraps the implementation's inhibitor lock, which prevents suspend until the guard is dropped.
    pub fn holding(what: impl Any + Send) -> Self {
        Self { _held: Box::new(what) }
    }
}

impl fmt::Debug for InhibitGuard {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("InhibitGuard").finish_non_exhaustive()
    }
}

/// The systemd inhibitor lock, which prevents the host from suspending, could not be taken.
#[derive(Debug, thiserror::Error)]
#[error("cannot prevent this host from suspending: {reason}")]
pub struct InhibitError {
    pub reason: String,
}

/// The service that can prevent this host from suspending.
#[async_trait]
pub trait SleepInhibitor: Send + Sync + 'static {
    /// Takes an inhibitor lock, which prevents the host from suspending.
    async fn keep(&self) -> Result<InhibitGuard, InhibitError>;
}
