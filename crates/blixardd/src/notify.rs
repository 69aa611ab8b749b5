//! Sends status notifications to systemd (sd_notify(3)).

use std::time::Duration;

use sd_notify::NotifyState;

/// Tells systemd that the daemon has started (`READY=1`). If that fails, systemd's start timeout applies.
pub(crate) fn ready() {
    send(NotifyState::Ready);
}

/// Asks systemd to extend this service's stop timeout to `time` from now.
pub(crate) fn needs(time: Duration) {
    // Format the message by hand, because the `sd-notify` crate's own message for extending a timeout can express at
    // most 71 minutes.
    send(NotifyState::Custom(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros())));
}

/// Sends a notification to systemd if `NOTIFY_SOCKET` is set.
fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
