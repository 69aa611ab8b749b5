//! The host's file layout, and where blocking file I/O runs.

use std::io::{Error, ErrorKind, Result};

use blixard_core::host::unit::HostLayout;

/// Where blocking file I/O runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Offload {
    /// File I/O runs on tokio's blocking threads.
    Threads,
    /// File I/O runs in the calling task, which keeps simulations deterministic.
    Inline,
}

/// File system access for the host agent.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Files<'a> {
    pub(crate) layout: &'a HostLayout,
    pub(crate) offload: Offload,
}

impl Files<'_> {
    pub(crate) async fn blocking<T: Send + 'static>(
        self,
        work: impl FnOnce() -> Result<T> + Send + 'static,
    ) -> Result<T> {
        match self.offload {
            Offload::Threads => tokio::task::spawn_blocking(work).await.map_err(Error::other)?,
            Offload::Inline => work(),
        }
    }
}

/// Treats the removal of a file that does not exist as a success.
pub(crate) fn ignore_missing(removed: Result<()>) -> Result<()> {
    removed.or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
}
