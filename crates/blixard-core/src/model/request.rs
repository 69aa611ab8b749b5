//! Request deduplication: the outcomes of the last minute's requests, so that a retried request is applied once.
//!
//! Outcomes expire by the leader's time in the commands. None is evicted early. When the table is full, new requests
//! are rejected.

use std::collections::{BTreeMap, VecDeque};

use blixard_model::RequestId;
use serde::{Deserialize, Serialize};

use crate::model::command::{Caller, Outcome};
use crate::model::rejection::Rejection;
use crate::time::UnixMillis;

/// Minimum retention of a request's outcome for deduplication. A server retries for 8 s and the CLI waits 30 s for a
/// server, so the last retry comes within 38 s.
pub const REQUESTS_KEPT_MS: u64 = 60_000;

/// Maximum delay between a command's timestamp and its arrival in the log. A server retries for 8 s.
const LATE_MAX_MS: u64 = 10_000;

/// Maximum number of request outcomes kept for deduplication: one minute at 2,000 requests per second.
pub const REQUESTS_MAX: usize = 131_072;

/// Extra capacity in the request deduplication table for the cluster's own commands, so that a flood of client requests
/// cannot prevent a host from being declared lost. It covers 100 hosts with 80 VMs each.
const REQUESTS_RESERVED: usize = 8_192;

/// The outcomes of recent API requests, kept so that a retry is not applied twice.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RequestLog {
    /// The ID of each recent request, with the value of `clock` when it was applied, oldest first.
    applied: VecDeque<(RequestId, u64)>,
    outcomes: BTreeMap<RequestId, Result<Outcome, Rejection>>,
    /// The clock by which request outcomes expire, a lower bound on the elapsed milliseconds: the sum of the intervals
    /// between commands of the same leader. The gap between leaders is not counted, because their clocks may differ.
    /// Outcomes are then kept longer.
    clock: u64,
    /// The Raft term of the previous command, and the latest timestamp in that term.
    before: Option<(u64, UnixMillis)>,
}

impl RequestLog {
    /// The outcome of a recently applied request.
    pub fn outcome(&self, request: RequestId) -> Option<&Result<Outcome, Rejection>> {
        self.outcomes.get(&request)
    }

    /// The number of stored outcomes.
    pub fn count(&self) -> usize {
        self.applied.len()
    }

    /// Advances the deduplication table's clock to a command's Raft term and time, and expires old request outcomes.
    pub(crate) fn advance(&mut self, term: u64, at: UnixMillis) {
        // A leader's first command may be delayed, and that delay must not count as elapsed time.
        let mut latest = UnixMillis(at.0.saturating_add(LATE_MAX_MS));
        if let Some((before_term, before)) = self.before
            && before_term == term
        {
            self.clock = self.clock.saturating_add(at.since(before));
            // A delayed command must not move the time back, or the interval would be counted twice. A timestamp older
            // than any possible delay means that the leader's clock was set back, so counting restarts from it.
            if before.since(at) <= 2 * LATE_MAX_MS {
                latest = at.max(before);
            }
        }
        self.before = Some((term, latest));
        while let Some((oldest, applied)) = self.applied.front()
            && self.clock.saturating_sub(*applied) > REQUESTS_KEPT_MS
        {
            self.outcomes.remove(oldest);
            self.applied.pop_front();
        }
    }

    /// Whether the request deduplication table is full for this kind of caller.
    pub(crate) fn is_full(&self, caller: Caller) -> bool {
        let room = match caller {
            Caller::Caller => REQUESTS_MAX,
            Caller::Cluster => REQUESTS_MAX + REQUESTS_RESERVED,
        };
        self.applied.len() >= room
    }

    pub(crate) fn remember(&mut self, request: RequestId, outcome: Result<Outcome, Rejection>) {
        if self.outcomes.insert(request, outcome).is_none() {
            self.applied.push_back((request, self.clock));
        }
    }
}

#[cfg(test)]
mod tests;
