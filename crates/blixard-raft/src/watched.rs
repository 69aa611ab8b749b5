//! A deterministic watch channel for openraft, which wakes receivers in the order in which they subscribed.
//!
//! tokio's channel spreads waiters randomly over eight lists to scale. There are few waiters here, and a simulation
//! needs the same order for the same seed.

use std::sync::Arc;

use blixard_core::ports::changes::{ChangeNotifier, Changes};
use openraft::async_runtime::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use parking_lot::{RwLock, RwLockReadGuard};

/// The marker type that selects this watch channel implementation for openraft.
#[derive(Debug)]
pub(crate) struct Watched;

pub(crate) struct Sender<T>(Arc<SharedSender<T>>);

/// What the senders share. It is dropped with the last sender, which closes the channel.
struct SharedSender<T> {
    /// Every other reference belongs to a receiver.
    value: Arc<RwLock<T>>,
    notifier: ChangeNotifier,
}

pub(crate) struct Receiver<T> {
    value: Arc<RwLock<T>>,
    changes: Changes,
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        Self { value: Arc::clone(&self.value), changes: self.changes.clone() }
    }
}

impl Watch for Watched {
    type Sender<T: Send + Sync> = Sender<T>;
    type Receiver<T: Send + Sync> = Receiver<T>;
    type Ref<'a, T: Send + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: Send + Sync>(init: T) -> (Sender<T>, Receiver<T>) {
        let source = SharedSender { value: Arc::new(RwLock::new(init)), notifier: ChangeNotifier::default() };
        let sender = Sender(Arc::new(source));
        let receiver = sender.subscribe();
        (sender, receiver)
    }
}

impl<T: Send + Sync> WatchSender<Watched, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if Arc::strong_count(&self.0.value) == 1 {
            return Err(SendError(value));
        }
        self.send_if_modified(|current| {
            *current = value;
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        let modified = modify(&mut value);
        if modified {
            self.0.notifier.notify_and_release(value);
        }
        modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver { value: Arc::clone(&self.0.value), changes: self.0.notifier.listen() }
    }
}

impl<T: Send + Sync> WatchReceiver<Watched, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        self.changes.changed().await.map_err(|_| RecvError(()))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.value.read();
        self.changes.mark_unchanged();
        value
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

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
