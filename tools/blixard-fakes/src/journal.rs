//! In-memory VM consoles. Tests supply each line and its timestamp.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::journal::{Journal, JournalError, LogLine, LogLines, LogQuery};
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Clones share state.
#[derive(Debug, Clone, Default)]
pub struct FakeJournal {
    consoles: Arc<Mutex<BTreeMap<RunUnitName, Console>>>,
}

#[derive(Debug, Default)]
struct Console {
    lines: Vec<LogLine>,
    restarts: u32,
    // Unbounded, but limited by what a test prints.
    followers: Vec<mpsc::UnboundedSender<LogLine>>,
}

impl FakeJournal {
    pub fn new() -> Self {
        Self::default()
    }

    /// Appends a line to a unit's console.
    pub fn print(&self, unit: &RunUnitName, at: UnixMillis, text: &str) {
        let mut consoles = self.consoles.lock();
        let console = consoles.entry(unit.clone()).or_default();
        let line = LogLine { at, text: text.to_owned(), run_id: Some(format!("run-{}", console.restarts)) };
        console.followers.retain(|follower| follower.send(line.clone()).is_ok());
        console.lines.push(line);
    }

    /// Gives the unit's next lines a new run ID.
    pub fn restart(&self, unit: &RunUnitName) {
        self.consoles.lock().entry(unit.clone()).or_default().restarts += 1;
    }

    /// How many readers follow a unit's console.
    pub fn followers(&self, unit: &RunUnitName) -> usize {
        let consoles = self.consoles.lock();
        let console = consoles.get(unit);
        console.map_or(0, |console| console.followers.iter().filter(|one| !one.is_closed()).count())
    }
}

#[async_trait]
impl Journal for FakeJournal {
    async fn lines(&self, unit: RunUnitName, query: LogQuery) -> Result<LogLines, JournalError> {
        let mut consoles = self.consoles.lock();
        let console = consoles.entry(unit).or_default();
        let tail = query.tail.map_or(usize::MAX, |lines| usize::try_from(lines).unwrap_or(usize::MAX));
        let first = console.lines.len().saturating_sub(tail);
        let recent = console.lines.iter().skip(first).filter(|line| Some(line.at) >= query.since);
        let printed: Vec<_> = recent.cloned().map(Ok).collect();
        let printed = stream::iter(printed);
        if !query.follow {
            return Ok(Box::pin(printed));
        }
        let (follower, lines) = mpsc::unbounded_channel();
        console.followers.push(follower);
        let coming = stream::unfold(lines, |mut lines| async move {
            let line = lines.recv().await?;
            Some((Ok(line), lines))
        });
        Ok(Box::pin(printed.chain(coming)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit() -> RunUnitName {
        RunUnitName::of(&"web".parse().unwrap())
    }

    fn printed() -> FakeJournal {
        let journal = FakeJournal::new();
        for (at, text) in [(1, "one"), (2, "two"), (3, "three")] {
            journal.print(&unit(), UnixMillis(at), text);
        }
        journal
    }

    #[tokio::test]
    async fn tail_returns_newest_lines_in_order() {
        let query = LogQuery { tail: Some(2), follow: false, since: None };
        let lines = printed().lines(unit(), query).await.unwrap();
        let texts: Vec<_> = lines.map(|line| line.unwrap().text).collect().await;
        assert_eq!(texts, ["two", "three"]);
    }

    #[tokio::test]
    async fn follower_receives_new_lines_until_dropped() {
        let journal = printed();
        let query = LogQuery { tail: Some(0), follow: true, since: None };
        let mut lines = journal.lines(unit(), query).await.unwrap();
        journal.print(&unit(), UnixMillis(4), "four");
        assert_eq!(lines.next().await.unwrap().unwrap().text, "four");
        assert_eq!(journal.followers(&unit()), 1);
        drop(lines);
        assert_eq!(journal.followers(&unit()), 0);
    }
}
