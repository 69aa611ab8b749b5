//! Sends status notifications to systemd (sd_notify(3)).

use std::time::Duration;

use sd_notify::NotifyState;

/// Sends `READY=1`. If that fails, systemd's start timeout applies.
pub(crate) fn ready() {
    send(NotifyState::Ready);
}

/// Extends the unit's stop timeout to `time` from now.
pub(crate) fn needs(time: Duration) {
    // Format the message here, because the library's own timeout message holds at most 71 minutes.
    send(NotifyState::Custom(&format!("EXTEND_TIMEOUT_USEC={}", time.as_micros())));
}

/// Sends a notification to systemd if `NOTIFY_SOCKET` is set.
fn send(state: NotifyState<'_>) {
    if let Err(error) = sd_notify::notify(&[state]) {
        tracing::warn!(%error, "cannot notify systemd");
    }
}
