//! The log's writer thread, or a task in a simulation.
//!
//! It implements group commit: it drains its queue, makes all writes durable with one commit, and only then responds.
//! After a failure it rejects all writes and never retries, because a failed fsync may have silently lost earlier
//! writes.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use openraft::storage::IOFlushed;
use tokio::sync::{mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::engine::{EngineError, LogEngine, Slot, Write};
use super::tail::Tail;
use crate::offload::{Offload, Pace};
use crate::record;
use crate::stop::StopCause;
use crate::types::TypeConfig;

/// Capacity of the Raft log writer's job queue. openraft puts up to 4,096 entries into one append, so this is more than
/// a second of the fastest disk. When the queue is full, openraft waits.
const QUEUE_JOBS: usize = 256;

/// A request to the background writer of the Raft log.
pub(crate) enum Job {
    /// Appends Raft log entries up to the index `last`; the callback is called once they are durable.
    Append { writes: Vec<Write>, last: u64, done: IOFlushed<TypeConfig> },
    /// A write to the Raft log whose caller waits until it is on disk.
    Wait { write: Write, done: oneshot::Sender<Result<(), io::Error>> },
    /// Raft log writes that keep their place in the queue, but are written to disk only with the next batch.
    Later(Vec<Write>),
}

/// The Raft log's running background writer. When the last sender is dropped, it writes what is queued and exits.
#[derive(Debug)]
pub(crate) enum WriterHandle {
    Thread(std::thread::JoinHandle<()>),
    Task(tokio::task::JoinHandle<()>),
}

impl WriterHandle {
    /// Waits for the Raft log's background writer to exit.
    pub(crate) async fn ended(self) {
        let is_clean = match self {
            Self::Thread(thread) => spawn_blocking(move || thread.join().is_ok()).await.unwrap_or(false),
            Self::Task(task) => task.await.is_ok(),
        };
        if !is_clean {
            tracing::error!("the log writer did not exit cleanly");
        }
    }
}

/// Starts the background writer of the Raft log.
pub(crate) fn start(
    engine: Arc<dyn LogEngine>,
    tail: Arc<Tail>,
    stop: StopCause,
    offload: &Offload,
) -> io::Result<(mpsc::Sender<Job>, WriterHandle)> {
    let (sender, jobs) = mpsc::channel(QUEUE_JOBS);
    let writer = Writer { engine, tail, stop, pending: Vec::new(), last: 0, failed: false };
    let handle = match offload {
        Offload::Threads => {
            let thread = std::thread::Builder::new().name("blixard-log".to_owned());
            WriterHandle::Thread(thread.spawn(move || writer.run(jobs))?)
        }
        Offload::Inline(pace) => {
            let run = writer.run_inline(jobs, Arc::clone(pace));
            #[expect(clippy::disallowed_methods, reason = "the handle is kept with its owner")]
            WriterHandle::Task(tokio::task::spawn(run))
        }
    };
    Ok((sender, handle))
}

struct Writer {
    engine: Arc<dyn LogEngine>,
    tail: Arc<Tail>,
    stop: StopCause,
    /// The log writes that the next disk commit will contain.
    pending: Vec<Write>,
    /// The index of the last Raft log entry in `pending`.
    last: u64,
    failed: bool,
}

/// A caller to notify when its batch of log writes is on disk.
enum Waiter {
    Append { last: u64, done: IOFlushed<TypeConfig> },
    Write { done: oneshot::Sender<Result<(), io::Error>> },
}

impl Writer {
    fn run(mut self, mut jobs: mpsc::Receiver<Job>) {
        let mut batch = Vec::with_capacity(QUEUE_JOBS);
        while jobs.blocking_recv_many(&mut batch, QUEUE_JOBS) > 0 {
            self.write(&mut batch);
        }
        self.finish();
    }

    /// Runs the log writer as an async task, for simulations. As with the real thread, jobs queue up during the disk
    /// delay and are lost in a crash.
    async fn run_inline(mut self, mut jobs: mpsc::Receiver<Job>, pace: Arc<dyn Pace>) {
        let mut batch = Vec::with_capacity(QUEUE_JOBS);
        while jobs.recv_many(&mut batch, QUEUE_JOBS).await > 0 {
            tokio::time::sleep(pace.next()).await;
            self.write(&mut batch);
        }
        self.finish();
    }

    fn write(&mut self, batch: &mut Vec<Job>) {
        let mut waiters = Vec::new();
        for job in batch.drain(..) {
            self.take(job, &mut waiters);
        }
        if !waiters.is_empty() {
            self.take_committed();
            self.commit();
            for waiter in waiters {
                self.answer(waiter);
            }
        }
    }

    fn finish(&mut self) {
        self.take_committed();
        if !self.pending.is_empty() {
            self.commit();
        }
    }

    fn take(&mut self, job: Job, waiters: &mut Vec<Waiter>) {
        match job {
            Job::Append { mut writes, last, done } => {
                self.pending.append(&mut writes);
                self.last = last;
                waiters.push(Waiter::Append { last, done });
            }
            Job::Wait { write, done } => {
                self.pending.push(write);
                waiters.push(Waiter::Write { done });
            }
            Job::Later(mut writes) => self.pending.append(&mut writes),
        }
    }

    fn take_committed(&mut self) {
        if let Some(id) = self.tail.new_committed(self.last) {
            let slot = Slot::Committed;
            let record = record::encode_log_id(slot.key(), &id);
            self.pending.push(Write::Note { slot, record });
        }
    }

    fn commit(&mut self) {
        if !self.failed {
            // Catch panics, because a panic in the log writer's thread would leave all waiting callers without a
            // response.
            let committed = catch_unwind(AssertUnwindSafe(|| self.engine.commit(&self.pending)));
            if let Err(error) = committed.unwrap_or(Err(EngineError::Panicked)) {
                self.failed = true;
                self.stop.fail(&error);
            }
            self.tail.count_commit();
        }
        self.pending.clear();
    }

    fn answer(&self, waiter: Waiter) {
        match waiter {
            Waiter::Append { last, done } => {
                if !self.failed {
                    self.tail.durable_to(last);
                }
                done.io_completed(self.outcome());
            }
            // Ignore a failed send: the caller that requested the write may have been cancelled.
            Waiter::Write { done } => drop(done.send(self.outcome())),
        }
    }

    fn outcome(&self) -> Result<(), io::Error> {
        if self.failed { Err(io::Error::other(self.stop.or(&"the log has failed"))) } else { Ok(()) }
    }
}
