//! The logs of a builder's failed evaluations and builds.

use std::io;

use blixard_model::DeploymentId;

use super::BoxFuture;

/// Keeps the newest [`crate::model::FAILED_BUILDS_KEPT`] logs.
pub trait BuildLogs: Send + Sync + 'static {
    fn write(&self, id: DeploymentId, text: String) -> BoxFuture<'_, io::Result<()>>;

    /// Fails with [`io::ErrorKind::NotFound`] if there is no such log.
    fn read(&self, id: DeploymentId) -> BoxFuture<'_, io::Result<String>>;
}
