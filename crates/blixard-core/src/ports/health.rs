//! Health checks of services in a guest.

use blixard_types::spec::Check;

use super::BoxFuture;

/// A failed health check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{check} failed: {reason}")]
pub struct CheckFailure {
    /// A description of the health check that failed.
    pub check: String,
    pub reason: String,
}

/// Runs health checks.
pub trait HealthProbe: Send + Sync + 'static {
    /// Runs one health check once, with a timeout of a few seconds.
    fn check(&self, check: Check) -> BoxFuture<'_, Result<(), CheckFailure>>;
}
