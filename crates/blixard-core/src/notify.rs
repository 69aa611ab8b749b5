//! Decides which problems and recoveries a receiver is sent, and when.
//!
//! The leader compares the current findings with the problems that the state records as delivered. So a new leader
//! continues where the previous one stopped, and repeats at most the last message.

pub mod message;
pub mod state;

use std::collections::{BTreeMap, BTreeSet};

use crate::time::BootMillis;
use state::{Alert, Topic, TopicKind};

/// How long the first change waits for others.
pub const BATCH_MS: u64 = 10_000;
/// The most problems, and recoveries, in a batch. Its command must fit into the log.
const BATCH_MAX: usize = 1000;
/// The delay after a failed delivery doubles up to this.
const RETRY_MAX_MS: u64 = 60_000;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub episode: String,
    /// A sentence that names the subject. It may quote untrusted text.
    pub summary: String,
    /// The next command. It has only validated names.
    pub command: String,
    /// How long the topic must have been in trouble before the problem is sent.
    pub hold_ms: u64,
}

/// The topics that are not known to be well. `None` raises no problem and ends none, as for a VM that is starting.
pub type Findings = BTreeMap<Topic, Option<Problem>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Notice {
    pub topic: Topic,
    pub problem: Problem,
    /// Whether the problem ended before it could be delivered.
    pub has_ended: bool,
}

/// The content of one message.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    pub problems: Vec<Notice>,
    pub recoveries: Vec<Topic>,
}

impl Batch {
    /// The alerts that a delivery of this batch raises, and the topics that it clears.
    pub fn effect(&self) -> (Vec<Alert>, Vec<Topic>) {
        let (ended, open): (Vec<_>, Vec<_>) = self.problems.iter().partition(|notice| notice.has_ended);
        let alert =
            |notice: &Notice| Alert { topic: notice.topic.clone(), episode: notice.problem.episode.clone() };
        let cleared = ended.into_iter().map(|notice| &notice.topic).chain(&self.recoveries);
        (open.into_iter().map(alert).collect(), cleared.cloned().collect())
    }
}

/// The leader's memory for one receiver.
#[derive(Debug, Default)]
pub struct Outbox {
    /// When each topic first had a problem.
    since: BTreeMap<Topic, BootMillis>,
    unsent: BTreeMap<Topic, Problem>,
    send_at: Option<BootMillis>,
    retry_ms: u64,
}

impl Outbox {
    /// Takes in the findings, and returns the batch that is due. Report its delivery with [`Self::delivered`] or
    /// [`Self::failed`].
    pub fn observe(
        &mut self,
        findings: &Findings,
        reported: &BTreeSet<Alert>,
        now: BootMillis,
    ) -> Option<Batch> {
        let reported: BTreeMap<_, _> = reported.iter().map(|alert| (&alert.topic, &alert.episode)).collect();
        self.since.retain(|topic, _| findings.contains_key(topic));
        // A promotion that has happened needs no attention.
        self.unsent.retain(|topic, _| topic.kind != TopicKind::Promotion || findings.contains_key(topic));
        for (topic, problem) in findings.iter().filter_map(|(topic, found)| Some((topic, found.as_ref()?))) {
            let since = *self.since.entry(topic.clone()).or_insert(now);
            if now.since(since) >= problem.hold_ms && reported.get(topic) != Some(&&problem.episode) {
                self.unsent.insert(topic.clone(), problem.clone());
            }
        }
        let has_recovered = |topic: &Topic| !findings.contains_key(topic) && !self.unsent.contains_key(topic);
        let recoveries = reported.into_keys().filter(|topic| has_recovered(topic));
        let recoveries: Vec<Topic> = recoveries.take(BATCH_MAX).cloned().collect();
        if self.unsent.is_empty() && recoveries.is_empty() {
            (self.send_at, self.retry_ms) = (None, 0);
            return None;
        }
        if now < *self.send_at.get_or_insert(BootMillis(now.0 + BATCH_MS)) {
            return None;
        }
        let notice = |(topic, problem): (&Topic, &Problem)| Notice {
            topic: topic.clone(),
            problem: problem.clone(),
            has_ended: !findings.contains_key(topic),
        };
        Some(Batch { problems: self.unsent.iter().take(BATCH_MAX).map(notice).collect(), recoveries })
    }

    /// Whether nothing waits to be sent.
    pub const fn is_empty(&self) -> bool {
        self.send_at.is_none()
    }

    pub fn delivered(&mut self, batch: &Batch) {
        for notice in &batch.problems {
            self.unsent.remove(&notice.topic);
        }
        (self.send_at, self.retry_ms) = (None, 0);
    }

    pub fn failed(&mut self, now: BootMillis) {
        self.retry_ms = (self.retry_ms * 2).clamp(BATCH_MS, RETRY_MAX_MS);
        self.send_at = Some(BootMillis(now.0 + self.retry_ms));
    }
}

#[cfg(test)]
mod tests;
