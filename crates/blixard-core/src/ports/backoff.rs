//! Exponential backoff, for adapters that retry or poll.

use std::time::Duration;

/// An endless sequence of delays. Each is twice the previous one, up to a maximum.
#[derive(Debug, Clone)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }
}

impl Iterator for Backoff {
    type Item = Duration;

    fn next(&mut self) -> Option<Duration> {
        Some(self.next_delay())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum() {
        let delays = Backoff::new(Duration::from_secs(1), Duration::from_secs(5)).take(5);
        assert!(delays.eq([1, 2, 4, 5, 5].map(Duration::from_secs)));
    }
}
