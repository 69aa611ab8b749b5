//! The record of a certificate, and when the next one may be ordered.
//!
//! Let's Encrypt allows 5 failures for a name in an hour, and 5 certificates for it in a week. The limits here stay one
//! below those.

use serde::{Deserialize, Serialize};

use crate::time::UnixMillis;
pub use blixard_model::certificate::{CHAIN_MAX_BYTES, Issued, Origin};

const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const WEEK_MS: u64 = 7 * 24 * HOUR_MS;
const PAUSE_MAX_MS: u64 = 24 * HOUR_MS;
/// How many attempts count against an hour, and how many certificates against a week.
const RECENT: usize = 4;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Certificate {
    pub issued: Option<Issued>,
    /// Why the last attempt failed.
    pub error: Option<String>,
    /// The number of attempts so far.
    pub attempt: u64,
    /// The last attempt that has ended.
    pub ended: u64,
    /// The consecutive attempts that have not succeeded, including one in progress.
    pub failures: u32,
    /// No attempt begins before this time. It is committed before an order, so a leader's death cannot shorten it.
    pub next_attempt: UnixMillis,
    /// Whether a user has asked for a renewal.
    pub is_requested: bool,
    /// When the latest attempts began that the authority may count as failures.
    pub attempts: Vec<UnixMillis>,
    /// When the latest certificates were issued.
    pub issuances: Vec<UnixMillis>,
    /// See [`OrderFailure::limited_until`]. Not even a user's request shortens it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limited_until: Option<UnixMillis>,
}

/// Why an attempt has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct OrderFailure {
    pub reason: String,
    /// Whether the attempt may count against the authority's rate limits.
    pub has_reached_authority: bool,
    /// The end of the rate limit that the authority has reported. Set only from state machine version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limited_until: Option<UnixMillis>,
}

fn push_recent(times: &mut Vec<UnixMillis>, at: UnixMillis) {
    times.push(at);
    times.drain(..times.len().saturating_sub(RECENT));
}

/// When the oldest of the recent events leaves a window, if they fill it.
fn window_end(times: &[UnixMillis], window_ms: u64, now: UnixMillis) -> UnixMillis {
    let oldest = times.first().filter(|oldest| times.len() >= RECENT && !oldest.is_future(now));
    oldest.map_or(UnixMillis(0), |oldest| UnixMillis(oldest.0.saturating_add(window_ms)))
}

impl Certificate {
    /// The first moment at which an attempt may begin. A pause that a wrong clock has dated does not count.
    pub fn earliest_attempt(&self, now: UnixMillis) -> UnixMillis {
        let is_misdated = self.next_attempt.is_future(now.plus(PAUSE_MAX_MS))
            || self.attempts.last().is_some_and(|last| last.is_future(now));
        self.limit_end(now).max(if is_misdated { UnixMillis(0) } else { self.next_attempt })
    }

    /// The first moment at which a user may ask for a renewal.
    pub fn earliest_request(&self, now: UnixMillis) -> UnixMillis {
        self.limit_end(now).max(window_end(&self.issuances, WEEK_MS, now))
    }

    fn limit_end(&self, now: UnixMillis) -> UnixMillis {
        let limited_until = self.limited_until.filter(|end| !end.is_future(now.plus(WEEK_MS)));
        window_end(&self.attempts, HOUR_MS, now).max(limited_until.unwrap_or_default())
    }

    /// Counts an attempt as failed until it ends. The pauses are 1, 4, 16 and 64 minutes, and so on up to a day.
    pub(crate) fn begin(&mut self, at: UnixMillis) {
        push_recent(&mut self.attempts, at);
        let counted = u32::try_from(self.attempts.len()).unwrap_or_default();
        let exponent = if self.attempts.len() < RECENT { counted - 1 } else { self.failures.min(6) };
        self.next_attempt = UnixMillis(at.0.saturating_add((MINUTE_MS << (2 * exponent)).min(PAUSE_MAX_MS)));
        (self.attempt, self.failures) = (self.attempt + 1, self.failures.saturating_add(1));
    }

    pub(crate) fn succeed(&mut self, issued: Issued, at: UnixMillis) {
        if matches!(issued.origin, Origin::Acme { .. }) {
            push_recent(&mut self.issuances, at);
        }
        self.attempts.clear();
        (self.issued, self.error, self.failures, self.is_requested) = (Some(issued), None, 0, false);
        self.next_attempt = UnixMillis(at.0.saturating_add(MINUTE_MS));
    }

    /// An attempt that the authority has not seen is repeated sooner: after 5 seconds, and up to 15 minutes.
    pub(crate) fn fail(&mut self, failure: &OrderFailure, at: UnixMillis) {
        self.error = Some(crate::model::cut_reason(&failure.reason).to_owned());
        self.limited_until =
            failure.limited_until.map(|end| end.min(UnixMillis(at.0.saturating_add(WEEK_MS))));
        if !failure.has_reached_authority {
            self.attempts.pop();
            let pause = (2500_u64 << self.failures.min(10)).min(15 * MINUTE_MS);
            self.next_attempt = UnixMillis(at.0.saturating_add(pause));
        }
    }

    /// Ends the pause, because the cause of a failure may be gone. The hourly limit still applies.
    pub(crate) fn retry(&mut self) {
        self.next_attempt = UnixMillis(0);
    }
}
