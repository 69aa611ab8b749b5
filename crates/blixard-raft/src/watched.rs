//! A deterministic watch channel for openraft, which wakes receivers in the order in which they waited.
//!
//! tokio's channel spreads waiters randomly over eight lists to scale. There are few waiters here, and a simulation
//! needs the same order for the same seed.

use std::future::poll_fn;
use std::ops::Deref;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, Waker};

use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};

/// The marker type that selects this watch channel implementation for openraft.
#[derive(Debug)]
pub(crate) struct Watched;

struct Shared<T> {
    value: RwLock<T>,
    wait_state: Mutex<WaitState>,
}

#[derive(Default)]
struct WaitState {
    /// Number of values sent on the watch channel so far.
    version: u64,
    senders: usize,
    receivers: usize,
    /// The tasks waiting for the channel's next value, in order of arrival.
    waiting: Vec<Waker>,
}

impl<T> Shared<T> {
    fn wait_state(&self) -> MutexGuard<'_, WaitState> {
        self.wait_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn look(&self) -> ValueRef<'_, T> {
        ValueRef(self.value.read().unwrap_or_else(PoisonError::into_inner))
    }

    fn wake(&self, change: impl FnOnce(&mut WaitState)) {
        let waiting = {
            let mut wait_state = self.wait_state();
            change(&mut wait_state);
            std::mem::take(&mut wait_state.waiting)
        };
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// A read guard for the current value of a watch channel.
pub(crate) struct ValueRef<'a, T>(RwLockReadGuard<'a, T>);

impl<T> Deref for ValueRef<'_, T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.0
    }
}

pub(crate) struct Sender<T>(Arc<Shared<T>>);

pub(crate) struct Receiver<T> {
    shared: Arc<Shared<T>>,
    seen: u64,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.wait_state().senders += 1;
        Self(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let last = {
            let mut wait_state = self.0.wait_state();
            wait_state.senders -= 1;
            wait_state.senders == 0
        };
        if last {
            self.0.wake(|_| ());
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.shared.wait_state().receivers += 1;
        Self { shared: Arc::clone(&self.shared), seen: self.seen }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.wait_state().receivers -= 1;
    }
}

impl Watch for Watched {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = ValueRef<'a, T>;

    fn channel<T: Send + Sync>(init: T) -> (Sender<T>, Receiver<T>) {
        let wait_state = WaitState { senders: 1, receivers: 1, ..WaitState::default() };
        let shared = Arc::new(Shared { value: RwLock::new(init), wait_state: Mutex::new(wait_state) });
        (Sender(Arc::clone(&shared)), Receiver { shared, seen: 0 })
    }
}

impl<T: Send + Sync> WatchSender<Watched, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.wait_state().receivers == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F>(&self, modify: F) -> bool
    where
        F: FnOnce(&mut T) -> bool,
    {
        let mut value = self.0.value.write().unwrap_or_else(PoisonError::into_inner);
        let modified = modify(&mut value);
        if modified {
            // Increment the channel's version under the write lock, so that a receiver that has already read the new
            // value is not notified of it again.
            self.0.wait_state().version += 1;
        }
        drop(value);
        if modified {
            self.0.wake(|_| ());
        }
        modified
    }

    fn borrow_watched(&self) -> ValueRef<'_, T> {
        self.0.look()
    }

    fn subscribe(&self) -> Receiver<T> {
        let seen = {
            let mut wait_state = self.0.wait_state();
            wait_state.receivers += 1;
            wait_state.version
        };
        Receiver { shared: Arc::clone(&self.0), seen }
    }
}

impl<T> Receiver<T> {
    fn poll_changed(&mut self, context: &Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut wait_state = self.shared.wait_state();
        if wait_state.version != self.seen {
            self.seen = wait_state.version;
            return Poll::Ready(Ok(()));
        }
        if wait_state.senders == 0 {
            return Poll::Ready(Err(RecvError(())));
        }
        if !wait_state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            wait_state.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

impl<T: Send + Sync> WatchReceiver<Watched, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        poll_fn(|context| self.poll_changed(context)).await
    }

    fn borrow_watched(&self) -> ValueRef<'_, T> {
        self.shared.look()
    }

    fn borrow_and_update(&mut self) -> ValueRef<'_, T> {
        let look = self.shared.look();
        self.seen = self.shared.wait_state().version;
        look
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
    fn waiters_wake_in_order() {
        let (sender, receiver) = Watched::channel(0);
        let woken = Arc::default();
        let mut receivers: Vec<_> = (0..20).map(|_| receiver.clone()).collect();
        for (name, receiver) in (0..).zip(&mut receivers) {
            let waker = Waker::from(Arc::new(Named(name, Arc::clone(&woken))));
            assert!(receiver.poll_changed(&Context::from_waker(&waker)).is_pending());
        }
        sender.send(1).unwrap();
        assert_eq!(*woken.lock().unwrap(), (0..20).collect::<Vec<_>>());
        assert!(receivers.iter_mut().all(|receiver| receiver.changed().now_or_never() == Some(Ok(()))));
    }

    #[test]
    fn changes_are_seen_once_and_closing_is_reported() {
        let (sender, mut receiver) = Watched::channel(0);
        assert!(receiver.changed().now_or_never().is_none());
        sender.send_if_greater(5);
        sender.send_if_greater(4);
        assert_eq!(*receiver.borrow_and_update(), 5);
        assert!(receiver.changed().now_or_never().is_none());
        sender.clone().send_if_different(6);
        drop(sender);
        assert_eq!(receiver.changed().now_or_never(), Some(Ok(())));
        assert_eq!(receiver.changed().now_or_never(), Some(Err(RecvError(()))));
        let (sender, receiver) = Watched::channel(0);
        drop(receiver);
        assert!(sender.send(1).is_err());
        let mut late = sender.subscribe();
        sender.send(2).unwrap();
        assert_eq!(late.changed().now_or_never(), Some(Ok(())));
        assert_eq!(*late.borrow_watched(), 2);
    }
}
