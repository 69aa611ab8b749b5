//! Watchers: separate machines that follow the event stream, moving from server to server.
//!
//! A watcher changes servers when its connection breaks, and occasionally at random. It resumes after the last revision
//! that it received completely, because a revision can have several events and a connection can break between any two.
//! A watcher that has fallen too far behind restarts from a list, which must match the history at that revision.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{Event, ListNodesRequest, WatchRequest};
use blixard_model::{NodeId, Revision};
use parking_lot::{Mutex, MutexGuard};
use tonic::transport::Channel;

use super::Channels;
use crate::event_history::{EventHistory, lasting};
use crate::invariants::Violation;
use crate::profile::BrokenRule;
use crate::rng::SeededRng;
use crate::shared::{Phase, Shared};

/// The watchers' IDs, which are higher than those of all nodes.
pub(crate) const WATCHERS: [NodeId; 3] = [NodeId(101), NodeId(102), LAZY];
/// A watcher that is mostly disconnected during the fault phase.
const LAZY: NodeId = NodeId(103);

/// What each watcher has received. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatcherLogs(Arc<Mutex<BTreeMap<NodeId, WatchLog>>>);

#[derive(Debug, Clone, Default)]
struct WatchLog {
    events: Vec<Event>,
    /// The last revision that was received completely.
    whole: u64,
    /// How many times the watch was resumed.
    resumed: u64,
    /// The lists that replaced compacted events.
    lists: Vec<List>,
}

/// The node list that a watcher received after falling behind.
#[derive(Debug, Clone)]
struct List {
    after: u64,
    revision: u64,
    nodes: BTreeSet<(u64, String)>,
}

impl WatchLog {
    /// Discards the events after the last complete revision, which will be sent again.
    fn rewind(&mut self) -> u64 {
        let whole = self.whole;
        self.events.retain(|event| event.revision <= whole);
        whole
    }

    /// Records an event. Returns whether it is a duplicate or out of order.
    fn record(&mut self, event: Event) -> bool {
        let last = self.events.last().map_or(0, |last| last.revision);
        // One revision can have equal events, so a repetition within it shows only in the final count.
        let again = event.revision <= self.whole || event.revision < last;
        if event.revision > last {
            // The previous revision is now complete.
            self.whole = self.whole.max(last);
        }
        self.events.push(event);
        again
    }

    /// Returns the events that the watcher should have received.
    fn due<'a>(&self, happened: &'a [Event]) -> Vec<&'a Event> {
        let listed = |event: &Event| {
            self.lists.iter().any(|list| list.after < event.revision && event.revision <= list.revision)
        };
        happened.iter().filter(|event| !listed(event)).collect()
    }
}

impl WatcherLogs {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeId, WatchLog>> {
        self.0.lock()
    }

    fn log<T>(&self, watcher: NodeId, look: impl FnOnce(&mut WatchLog) -> T) -> T {
        look(self.lock().entry(watcher).or_default())
    }

    /// Returns whether every watcher has received everything up to this revision.
    pub(crate) fn all_up_to(&self, revision: Revision) -> bool {
        WATCHERS.iter().all(|watcher| self.log(*watcher, |log| log.whole >= revision.0))
    }

    /// Returns how many times watchers resumed.
    pub(crate) fn resumed(&self) -> u64 {
        self.lock().values().map(|log| log.resumed).sum()
    }

    /// Returns how many times a watcher fell too far behind.
    pub(crate) fn compacted(&self) -> u64 {
        self.lock().values().map(|log| log.lists.len() as u64).sum()
    }

    /// Compares what watchers received with the event history.
    pub(crate) fn check(&self, event_history: &EventHistory) -> Vec<Violation> {
        let Some(happened) = event_history.events() else { return Vec::new() };
        let mut found = Vec::new();
        for (&watcher, log) in self.lock().iter() {
            let due = log.due(&happened);
            let mut received = log.events.iter();
            let missed = due.iter().find(|event| !received.any(|received| received == **event));
            if let Some(event) = missed {
                found.push(Violation::MissedEvent { watcher, revision: event.revision });
            } else if log.events.len() != due.len() {
                found.push(Violation::UnexpectedEvent { watcher, revision: log.whole });
            }
            let wrong = log.lists.iter().find(|list| event_history.nodes_at(list.revision) != list.nodes);
            if let Some(list) = wrong {
                found.push(Violation::UnexpectedEvent { watcher, revision: list.revision });
            }
        }
        found
    }
}

/// Watches until the simulated host stops.
pub(crate) async fn run(shared: Shared, me: NodeId) -> turmoil::Result {
    let rng = shared.rng.fork();
    let channels = Channels::new(shared.net.clone(), me);
    let mut last = None;
    loop {
        let lazy = me == LAZY && shared.phase() == Phase::Chaos;
        tokio::time::sleep(if lazy { rng.millis(500, 3000) } else { rng.millis(10, 200) }).await;
        // Never use the same server twice in a row: it may not have noticed the disconnect yet.
        let others: Vec<NodeId> = shared.nodes().into_iter().filter(|node| Some(*node) != last).collect();
        let Some(server) = rng.pick(&others) else { continue };
        last = Some(server);
        let follows = follow(&shared, me, &channels, server);
        let for_a_while = wait_limit(&rng, lazy);
        drop(tokio::time::timeout(for_a_while, follows).await);
    }
}

fn wait_limit(rng: &SeededRng, lazy: bool) -> std::time::Duration {
    if lazy { rng.millis(50, 300) } else { rng.millis(100, 2500) }
}

async fn follow(
    shared: &Shared,
    me: NodeId,
    channels: &Channels,
    server: NodeId,
) -> Result<(), tonic::Status> {
    let mut after = shared.received.log(me, WatchLog::rewind);
    if shared.profile.broken == Some(BrokenRule::ResumesTooLate) && after > 0 {
        after += 1;
    }
    let request = WatchRequest { after_revision: Some(after), ..WatchRequest::default() };
    let channel = channels.make(server);
    let mut answers = ClusterServiceClient::new(channel.clone()).watch(request).await?.into_inner();
    shared.received.log(me, |log| log.resumed += 1);
    while let Some(answer) = answers.message().await? {
        match answer.answer {
            Some(Answer::Event(event)) => on_event(shared, me, lasting(event)),
            Some(Answer::CaughtUp(revision)) => {
                shared.received.log(me, |log| log.whole = log.whole.max(revision));
            }
            Some(Answer::Compacted(compacted)) => {
                if compacted.oldest <= after {
                    shared.invariants.violate(Violation::UnexpectedEvent { watcher: me, revision: after });
                }
                // Some events may have arrived before the rest were compacted.
                let after = shared.received.log(me, WatchLog::rewind);
                return list(shared, me, channel, after).await;
            }
            None => {}
        }
    }
    Ok(())
}

/// Lists the current nodes, in place of the events that were missed.
async fn list(shared: &Shared, me: NodeId, channel: Channel, after: u64) -> Result<(), tonic::Status> {
    let listed =
        ClusterServiceClient::new(channel).list_nodes(ListNodesRequest::default()).await?.into_inner();
    let nodes = listed.nodes.into_iter().map(|node| (node.id, node.name)).collect();
    let revision = listed.revision;
    shared.event(&format!(
        "watcher {me} missed the events after revision {after} and resumes after {revision}"
    ));
    shared.received.log(me, |log| {
        log.lists.push(List { after, revision, nodes });
        log.whole = revision;
    });
    Ok(())
}

fn on_event(shared: &Shared, me: NodeId, event: Event) {
    let revision = event.revision;
    if shared.received.log(me, |log| log.record(event)) {
        shared.invariants.violate(Violation::DuplicateEvent { watcher: me, revision });
    }
}
