//! The logs of a builder's failed evaluations and builds.

use std::io;

use async_trait::async_trait;
use blixard_model::DeploymentId;

/// Keeps the newest [`crate::model::FAILED_BUILDS_KEPT`] logs.
#[async_trait]
pub trait BuildLogs: Send + Sync + 'static {
    async fn write(&self, id: DeploymentId, text: String) -> io::Result<()>;

    /// Fails with [`io::ErrorKind::NotFound`] if there is no such log.
    async fn read(&self, id: DeploymentId) -> io::Result<String>;
}
