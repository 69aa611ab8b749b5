//! Notifies subscribers of changes, in the order in which they subscribed.
//!
//! tokio's `watch` wakes receivers in a random order. The simulation needs the same order for the same seed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

/// The sending side. Dropping it ends all subscriptions.
#[derive(Debug, Default)]
pub struct ChangeNotifier(Arc<Mutex<Subscribers>>);

#[derive(Debug, Default)]
struct Subscribers {
    /// Number of changes so far.
    version: u64,
    closed: bool,
    listeners: u64,
    waiting: BTreeMap<u64, Waker>,
}

/// A subscription to changes.
#[derive(Debug)]
pub struct Changes {
    subscribers: Arc<Mutex<Subscribers>>,
    id: u64,
    seen: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server has stopped")]
pub struct NoMoreChanges;

impl ChangeNotifier {
    pub fn notify(&self) {
        self.wake(|subscribers| subscribers.version += 1);
    }

    /// Like [`Self::notify`], for a change that was made under a lock. The change is counted before `guard` is
    /// released, so a subscriber that has read the new value under that lock is not notified of it again.
    pub fn notify_and_release<G>(&self, guard: G) {
        self.wake(|subscribers| {
            subscribers.version += 1;
            drop(guard);
        });
    }

    /// Subscribes to the changes from now on.
    pub fn listen(&self) -> Changes {
        Changes::subscribe(&self.0, None)
    }

    fn wake(&self, change: impl FnOnce(&mut Subscribers)) {
        let waiting = {
            let mut subscribers = self.0.lock();
            change(&mut subscribers);
            std::mem::take(&mut subscribers.waiting)
        };
        waiting.into_values().for_each(Waker::wake);
    }
}

impl Drop for ChangeNotifier {
    fn drop(&mut self) {
        self.wake(|subscribers| subscribers.closed = true);
    }
}

impl Clone for Changes {
    fn clone(&self) -> Self {
        Self::subscribe(&self.subscribers, Some(self.seen))
    }
}

impl Changes {
    fn subscribe(shared: &Arc<Mutex<Subscribers>>, seen: Option<u64>) -> Self {
        let mut subscribers = shared.lock();
        subscribers.listeners += 1;
        Self {
            subscribers: Arc::clone(shared),
            id: subscribers.listeners,
            seen: seen.unwrap_or(subscribers.version),
        }
    }

    /// Waits for a change that this subscriber has not seen yet. Fails once the notifier is dropped.
    pub async fn changed(&mut self) -> Result<(), NoMoreChanges> {
        poll_fn(|context| self.poll(context)).await
    }

    /// Marks all changes so far as seen by this subscriber.
    pub fn mark_unchanged(&mut self) {
        self.seen = self.subscribers.lock().version;
    }

    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<(), NoMoreChanges>> {
        let mut subscribers = self.subscribers.lock();
        if subscribers.version != self.seen {
            self.seen = subscribers.version;
            return Poll::Ready(Ok(()));
        }
        if subscribers.closed {
            return Poll::Ready(Err(NoMoreChanges));
        }
        subscribers.waiting.insert(self.id, context.waker().clone());
        Poll::Pending
    }
}

impl Drop for Changes {
    fn drop(&mut self) {
        self.subscribers.lock().waiting.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use super::*;

    fn poll(changes: &mut Changes) -> Poll<Result<(), NoMoreChanges>> {
        changes.poll(&Context::from_waker(Waker::noop()))
    }

    struct Named(u32, Arc<Mutex<Vec<u32>>>);

    impl Wake for Named {
        fn wake(self: Arc<Self>) {
            self.1.lock().push(self.0);
        }
    }

    #[test]
    fn subscribers_wake_in_subscription_order() {
        let notifier = ChangeNotifier::default();
        let woken = Arc::default();
        let mut listeners: Vec<_> = (0..20).map(|name| (name, notifier.listen())).collect();
        for (name, changes) in listeners.iter_mut().rev() {
            let waker = Waker::from(Arc::new(Named(*name, Arc::clone(&woken))));
            assert!(changes.poll(&Context::from_waker(&waker)).is_pending());
        }
        notifier.notify();
        assert_eq!(*woken.lock(), (0..20).collect::<Vec<_>>());
        assert!(listeners.iter_mut().all(|(_, changes)| poll(changes) == Poll::Ready(Ok(()))));
    }

    #[test]
    fn changes_coalesce_and_drop_ends_subscription() {
        let notifier = ChangeNotifier::default();
        let mut changes = notifier.listen();
        assert!(poll(&mut changes).is_pending());
        notifier.notify();
        notifier.notify();
        assert_eq!(poll(&mut changes), Poll::Ready(Ok(())));
        assert!(poll(&mut changes).is_pending());
        notifier.notify();
        assert!(poll(&mut changes.clone()).is_ready(), "a clone has seen only what its original has");
        changes.mark_unchanged();
        assert!(poll(&mut changes).is_pending(), "the change was marked as seen");
        drop(notifier);
        assert_eq!(poll(&mut changes), Poll::Ready(Err(NoMoreChanges)));
    }
}
