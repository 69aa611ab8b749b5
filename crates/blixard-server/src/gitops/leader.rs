//! The leader has a builder poll each repository: at its interval, on request, and after an interrupted build.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use blixard_api::hint::hint_of;
use blixard_api::v1::PollGitopsRequest;
use blixard_api::v1::gitops_peer_service_client::GitopsPeerServiceClient;
use blixard_core::gitops::state::{AttemptStage, Obstacle, Tracker};
use blixard_model::{GitopsName, Revision};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use tokio::time::{Instant, sleep, timeout_at};
use tonic::{Code, Status};

use crate::builders::LastBuilder;
use crate::deploy::failure::summary;
use crate::hosts::ConsoleAccess;
use crate::leader::duties::{BACKOFF, Duty};
use crate::roots::BuildsInFlight;
use crate::{Server, gitops, status};

/// What the last poll has covered.
#[derive(Debug, Clone, Copy)]
struct Polled {
    at: Instant,
    round: Revision,
    request: u64,
}

/// When the next poll is due. `None` while only a change of the state can make it so.
fn due(tracker: &Tracker, last: Option<Polled>, now: Instant) -> Option<Instant> {
    let is_requested = tracker.requests.is_pending();
    if tracker.pause.is_some() {
        return None;
    }
    if tracker.is_deploying() {
        // One poll finds out whether a request is for the commit that is being rolled out.
        return (is_requested && last.is_none_or(|last| last.request < tracker.requests.last)).then_some(now);
    }
    let is_interrupted = tracker.stage() == Some(&AttemptStage::Building) && tracker.obstacle.is_none();
    let last = last.filter(|last| last.round == tracker.round && !is_requested && !is_interrupted);
    Some(last.map_or(now, |last| last.at + Duration::from_millis(tracker.policy.interval_ms)))
}

pub(crate) fn duty(builds: BuildsInFlight, hosts: Arc<dyn ConsoleAccess>) -> Duty {
    Duty::new("gitops", move |server| follow_all(server, builds.clone(), Arc::clone(&hosts)))
        .only_if(|state| !state.gitops.is_empty())
}

async fn follow_all(
    server: Server,
    builds: BuildsInFlight,
    hosts: Arc<dyn ConsoleAccess>,
) -> Result<(), Status> {
    let mut changes = server.state.changes();
    let builders = LastBuilder::default();
    let mut followed = BTreeSet::new();
    let mut followers = FuturesUnordered::new();
    loop {
        changes.mark_unchanged();
        let new: Vec<_> = server
            .state
            .read(|state| state.gitops.keys().filter(|name| !followed.contains(*name)).cloned().collect());
        for name in new {
            followed.insert(name.clone());
            followers.push(follow(&server, &builds, &hosts, &builders, name));
        }
        tokio::select! {
            changed = changes.changed() => if changed.is_err() { return Ok(()) },
            Some(name) = followers.next() => drop(followed.remove(&name)),
        }
    }
}

/// Returns the name once the repository is no longer declared.
async fn follow(
    server: &Server,
    builds: &BuildsInFlight,
    hosts: &Arc<dyn ConsoleAccess>,
    builders: &LastBuilder,
    name: GitopsName,
) -> GitopsName {
    let mut changes = server.state.changes();
    let mut last = None;
    // Each repository backs off by itself, so that a failure cancels no other build.
    let mut backoff = BACKOFF;
    loop {
        changes.mark_unchanged();
        let now = Instant::now();
        let read = server.state.read(|state| {
            let tracker = state.gitops.get(&name)?;
            Some((due(tracker, last, now), tracker.requests.last))
        });
        let is_running = match read {
            None => false,
            Some((Some(at), request)) if at <= now => {
                let polled = poll(server, builds, hosts, builders, &name).await;
                let round = server.state.read(|state| Some(state.gitops.get(&name)?.round));
                last = if polled.is_ok() {
                    round.map(|round| Polled { at: Instant::now(), round, request })
                } else {
                    None
                };
                // An outdated poll was ended by a change that the next one must see at once.
                if let Some(status) = polled.err().filter(|status| status.code() != Code::Aborted) {
                    tracing::info!(repository = %name, reason = status::first_line(&status), "the poll failed; retrying");
                    sleep(backoff.next_delay()).await;
                } else {
                    backoff = BACKOFF;
                }
                true
            }
            Some((Some(at), _)) => !matches!(timeout_at(at, changes.changed()).await, Ok(Err(_))),
            Some((None, _)) => changes.changed().await.is_ok(),
        };
        if !is_running {
            return name;
        }
    }
}

async fn poll(
    server: &Server,
    builds: &BuildsInFlight,
    hosts: &Arc<dyn ConsoleAccess>,
    builders: &LastBuilder,
    name: &GitopsName,
) -> Result<(), Status> {
    if server.builder.is_some() {
        return Box::pin(gitops::poll(server, builds, hosts, name)).await;
    }
    match builders.find(server).await {
        Ok((_, channel)) => {
            let request = PollGitopsRequest { name: name.to_string() };
            GitopsPeerServiceClient::new(channel).poll(request).await.map(drop)
        }
        Err(status) => {
            server.linearize().await?;
            let reason = summary(status.message());
            let hint = hint_of(&status).unwrap_or_default();
            let Some(tracker) = server.state.read(|state| state.gitops.get(name).cloned()) else {
                return Ok(());
            };
            gitops::report_check(server, name, &tracker, Some(Obstacle { commit: None, reason, hint })).await
        }
    }
}
