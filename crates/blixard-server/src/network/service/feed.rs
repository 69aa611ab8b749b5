//! Streams the network map to hosts: first the whole map, then its changes.
//!
//! One task follows the cluster state for all streams, so the time spent under the state's lock does not grow with the
//! number of hosts. The streams own that task, and it stops when the last one is dropped.

use std::cell::LazyCell;
use std::sync::{Arc, Weak};
use std::time::Duration;

use blixard_api::v1::NetworkMapChange;
use blixard_convert::encode_map_change;
use blixard_core::network::map::MapTracker;
use blixard_core::ports::changes::Changes;
use futures_util::{StreamExt as _, stream};
use parking_lot::Mutex;
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tokio::task::JoinSet;
use tonic::Status;

use crate::service::ResponseStream;
use crate::{Server, StateStore};

/// State changes within this time are sent as one change of the map.
const COALESCE: Duration = Duration::from_millis(20);
/// Every host applies every change, so after one, a larger cluster collects the next ones for longer.
const INTERVAL_PER_HOST: Duration = Duration::from_millis(10);
const INTERVAL_MAX: Duration = Duration::from_secs(1);
/// A stream that is more than this many changes behind gets the whole map again.
pub(super) const CHANGES_QUEUED: usize = 256;
/// A change goes to this many streams at a time. Waking all of them at once would delay lease grants.
const GROUP_SIZE: usize = 32;
const GROUP_PAUSE: Duration = Duration::from_millis(2);

type Message = Arc<NetworkMapChange>;

/// Hands out streams of the network map.
#[derive(Clone, Default)]
pub(crate) struct MapFeed(Arc<Mutex<Weak<Publisher>>>);

/// The shared map, and the task that updates it.
struct Publisher {
    map: Arc<Mutex<SharedMap>>,
    _task: JoinSet<()>,
}

struct SharedMap {
    tracker: MapTracker,
    /// The encoded map, cached because all hosts request it at once after an election.
    whole: Option<Message>,
    /// One channel for each group of streams. `None` once this server no longer leads.
    changes: Option<Vec<broadcast::Sender<Message>>>,
}

/// The state of one stream.
struct Subscriber {
    publisher: Arc<Publisher>,
    /// `None` until the whole map has been sent.
    changes: Option<broadcast::Receiver<Message>>,
}

impl MapFeed {
    /// Opens a stream, which ends with an error when this server no longer leads.
    pub(crate) fn watch(&self, server: &Server) -> ResponseStream<NetworkMapChange> {
        let subscriber = Subscriber { publisher: self.publisher(server), changes: None };
        let changes = stream::unfold(subscriber, |mut subscriber| async move {
            let message = subscriber.next().await?;
            Some((Ok(Arc::unwrap_or_clone(message)), subscriber))
        });
        let deposed = Status::unavailable("this server is no longer the leader");
        Box::pin(changes.chain(stream::iter([Err(deposed)])))
    }

    fn publisher(&self, server: &Server) -> Arc<Publisher> {
        let mut current = self.0.lock();
        let running = current.upgrade().filter(|publisher| publisher.map.lock().changes.is_some());
        let publisher = running.unwrap_or_else(|| Arc::new(Publisher::start(server)));
        *current = Arc::downgrade(&publisher);
        publisher
    }

    #[cfg(test)]
    pub(super) fn is_running(&self) -> bool {
        self.0.lock().strong_count() > 0
    }
}

impl Publisher {
    fn start(server: &Server) -> Self {
        let state_changes = server.state.changes();
        let mut map = SharedMap { tracker: MapTracker::default(), whole: None, changes: Some(Vec::new()) };
        map.update(&server.state);
        let map = Arc::new(Mutex::new(map));
        let mut task = JoinSet::new();
        task.spawn(publish(server.clone(), state_changes, Arc::clone(&map)));
        Self { map, _task: task }
    }
}

/// Updates the map while this server leads, and then ends all streams.
async fn publish(server: Server, mut state_changes: Changes, map: Arc<Mutex<SharedMap>>) {
    let follow = async {
        while state_changes.changed().await.is_ok() && server.log.raft_status().leads() {
            tokio::time::sleep(COALESCE).await;
            state_changes.mark_unchanged();
            let sends = map.lock().update(&server.state);
            let hosts: usize = sends.iter().map(|(group, _)| group.receiver_count()).sum();
            for (at, (group, change)) in sends.into_iter().enumerate() {
                if at > 0 {
                    tokio::time::sleep(GROUP_PAUSE).await;
                }
                // Sending fails only if the group's last stream has just been dropped.
                let _ = group.send(change);
            }
            let interval =
                INTERVAL_PER_HOST.saturating_mul(hosts.try_into().unwrap_or(u32::MAX)).min(INTERVAL_MAX);
            if interval > COALESCE {
                tokio::time::sleep(interval.saturating_sub(COALESCE)).await;
            }
        }
    };
    let deposed = server.log.raft_statuses().any(|status| std::future::ready(!status.leads()));
    tokio::select! {
        biased;
        _ = deposed => {}
        () = follow => {}
    }
    map.lock().changes = None;
}

impl SharedMap {
    /// Updates the map, and returns the change for each group that has streams.
    fn update(&mut self, state_store: &StateStore) -> Vec<(broadcast::Sender<Message>, Message)> {
        let Some(change) = state_store.read(|state| self.tracker.follow(state)) else { return Vec::new() };
        self.whole = None;
        let groups = self.changes.iter().flatten().filter(|group| group.receiver_count() > 0);
        let message = LazyCell::new(|| Arc::new(encode_map_change(&change)));
        groups.map(|group| (group.clone(), Arc::clone(&message))).collect()
    }

    /// Returns the whole map, and a receiver of the changes after it. The receiver may first get the change that is
    /// being sent. The map includes that change, so applying it again has no effect.
    fn subscribe(&mut self) -> Option<(Message, broadcast::Receiver<Message>)> {
        let groups = self.changes.as_mut()?;
        let changes = if let Some(group) = groups.iter().find(|group| group.receiver_count() < GROUP_SIZE) {
            group.subscribe()
        } else {
            let (group, changes) = broadcast::channel(CHANGES_QUEUED);
            groups.push(group);
            changes
        };
        let whole =
            self.whole.get_or_insert_with(|| Arc::new(encode_map_change(&self.tracker.map().whole())));
        Some((Arc::clone(whole), changes))
    }
}

impl Subscriber {
    async fn next(&mut self) -> Option<Message> {
        if let Some(changes) = &mut self.changes {
            match changes.recv().await {
                Ok(change) => return Some(change),
                Err(RecvError::Closed) => return None,
                Err(RecvError::Lagged(_)) => {}
            }
        }
        let (whole, changes) = self.publisher.map.lock().subscribe()?;
        self.changes = Some(changes);
        Some(whole)
    }
}
