//! Runs a Raft node's async tasks on the caller's runtime or on a dedicated thread.
//!
//! Tasks that openraft spawns stay on the runtime of its core task.

use std::future::Future;
use std::io;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::task::{JoinError, spawn_blocking};

/// Which async runtime a Raft node's tasks run on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Place {
    /// The Raft node's tasks run on the caller's runtime and clock, as a simulation requires.
    #[default]
    Caller,
    /// The Raft node's tasks run on a dedicated thread, where switching between tasks is cheaper than between threads.
    OwnThread,
}

/// The async runtime of one Raft node.
#[derive(Debug)]
pub(crate) struct RaftRuntime(Option<OwnThread>);

#[derive(Debug)]
struct OwnThread {
    handle: Handle,
    stop: oneshot::Sender<()>,
    thread: thread::JoinHandle<()>,
}

impl RaftRuntime {
    pub(crate) fn open(place: Place) -> io::Result<Self> {
        match place {
            Place::Caller => Ok(Self(None)),
            Place::OwnThread => own_thread().map(|thread| Self(Some(thread))),
        }
    }

    /// Runs `work` on this runtime, together with the tasks that it spawns.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T> + Send + 'static) -> Result<T, JoinError>
    where
        T: Send + 'static,
    {
        match &self.0 {
            None => Ok(work.await),
            Some(thread) => thread.handle.spawn(work).await,
        }
    }

    /// Starts a task that ends by itself when the Raft node stops.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.as_ref().map_or_else(Handle::current, |thread| thread.handle.clone()).spawn(task);
    }

    /// Stops the Raft node's thread and drops its remaining tasks.
    pub(crate) async fn end(self) {
        let Some(OwnThread { stop, thread, .. }) = self.0 else { return };
        drop(stop);
        let joined = spawn_blocking(move || thread.join()).await;
        if !matches!(joined, Ok(Ok(()))) {
            tracing::error!("the Raft thread did not stop cleanly");
        }
    }
}

fn own_thread() -> io::Result<OwnThread> {
    let runtime = Builder::new_current_thread().enable_all().build()?;
    let handle = runtime.handle().clone();
    let (stop, stopped) = oneshot::channel::<()>();
    let run = move || {
        // Block until the sender is dropped, which is the signal to stop this thread. Nothing is ever sent.
        runtime.block_on(stopped).ok();
        // Do not wait for tasks, which may be blocked on a hung disk.
        runtime.shutdown_background();
    };
    let thread = thread::Builder::new().name("blixard-raft".to_owned()).spawn(run)?;
    Ok(OwnThread { handle, stop, thread })
}
