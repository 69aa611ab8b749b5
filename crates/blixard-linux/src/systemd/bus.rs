//! The daemon's long-lived connection to the D-Bus system bus.
//!
//! A background task connects, reads every signal and reconnects. An unread signal stream would block all calls on the
//! connection.
//!
//! ```text
//!            ┌────────────── backoff ◀─┐
//!            ▼                         │ error
//! connect ─▶ opening ──────────────────┘
//!              │ listening              ▲
//!              ▼                        │ connection lost: waiters and callers get "unreachable"
//!            linked ────────────────────┘
//!              │ ▲ systemd was re-executed: subscribe again,
//!              └─┘ and have waiters query their jobs
//! ```
//!
//! Every reconnection and every re-execution emits [`UnitChange::Any`].

mod jobs;
mod link;
mod signal;

use std::time::Duration;

use blixard_core::ports::backoff::Backoff;
use blixard_core::ports::units::{UnitChange, UnitError};
use blixard_model::unit::RunUnitName;
use futures_util::StreamExt;
use tokio::sync::{broadcast, watch};
use tokio::task::JoinSet;
use zbus::{MessageStream, connection};

use super::error::CallError;
pub(crate) use link::{BusLink, Companion, JobEnd, JobPath};
use signal::Signal;

/// Number of systemd unit changes buffered for each subscriber. A subscriber that lags by more changes gets one
/// [`UnitChange::Any`] instead. A unit start causes about ten, so this covers a burst of 100 starts.
const CHANGES_KEPT: usize = 1024;

/// Timeout of a D-Bus call, the same as in sd-bus. PID 1 can be busy or stopped for seconds.
const CALL_TIMEOUT: Duration = Duration::from_secs(25);

/// Timeout of one attempt to connect to the system bus. While systemd reconnects to the bus, a call can go unanswered
/// although a retry would succeed immediately.
const OPEN_LIMIT: Duration = Duration::from_secs(5);

const MIN_RETRY_DELAY: Duration = Duration::from_millis(50);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(2);

/// A handle to the system bus, which may currently be disconnected.
#[derive(Debug)]
pub(crate) struct Bus {
    link: watch::Receiver<Option<BusLink>>,
    changes: broadcast::Sender<UnitChange>,
    /// The background task that keeps D-Bus connected. It is aborted on drop.
    _task: JoinSet<()>,
}

impl Bus {
    /// Connects to the system bus for the first time and starts the background task.
    pub(crate) async fn connect() -> Result<Self, CallError> {
        let opened = Opened::open().await?;
        let (changes, _) = broadcast::channel(CHANGES_KEPT);
        let (publish, link) = watch::channel(Some(opened.link.clone()));
        let reconnector = Reconnector { publish, changes: changes.clone() };
        let mut task = JoinSet::new();
        task.spawn(reconnector.run(opened));
        Ok(Self { link, changes, _task: task })
    }

    /// Returns the current D-Bus connection to systemd.
    pub(crate) fn link(&self) -> Result<BusLink, UnitError> {
        self.link
            .borrow()
            .clone()
            .ok_or_else(|| UnitError::Unreachable { reason: "not connected to the system bus".to_owned() })
    }

    /// Returns the current D-Bus connection, or waits up to the call timeout for one. A disconnected bus thus behaves
    /// like a hung one.
    pub(crate) async fn link_soon(&self) -> Result<BusLink, UnitError> {
        let mut link = self.link.clone();
        // Ignore a timeout here: if there is still no D-Bus connection, `self.link()` below returns the error.
        let _ = tokio::time::timeout(CALL_TIMEOUT, link.wait_for(Option::is_some)).await;
        self.link()
    }

    /// Subscribes to notifications that a systemd unit has changed.
    pub(crate) fn changes(&self) -> broadcast::Receiver<UnitChange> {
        self.changes.subscribe()
    }
}

/// A D-Bus connection on which systemd's signals arrive.
struct Opened {
    link: BusLink,
    messages: MessageStream,
    /// The unique D-Bus name of systemd's connection.
    systemd: Option<String>,
}

impl Opened {
    async fn open() -> Result<Self, CallError> {
        let connection = connection::Builder::system()?.method_timeout(CALL_TIMEOUT).build().await?;
        // Read all D-Bus messages from one stream, so that a change of systemd's bus name is seen in the right order
        // relative to systemd's signals.
        let mut messages = MessageStream::from(&connection);
        let link = BusLink::new(connection).await?;
        let systemd = reading(&mut messages, link.listen()).await?;
        Ok(Self { link, messages, systemd: Some(systemd) })
    }
}

/// Runs a D-Bus call while draining the message stream, which could otherwise block the reply.
async fn reading<T>(messages: &mut MessageStream, call: impl Future<Output = T>) -> T {
    tokio::pin!(call);
    loop {
        tokio::select! {
            biased;
            result = &mut call => return result,
            // No task waits for a systemd job yet, so signals can be discarded. If the stream ends, the call fails.
            Some(_) = messages.next() => {}
        }
    }
}

/// The background task that reads D-Bus signals and reconnects when the connection is lost.
struct Reconnector {
    publish: watch::Sender<Option<BusLink>>,
    changes: broadcast::Sender<UnitChange>,
}

impl Reconnector {
    async fn run(self, mut opened: Opened) {
        loop {
            self.serve(opened).await;
            opened = reopened().await;
            tracing::info!("reconnected to systemd");
            self.publish.send_replace(Some(opened.link.clone()));
            self.emit(UnitChange::Any);
        }
    }

    /// Reads D-Bus messages until the connection is lost.
    async fn serve(&self, mut opened: Opened) {
        let mut subscriptions = JoinSet::new();
        loop {
            let message = tokio::select! {
                message = opened.messages.next() => message,
                Some(_) = subscriptions.join_next() => continue,
            };
            let Some(Ok(message)) = message else { break };
            match Signal::in_message(&message, opened.systemd.as_deref()) {
                Some(Signal::Owner { now }) => {
                    opened.systemd.clone_from(&now);
                    if now.is_some() {
                        subscriptions.spawn(subscribe_again(opened.link.clone(), self.changes.clone()));
                    }
                }
                Some(signal) => self.dispatch(&opened.link, signal),
                None => {}
            }
        }
        tracing::warn!("lost the connection to the system bus");
        self.publish.send_replace(None);
        opened.link.jobs().close();
    }

    fn dispatch(&self, link: &BusLink, signal: Signal) {
        match signal {
            Signal::JobRemoved { job, unit, result } => {
                link.jobs().ended(&unit, &job, &result);
                self.changed(&unit);
            }
            Signal::Unit { name } => self.changed(&name),
            Signal::Reloaded | Signal::Owner { .. } => self.emit(UnitChange::Any),
        }
    }

    fn changed(&self, unit: &str) {
        if let Some(vm) = RunUnitName::vm(unit) {
            self.emit(UnitChange::Unit(vm));
        }
    }

    fn emit(&self, change: UnitChange) {
        // Ignore a failed send, which happens only if nothing has subscribed to unit changes.
        let _ = self.changes.send(change);
    }
}

async fn reopened() -> Opened {
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        tokio::time::sleep(backoff.next_delay()).await;
        match tokio::time::timeout(OPEN_LIMIT, Opened::open()).await {
            Ok(Ok(opened)) => return opened,
            Ok(Err(error)) => tracing::debug!(?error, "cannot connect to systemd yet"),
            Err(_) => tracing::debug!("cannot connect to systemd yet: timed out"),
        }
    }
}

/// Subscribes to systemd's signals again after it reappears under a new unique bus name.
async fn subscribe_again(link: BusLink, changes: broadcast::Sender<UnitChange>) {
    if let Err(error) = link.subscribe().await {
        tracing::warn!(?error, "cannot resubscribe after systemd was re-executed");
    }
    link.jobs().signals_lost();
    let _ = changes.send(UnitChange::Any);
}
