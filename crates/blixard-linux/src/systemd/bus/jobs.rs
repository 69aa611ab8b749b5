//! Delivers the results of systemd jobs to their waiters.
//!
//! systemd may announce the end of a job before the caller has read the job's path from the reply. A waiter therefore
//! registers for its unit before the call, buffers events, and matches the path afterwards.
//!
//! ```text
//! expect(unit) ──call──▶ path known ──▶ Ended(result) │ SignalsLost (query the job) │ Closed
//! ```

use parking_lot::Mutex;
use tokio::sync::mpsc;

/// An event for a task that waits for a systemd job.
#[derive(Debug, Clone, PartialEq, Eq)]
enum WaiterEvent {
    Ended { job: String, result: String },
    SignalsLost,
}

/// The result of waiting for a systemd job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum JobEvent {
    Ended(String),
    /// D-Bus signals were lost, so the end of the systemd job may have been missed.
    SignalsLost,
    /// The D-Bus connection is closed.
    Closed,
}

/// A registration to receive the events of one systemd unit's jobs. Drop it to unregister.
#[derive(Debug)]
pub(crate) struct Ticket {
    // Events about the unit's systemd jobs. The channel is unbounded, but only holds the jobs that end during one call.
    events: mpsc::UnboundedReceiver<WaiterEvent>,
}

impl Ticket {
    /// Waits for an event that concerns the systemd job with the D-Bus object path `path`.
    pub(crate) async fn wait_for_job(&mut self, path: &str) -> JobEvent {
        loop {
            match self.events.recv().await {
                Some(WaiterEvent::Ended { job, result }) if job == path => return JobEvent::Ended(result),
                Some(WaiterEvent::Ended { .. }) => {}
                Some(WaiterEvent::SignalsLost) => return JobEvent::SignalsLost,
                None => return JobEvent::Closed,
            }
        }
    }
}

#[derive(Debug)]
struct Waiter {
    unit: String,
    events: mpsc::UnboundedSender<WaiterEvent>,
}

/// The tasks that wait for systemd jobs to end on one D-Bus connection; `None` once the connection is closed.
#[derive(Debug)]
pub(crate) struct Jobs(Mutex<Option<Vec<Waiter>>>);

impl Jobs {
    pub(crate) fn new() -> Self {
        Self(Mutex::new(Some(Vec::new())))
    }

    /// Registers for events about this unit's systemd jobs. Call it before creating the job.
    pub(crate) fn expect(&self, unit: &str) -> Ticket {
        let (sender, events) = mpsc::unbounded_channel();
        if let Some(waiters) = self.0.lock().as_mut() {
            waiters.push(Waiter { unit: unit.to_owned(), events: sender });
        }
        Ticket { events }
    }

    pub(crate) fn ended(&self, unit: &str, job: &str, result: &str) {
        let ended = WaiterEvent::Ended { job: job.to_owned(), result: result.to_owned() };
        self.notify(|waiter| waiter.unit == unit, &ended);
    }

    /// Notifies all tasks that wait for a systemd job that D-Bus signals may have been lost.
    pub(crate) fn signals_lost(&self) {
        self.notify(|_| true, &WaiterEvent::SignalsLost);
    }

    /// Fails all current and future waits for systemd jobs.
    pub(crate) fn close(&self) {
        *self.0.lock() = None;
    }

    fn notify(&self, concerns: impl Fn(&Waiter) -> bool, events: &WaiterEvent) {
        if let Some(waiters) = self.0.lock().as_mut() {
            waiters.retain(|waiter| {
                let is_waiting = !waiter.events.is_closed();
                is_waiting && (!concerns(waiter) || waiter.events.send(events.clone()).is_ok())
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn done() -> JobEvent {
        JobEvent::Ended("done".to_owned())
    }

    #[tokio::test]
    async fn early_job_end_is_buffered() {
        let jobs = Jobs::new();
        let mut ticket = jobs.expect("a.service");
        jobs.ended("a.service", "/job/1", "done");
        assert_eq!(ticket.wait_for_job("/job/1").await, done());
    }

    #[tokio::test]
    async fn other_jobs_of_same_unit_are_ignored() {
        let jobs = Jobs::new();
        let mut ticket = jobs.expect("a.service");
        jobs.ended("a.service", "/job/1", "canceled");
        jobs.ended("b.service", "/job/2", "failed");
        jobs.ended("a.service", "/job/2", "done");
        assert_eq!(ticket.wait_for_job("/job/2").await, done());
    }

    #[tokio::test]
    async fn all_waiters_receive_job_end() {
        let jobs = Jobs::new();
        let (mut first, mut other) = (jobs.expect("a.service"), jobs.expect("a.service"));
        jobs.ended("a.service", "/job/1", "done");
        assert_eq!(first.wait_for_job("/job/1").await, done());
        assert_eq!(other.wait_for_job("/job/1").await, done());
    }

    #[tokio::test]
    async fn job_end_is_delivered_after_signal_loss() {
        let jobs = Jobs::new();
        let mut ticket = jobs.expect("a.service");
        jobs.signals_lost();
        assert_eq!(ticket.wait_for_job("/job/1").await, JobEvent::SignalsLost);
        jobs.ended("a.service", "/job/1", "done");
        assert_eq!(ticket.wait_for_job("/job/1").await, done());
    }

    #[tokio::test]
    async fn closed_connection_fails_all_waiters() {
        let jobs = Jobs::new();
        let mut before = jobs.expect("a.service");
        jobs.close();
        let mut after = jobs.expect("a.service");
        assert_eq!(before.wait_for_job("/job/1").await, JobEvent::Closed);
        assert_eq!(after.wait_for_job("/job/1").await, JobEvent::Closed);
    }

    #[test]
    fn dropped_waiter_is_removed() {
        let jobs = Jobs::new();
        drop(jobs.expect("a.service"));
        jobs.ended("b.service", "/job/1", "done");
        assert!(jobs.0.lock().as_ref().unwrap().is_empty());
    }
}
