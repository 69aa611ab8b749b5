//! A fake Git branch, and build logs in memory.

use std::collections::BTreeMap;
use std::io;

use async_trait::async_trait;
use blixard_core::gitops::state::{CommitId, Obstacle};
use blixard_core::ports::build_logs::BuildLogs;
use blixard_core::ports::git::{FetchOrder, Fetched, GitFetcher, LockError};
use blixard_core::ports::nix::LockedSource;
use blixard_model::DeploymentId;
use parking_lot::Mutex;

/// One branch, which every URL leads to.
#[derive(Debug, Default)]
pub struct FakeGit(Mutex<Vec<(CommitId, LockedSource)>>);

impl FakeGit {
    /// Adds a commit whose hash repeats `digit`. With `is_forced`, it replaces the history.
    pub fn push(&self, digit: char, source: LockedSource, is_forced: bool) {
        let mut history = self.0.lock();
        history.retain(|_| !is_forced);
        let rev = digit.to_string().repeat(40);
        let source = LockedSource { rev: Some(rev.clone()), ..source };
        history.extend(CommitId::try_from(rev).ok().map(|commit| (commit, source)));
    }

    fn newest(&self, order: &FetchOrder) -> Result<Fetched, Obstacle> {
        let history = self.0.lock();
        let obstacle =
            |commit, reason: &str| Obstacle { commit, reason: reason.to_owned(), hint: "push".to_owned() };
        let (commit, source) =
            history.last().cloned().ok_or_else(|| obstacle(None, "the repository has no branch"))?;
        if order.known.contains(&commit) {
            Ok(Fetched::Known(commit))
        } else if order
            .ancestor
            .as_ref()
            .is_some_and(|ancestor| history.iter().all(|(one, _)| one != ancestor))
        {
            Err(obstacle(Some(commit), "the commit does not descend from the last accepted one"))
        } else {
            Ok(Fetched::New {
                commit,
                subject: "a change".to_owned(),
                source: Box::new(source),
                warning: None,
            })
        }
    }
}

#[async_trait]
impl GitFetcher for FakeGit {
    async fn fetch(&self, order: FetchOrder) -> Result<Fetched, Obstacle> {
        self.newest(&order)
    }

    async fn check_lock(&self, _: &LockedSource) -> Result<(), LockError> {
        Ok(())
    }
}

/// Keeps every log.
#[derive(Debug, Default)]
pub struct FakeLogs(Mutex<BTreeMap<DeploymentId, String>>);

#[async_trait]
impl BuildLogs for FakeLogs {
    async fn write(&self, id: DeploymentId, text: String) -> io::Result<()> {
        self.0.lock().insert(id, text);
        Ok(())
    }

    async fn read(&self, id: DeploymentId) -> io::Result<String> {
        self.0.lock().get(&id).cloned().ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

/// The contract of [`BuildLogs`].
///
/// # Panics
/// If the implementation breaks it.
pub async fn check_build_logs(logs: &dyn BuildLogs) {
    let id = DeploymentId([200; 16]);
    assert_eq!(logs.read(id).await.map_err(|error| error.kind()), Err(io::ErrorKind::NotFound));
    assert!(logs.write(id, "one\nü".to_owned()).await.is_ok());
    assert_eq!(logs.read(id).await.ok().as_deref(), Some("one\nü"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn fake_logs_keep_the_contract() {
        check_build_logs(&FakeLogs::default()).await;
    }
}
