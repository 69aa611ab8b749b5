//! The leader's background work besides leases and placement, and the driver that starts, cancels and retries it.

use std::sync::Arc;
use std::time::Duration;

use blixard_core::model::ClusterState;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::backoff::Backoff;
use blixard_core::ports::ingress::AcmeClient;
use blixard_core::ports::webhook::Webhook;
use futures_util::StreamExt as _;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::hosts::ConsoleAccess;
use crate::roots::BuildsInFlight;
use crate::{Server, cluster, data, gitops, ingress, notify, secret, status, vm};

const RETRY_MAX: Duration = Duration::from_secs(16);
/// The delays after consecutive failures of a duty.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), RETRY_MAX);

type Work = dyn Fn(Server) -> BoxFuture<'static, Result<(), Status>> + Send + Sync;

/// Work that runs while this server leads. It must tolerate being dropped at any point.
#[derive(Clone)]
pub struct Duty {
    name: &'static str,
    is_needed: fn(&ClusterState) -> bool,
    /// Whether it runs while the cluster is too old to accept changes.
    helps_upgrade: bool,
    work: Arc<Work>,
}

impl Duty {
    /// `work` starts in each term, and again after an error.
    pub fn new<F>(name: &'static str, work: impl Fn(Server) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<(), Status>> + Send + 'static,
    {
        Self {
            name,
            is_needed: |_| true,
            helps_upgrade: false,
            work: Arc::new(move |server| Box::pin(work(server))),
        }
    }

    /// The condition is checked at each change of the state, so it must be cheap.
    #[must_use]
    pub fn only_if(self, is_needed: fn(&ClusterState) -> bool) -> Self {
        Self { is_needed, ..self }
    }

    fn is_due(&self, state: &ClusterState) -> bool {
        (self.helps_upgrade || state.machine_version.is_supported()) && (self.is_needed)(state)
    }

    async fn repeat(self, server: Server) {
        let mut backoff = BACKOFF;
        loop {
            let started = Instant::now();
            let Err(error) = (self.work)(server.clone()).await else { return };
            let reason = status::first_line(&error);
            tracing::info!(duty = self.name, reason, "a duty failed; retrying");
            server.duty_failures.record(self.name, reason, started.elapsed());
            if started.elapsed() > RETRY_MAX {
                backoff = BACKOFF;
            }
            sleep(backoff.next_delay()).await;
        }
    }
}

/// What the duties need besides their server.
pub struct DutyPorts {
    pub builds: BuildsInFlight,
    pub hosts: Arc<dyn ConsoleAccess>,
    pub acme: Arc<dyn AcmeClient>,
    pub webhook: Arc<dyn Webhook>,
    pub keep_generations: usize,
}

/// The daemon adds the cluster's backup, which needs its files.
pub fn all(DutyPorts { builds, hosts, acme, webhook, keep_generations }: DutyPorts) -> Vec<Duty> {
    let mut all = ingress::leader::duties(&hosts, &acme);
    all.extend([
        Duty { helps_upgrade: true, ..Duty::new("members", cluster::leader::run) },
        Duty::new("digest-check", cluster::leader::digest_check::run),
        secret::leader::duty(),
        vm::leader::duty(keep_generations),
        data::leader::upkeep::duty(Arc::clone(&hosts)),
        data::leader::verifications::duty(Arc::clone(&hosts)),
        gitops::leader::duty(builds, Arc::clone(&hosts)),
        notify::leader::duty(hosts, webhook),
    ]);
    all
}

/// Ends with the Raft node, or if a duty panics.
pub async fn run(server: Server, duties: Vec<Duty>) {
    let mut statuses = server.log.raft_statuses();
    let mut changes = server.state.changes();
    let mut tasks = JoinSet::new();
    let mut running: Vec<Option<(u64, AbortHandle)>> = vec![None; duties.len()];
    loop {
        changes.mark_unchanged();
        let raft = server.log.raft_status();
        for (duty, slot) in duties.iter().zip(&mut running) {
            let is_due = raft.leads() && server.state.read(|state| duty.is_due(state));
            if let Some((_, task)) = slot.take_if(|(term, _)| !is_due || *term != raft.term) {
                task.abort();
                server.duty_failures.forget(duty.name);
            }
            if is_due && slot.is_none() {
                server.duty_failures.begin(duty.name);
                *slot = Some((raft.term, tasks.spawn(duty.clone().repeat(server.clone()))));
            }
        }
        tokio::select! {
            biased;
            Some(ended) = tasks.join_next() => if ended.is_err_and(|error| error.is_panic()) { return },
            status = statuses.next() => if status.is_none() { return },
            changed = changes.changed() => if changed.is_err() { return },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HERE};

    #[tokio::test(start_paused = true)]
    async fn duty_backs_off_and_runs_only_on_the_leader() {
        static TRIES: AtomicU32 = AtomicU32::new(0);
        let bench = Bench::elected(None);
        let duty = Duty::new("failing", |_| async {
            TRIES.fetch_add(1, Ordering::Relaxed);
            Err(Status::unavailable("down"))
        });
        let mut driver = Box::pin(run(bench.server.clone(), vec![duty.clone().only_if(|_| false), duty]));
        for (leader, term, tries) in [(HERE.0, 2, 4), (7, 3, 0), (HERE.0, 4, 4)] {
            bench.log.led_by(Some(leader), term).await;
            tokio::time::timeout(Duration::from_secs(10), &mut driver).await.unwrap_err();
            assert_eq!(TRIES.swap(0, Ordering::Relaxed), tries, "term {term}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn duty_is_unproven_at_the_start_of_a_term() {
        let bench = Bench::elected(None);
        let mut driver =
            Box::pin(run(bench.server.clone(), vec![Duty::new("quiet", |_| std::future::pending())]));
        bench.log.led_by(Some(HERE.0), 2).await;
        for (seconds, unproven) in [(30, vec!["quiet"]), (30, Vec::new())] {
            tokio::time::timeout(Duration::from_secs(seconds), &mut driver).await.unwrap_err();
            assert_eq!(bench.server.duty_failures.unproven(), unproven);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn duty_is_reported_while_it_keeps_failing() {
        static TRIES: AtomicU32 = AtomicU32::new(0);
        let bench = Bench::elected(None);
        let duty = Duty::new("flaky", |_| async {
            match TRIES.fetch_add(1, Ordering::Relaxed) {
                attempt @ ..7 => Err(Status::unavailable(format!("attempt {attempt}"))),
                _ => std::future::pending().await,
            }
        });
        let mut driver = Box::pin(run(bench.server.clone(), vec![duty]));
        bench.log.led_by(Some(HERE.0), 2).await;
        for (seconds, error) in [(10, None), (10, Some("attempt 4")), (40, Some("attempt 6")), (40, None)] {
            tokio::time::timeout(Duration::from_secs(seconds), &mut driver).await.unwrap_err();
            assert_eq!(bench.server.duty_failures.lasting().get("flaky").map(String::as_str), error);
        }
    }
}
