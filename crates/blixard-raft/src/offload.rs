//! Where blocking work runs: the log writer, checkpoints and opening.
//!
//! Real nodes use threads. Simulations run the work inline, because thread scheduling is not deterministic.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::{JoinError, spawn_blocking};

/// Where the Raft node's blocking disk I/O runs.
#[derive(Debug, Clone, Default)]
pub enum Offload {
    /// Blocking work runs on separate threads.
    #[default]
    Threads,
    /// Blocking work runs in the calling task, after a simulated delay.
    Inline(Arc<dyn Pace>),
}

/// Provides the durations of blocking disk work in a simulation.
pub trait Pace: Debug + Send + Sync + 'static {
    /// The simulated duration of the next blocking operation.
    fn next(&self) -> Duration;
}

impl Offload {
    /// Runs the work. Fails if it panics or the runtime is shutting down.
    pub(crate) async fn run<T, W>(&self, work: W) -> Result<T, JoinError>
    where
        T: Send + 'static,
        W: FnOnce() -> T + Send + 'static,
    {
        match self {
            Self::Threads => spawn_blocking(work).await,
            Self::Inline(pace) => {
                tokio::time::sleep(pace.next()).await;
                Ok(work())
            }
        }
    }
}
