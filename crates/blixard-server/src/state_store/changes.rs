//! Notifies subscribers of state changes, in the order in which they subscribed.
//!
//! tokio's `watch` wakes receivers in a random order. The simulation needs the same order for the same seed.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

#[derive(Debug, Default)]
pub(super) struct ChangeNotifier(Arc<Mutex<Subscribers>>);

#[derive(Debug, Default)]
struct Subscribers {
    /// Number of changes to the cluster state so far.
    version: u64,
    closed: bool,
    listeners: u64,
    waiting: BTreeMap<u64, Waker>,
}

/// A subscription to state changes.
#[derive(Debug)]
pub struct Changes {
    subscribers: Arc<Mutex<Subscribers>>,
    id: u64,
    seen: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this server has stopped")]
pub struct NoMoreChanges;

fn locked(subscribers: &Mutex<Subscribers>) -> MutexGuard<'_, Subscribers> {
    // The lock cannot be poisoned, because nothing panics while the list of subscribers is locked.
    subscribers.lock().unwrap_or_else(PoisonError::into_inner)
}

impl ChangeNotifier {
    pub(super) fn notify(&self) {
        self.wake(|subscribers| subscribers.version += 1);
    }

    pub(super) fn listen(&self) -> Changes {
        let mut subscribers = locked(&self.0);
        subscribers.listeners += 1;
        Changes { subscribers: Arc::clone(&self.0), id: subscribers.listeners, seen: subscribers.version }
    }

    fn wake(&self, change: impl FnOnce(&mut Subscribers)) {
        let waiting = {
            let mut subscribers = locked(&self.0);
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

impl Changes {
    /// Waits for a change of the cluster state that this subscriber has not seen yet.
    ///
    /// # Errors
    /// Fails once the store is dropped.
    pub async fn changed(&mut self) -> Result<(), NoMoreChanges> {
        poll_fn(|context| self.poll(context)).await
    }

    /// Marks all changes of the cluster state so far as seen by this subscriber.
    pub fn mark_unchanged(&mut self) {
        self.seen = locked(&self.subscribers).version;
    }

    fn poll(&mut self, context: &Context<'_>) -> Poll<Result<(), NoMoreChanges>> {
        let mut subscribers = locked(&self.subscribers);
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
        locked(&self.subscribers).waiting.remove(&self.id);
    }
}

#[cfg(test)]
mod tests {
    use std::task::Wake;

    use futures_util::FutureExt as _;

    use super::*;

    struct Named(u32, Arc<Mutex<Vec<u32>>>);

    impl Wake for Named {
        fn wake(self: Arc<Self>) {
            self.1.lock().unwrap().push(self.0);
        }
    }

    #[test]
    fn subscribers_wake_in_subscription_order() {
        let (notifier, woken) = (ChangeNotifier::default(), Arc::default());
        let mut listeners: Vec<_> = (0..20).map(|name| (name, notifier.listen())).collect();
        for (name, changes) in listeners.iter_mut().rev() {
            let waker = Waker::from(Arc::new(Named(*name, Arc::clone(&woken))));
            assert!(changes.poll(&Context::from_waker(&waker)).is_pending());
        }
        notifier.notify();
        assert_eq!(*woken.lock().unwrap(), (0..20).collect::<Vec<_>>());
        assert!(listeners.iter_mut().all(|(_, changes)| changes.changed().now_or_never() == Some(Ok(()))));
    }

    #[test]
    fn changes_coalesce_and_drop_ends_subscription() {
        let notifier = ChangeNotifier::default();
        let mut changes = notifier.listen();
        assert!(changes.changed().now_or_never().is_none());
        notifier.notify();
        notifier.notify();
        assert_eq!(changes.changed().now_or_never(), Some(Ok(())));
        assert!(changes.changed().now_or_never().is_none());
        notifier.notify();
        changes.mark_unchanged();
        assert!(changes.changed().now_or_never().is_none(), "the change was marked as seen");
        drop(notifier);
        assert_eq!(changes.changed().now_or_never(), Some(Err(NoMoreChanges)));
    }
}
