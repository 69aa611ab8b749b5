//! Health checks of services in a guest.

use async_trait::async_trait;
use blixard_model::definition::Check;

/// A failed health check.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{check} failed: {reason}")]
pub struct CheckFailure {
    /// A description of the health check that failed.
    pub check: String,
    pub reason: String,
}

/// How a health check has passed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CheckPass {
    Answered,
    /// The guest has only redirected to HTTPS, and the check does not expect that status by name.
    RedirectedToHttps,
}

/// Runs health checks.
#[async_trait]
pub trait HealthProbe: Send + Sync + 'static {
    /// Runs one health check once, with a timeout of a few seconds.
    async fn check(&self, check: Check) -> Result<CheckPass, CheckFailure>;
}
