//! Rate-limits log messages about connections, per peer and message.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// Minimum interval between identical log messages.
const REPEAT_INTERVAL: Duration = Duration::from_mins(1);
/// Maximum number of distinct log messages about connections per interval. Further messages are dropped.
const KEPT: usize = 256;

/// When each recent message about a connection was logged.
#[derive(Debug, Default)]
pub(super) struct LogLimiter(Mutex<BTreeMap<(String, String), Instant>>);

impl LogLimiter {
    /// Whether the message `what` about the peer `of` may be logged now without exceeding the rate limit.
    pub(super) fn is_due(&self, of: impl Display, what: impl Display) -> bool {
        let key = (of.to_string(), what.to_string());
        let now = Instant::now();
        let mut emitted = self.0.lock();
        emitted.retain(|_, at| now.duration_since(*at) < REPEAT_INTERVAL);
        if emitted.contains_key(&key) || emitted.len() >= KEPT {
            return false;
        }
        emitted.insert(key, now);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_identical_messages_are_suppressed() {
        let log_limiter = LogLimiter::default();
        assert!(log_limiter.is_due("n4", "removed") && !log_limiter.is_due("n4", "removed"));
        assert!(log_limiter.is_due("n5", "removed") && log_limiter.is_due("n4", "replaced"));
        tokio::time::advance(REPEAT_INTERVAL).await;
        assert!(log_limiter.is_due("n4", "removed"));
    }

    #[tokio::test(start_paused = true)]
    async fn distinct_messages_are_capped_per_interval() {
        let log_limiter = LogLimiter::default();
        let emitted = (0..1000).filter(|caller| log_limiter.is_due(caller, "not TLS")).count();
        assert_eq!(emitted, KEPT);
        tokio::time::advance(REPEAT_INTERVAL).await;
        assert!(log_limiter.is_due(1000, "not TLS"));
    }
}
