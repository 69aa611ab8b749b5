//! Tells a lasting problem of the host's network from one that the next attempt repairs.

use std::time::Duration;

use tokio::time::Instant;

/// Links come and go with their VMs, which can make single attempts fail.
const LASTING: Duration = Duration::from_secs(5);

/// Consecutive attempts that have all left problems.
#[derive(Default, Clone)]
pub(super) struct Streak {
    /// The problems of the latest attempt.
    problems: Vec<String>,
    since: Option<Instant>,
}

impl Streak {
    /// Adds an attempt. One without problems ends the streak.
    pub(super) fn with(&self, problems: Vec<String>) -> Self {
        let since = (!problems.is_empty()).then(|| self.since.unwrap_or_else(Instant::now));
        Self { problems, since }
    }

    pub(super) fn lasting_problems(&self) -> &[String] {
        if self.since.is_some_and(|since| since.elapsed() >= LASTING) { &self.problems } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_an_unbroken_streak_lasts() {
        let failed = |streak: &Streak| streak.with(vec!["no route".to_owned()]);
        let first = failed(&Streak::default());
        tokio::time::advance(LASTING).await;
        assert_eq!(failed(&first).lasting_problems(), ["no route"]);
        assert_eq!(failed(&first.with(Vec::new())).lasting_problems(), [""; 0]);
    }
}
