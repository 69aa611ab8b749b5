//! Waits for other programs' locks, and removes those that this node's killed processes have left.
//!
//! `restic unlock` removes a lock that has not been refreshed for 30 minutes, and one that has its own host name and a process
//! that it cannot signal. The latter would hit a running restic of another user, or of another machine of the same name. So
//! restic runs here under a host name that nothing else has.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::mem::DropGuard;
use std::path::Path;
use std::time::Duration;

use blixard_core::ports::copies::{CopyError, RepositoryAccess};
use blixard_model::chain;
use tokio::time::Instant;

use super::Restic;
use super::output::Summary;
use super::session::{Call, ResticSession};
use crate::disk::{failed, make_dir, names};

/// A file among a session's secrets that names its repository while restic may hold a lock.
const MARKER: &str = "locking";
/// The delays before the attempts to remove a lock. Its process must have exited first.
const UNLOCK_DELAYS: [Duration; 3] =
    [Duration::from_secs(3), Duration::from_secs(12), Duration::from_secs(30)];

/// The repositories that an earlier daemon may have left locked.
pub(super) fn left_in(secrets_dir: &Path) -> Vec<RepositoryAccess> {
    let marked = |name| serde_json::from_slice(&fs::read(secrets_dir.join(name).join(MARKER)).ok()?).ok();
    names(secrets_dir).unwrap_or_default().into_iter().filter_map(marked).collect()
}

impl Restic {
    /// Runs restic through `wrapper NAME PROGRAM -- ARGUMENTS`. Without that, no lock is ever removed.
    #[must_use]
    pub fn with_own_host_name(mut self, mut wrapper: Vec<String>) -> Self {
        let path = self.state_dir.join("host-name");
        let stored = fs::read_to_string(&path).ok().filter(|name| !name.is_empty());
        wrapper.push(stored.unwrap_or_else(|| {
            let name = format!("blixard-{:016x}", RandomState::new().hash_one(()));
            let written = make_dir(&self.state_dir, &self.state_dir)
                .and_then(|()| fs::write(&path, &name).map_err(failed("write", &path)));
            if let Err(error) = written {
                tracing::warn!(error = chain(&error), "cannot store restic's host name");
            }
            name
        }));
        self.wrapper = wrapper;
        for access in std::mem::take(&mut self.left_locked) {
            self.unlock_later(access);
        }
        self
    }

    fn unlock_later(&self, access: RepositoryAccess) {
        // The marker outlasts a daemon that is shutting down.
        let dir = self.new_secrets_dir().and_then(|dir| mark(&dir, &access).map(|()| dir));
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return };
        let restic = Self { unlocking: std::sync::Arc::default(), ..self.clone() };
        let mut tasks = self.unlocking.lock();
        while tasks.try_join_next().is_some() {}
        let unlock = async move {
            for delay in UNLOCK_DELAYS {
                tokio::time::sleep(delay).await;
                if let Err(error) = async { ResticSession::open(&restic, &access)?.unlock().await }.await {
                    tracing::debug!(error = chain(&error), "cannot remove the lock of an interrupted restic");
                }
            }
            drop(dir.map(fs::remove_dir_all));
        };
        tasks.spawn_on(unlock, &runtime);
    }
}

fn mark(dir: &Path, access: &RepositoryAccess) -> Result<(), CopyError> {
    let path = dir.join(MARKER);
    let json = serde_json::to_vec(access).map_err(Into::into);
    json.and_then(|json| fs::write(&path, json)).map_err(failed("write", &path))
}

impl ResticSession<'_> {
    async fn unlock(&self) -> Result<(), CopyError> {
        if !self.restic.wrapper.is_empty() {
            self.run(&Call::query(&["unlock"])).await?;
        }
        Ok(())
    }

    /// Runs a command that locks the repository. It waits in short rounds, because restic does not notice that a lock has
    /// become stale while it waits.
    pub(super) async fn run_locked(&self, call: &Call<'_>, timeout: Duration) -> Result<Summary, CopyError> {
        mark(&self.secrets, self.access)?;
        let deadline = Instant::now() + timeout;
        // Removes the lock of a call that was cancelled or killed.
        let unlocker = DropGuard::new(self, |session| session.restic.unlock_later(session.access.clone()));
        let waiting =
            Call { arguments: [&["--retry-lock=20s"], &call.arguments[..]].concat(), ..call.clone() };
        let mut result = self.run(call).await;
        while matches!(result, Err(CopyError::Locked { .. })) && Instant::now() < deadline {
            if let Some(job) = call.job {
                let reason = "waiting for the repository, which retention or another program has locked";
                (job.waits)(reason.to_owned());
            }
            self.unlock().await?;
            result = self.run(&waiting).await;
        }
        // Without its connection, restic cannot remove its lock either.
        if !self.was_killed() && !matches!(result, Err(CopyError::Repository { .. })) {
            DropGuard::dismiss(unlocker);
        }
        Ok(result?.summary)
    }
}
