//! The evaluations whose results still need their checks. Checks wait while any evaluation runs.

use std::collections::{BTreeSet, VecDeque};

use blixard_core::ports::nix::LockedSource;
use tokio::sync::watch;

use crate::evaluate::Wanted;

const JOBS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Job {
    pub(super) flake_id: String,
    pub(super) source: LockedSource,
    pub(super) vms: Vec<Wanted>,
    pub(super) is_preview: bool,
}

#[derive(Debug, Default)]
struct State {
    /// Newest first.
    jobs: VecDeque<Job>,
    /// Newest first.
    finished: VecDeque<Job>,
    evaluations: usize,
}

#[derive(Debug, Default)]
pub(crate) struct Queue(watch::Sender<State>);

/// Holds up the checks until it is dropped.
pub(crate) struct Pause<'a>(&'a Queue);

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.evaluations -= 1);
    }
}

impl Queue {
    pub(crate) fn pause(&self) -> Pause<'_> {
        self.0.send_modify(|state| state.evaluations += 1);
        Pause(self)
    }

    /// A job replaces the earlier checks of its VMs, but a preview never replaces those of a deployment.
    pub(super) fn add(&self, job: Job) {
        self.0.send_modify(|state| {
            let vms: BTreeSet<_> = job.vms.iter().collect();
            for earlier in &mut state.jobs {
                if earlier.flake_id == job.flake_id && (earlier.is_preview || !job.is_preview) {
                    earlier.vms.retain(|vm| !vms.contains(vm));
                }
            }
            state.jobs.retain(|earlier| !earlier.vms.is_empty());
            state.jobs.push_front(job);
            state.jobs.truncate(JOBS_MAX);
        });
    }

    /// Adds a job, unless the same checks have finished.
    pub(super) fn resume(&self, job: Job) {
        let is_same = |other: &Job| {
            other.flake_id == job.flake_id && other.source == job.source && other.vms == job.vms
        };
        let is_finished = self.0.borrow().finished.iter().any(is_same);
        if !is_finished {
            self.add(job);
        }
    }

    /// Runs `work` on the newest job, which stays queued. An evaluation cancels the work, and it starts again afterwards.
    pub(super) async fn work_on<T, F: Future<Output = T>>(&self, work: impl Fn(Job) -> F) -> (Job, T) {
        let mut state = self.0.subscribe();
        loop {
            let ready = state.wait_for(|state| state.evaluations == 0 && !state.jobs.is_empty()).await;
            let Some(job) = ready.ok().and_then(|state| state.jobs.front().cloned()) else { continue };
            let interrupted = async { drop(state.wait_for(|state| state.evaluations > 0).await) };
            tokio::select! {
                biased;
                () = interrupted => {}
                result = work(job.clone()) => return (job, result),
            }
        }
    }

    /// Returns the number of jobs that are left.
    pub(super) fn remove(&self, job: &Job) -> usize {
        self.0.send_modify(|state| {
            state.jobs.retain(|other| other != job);
            state.finished.push_front(job.clone());
            state.finished.truncate(JOBS_MAX);
        });
        self.0.borrow().jobs.len()
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;
    use crate::testing::locked_source;

    fn job(flake: &str, names: &str, is_preview: bool) -> Job {
        let vms = names.chars().map(|name| Wanted { output: None, name: name.into(), guest: None }).collect();
        Job { flake_id: flake.to_owned(), source: locked_source(), vms, is_preview }
    }

    #[test]
    fn preview_does_not_replace_the_checks_of_a_deployment() {
        let queue = Queue::default();
        for (flake, names, is_preview) in
            [("x", "a", true), ("y", "ab", false), ("y", "bc", true), ("y", "a", false), ("y", "bc", true)]
        {
            queue.add(job(flake, names, is_preview));
        }
        let expected =
            [job("y", "bc", true), job("y", "a", false), job("y", "b", false), job("x", "a", true)];
        assert_eq!(queue.0.borrow().jobs, expected);
    }

    #[test]
    fn only_unfinished_checks_are_resumed() {
        let queue = Queue::default();
        queue.remove(&job("x", "a", true));
        queue.resume(job("x", "a", false));
        queue.resume(job("x", "ab", false));
        assert_eq!(queue.0.borrow().jobs, [job("x", "ab", false)]);
    }

    #[tokio::test]
    async fn evaluation_cancels_the_work_and_the_newest_job_follows() {
        let queue = Queue::default();
        queue.add(job("slow", "a", true));
        let work = async |job: Job| {
            if job.flake_id == "slow" {
                std::future::pending::<()>().await;
            }
        };
        let mut working = Box::pin(queue.work_on(work));
        assert!(working.as_mut().now_or_never().is_none());
        let pause = queue.pause();
        queue.add(job("quick", "a", true));
        assert!(working.as_mut().now_or_never().is_none());
        drop(pause);
        let (done, ()) = working.now_or_never().unwrap();
        assert_eq!((done.flake_id.as_str(), queue.remove(&done)), ("quick", 1));
    }
}
