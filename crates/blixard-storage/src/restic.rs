//! Runs restic in a sandbox. Its secrets reach it as files, never as arguments or variables.
//!
//! ```text
//! <state>/repositories/<hash of the URL>/cache     restic's cache
//! <state>/repositories/<hash of the URL>/used      exists once a backup has succeeded
//! <state>/repositories/<hash of the URL>/pruned    has the time of the last prune
//! <state>/repositories/host-name                   the host name in this node's locks
//! ```

mod history;
mod locks;
mod output;
mod session;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::{Duration, UNIX_EPOCH};

use blixard_core::fencing::assignment::data::Upload;
use blixard_core::model::command::PhaseResult;
use blixard_core::model::data::Uploaded;
use blixard_core::ports::copies::{CopyError, ProgressSink, RepositoryAccess};
use blixard_core::ports::sandbox::{Mount, MountMode};
use blixard_types::chain;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;

use crate::disk::{failed, make_dir, names};
use crate::program::Programs;
use output::Summary;
use session::{Call, FILES, ResticSession};

/// How long a backup or a restore waits for a lock.
const LOCK_WAIT: Duration = Duration::from_hours(2);
/// Each call derives a key with scrypt, and any viewer can cause one.
const QUERIES_AT_ONCE: usize = 2;

/// The restic repositories that this node uses. Clones share their locks.
#[derive(Debug, Clone)]
pub struct Restic {
    programs: Programs,
    state_dir: PathBuf,
    /// A directory in memory for the secrets of the running calls.
    secrets_dir: PathBuf,
    sessions: Arc<AtomicU64>,
    /// Two simultaneous `restic init` would leave a repository with two master keys.
    creating: Arc<Mutex<()>>,
    queries: Arc<Semaphore>,
    /// The command, with its arguments, that gives restic its host name.
    wrapper: Vec<String>,
    left_locked: Vec<RepositoryAccess>,
    unlocking: Arc<std::sync::Mutex<JoinSet<()>>>,
}

impl Restic {
    /// Removes the secrets that an earlier daemon has left in `secrets_dir`.
    #[must_use]
    pub fn new(programs: Programs, state_dir: &Path, secrets_dir: PathBuf) -> Self {
        let left_locked = locks::left_in(&secrets_dir);
        drop(fs::remove_dir_all(&secrets_dir));
        let (state_dir, queries) =
            (state_dir.join("repositories"), Arc::new(Semaphore::new(QUERIES_AT_ONCE)));
        Self {
            programs,
            state_dir,
            secrets_dir,
            sessions: Arc::default(),
            creating: Arc::default(),
            queries,
            wrapper: Vec::new(),
            left_locked,
            unlocking: Arc::default(),
        }
    }

    /// Backs up one file that must not touch the disk. `host` is restic's name for a series of backups.
    pub async fn back_up_secret(
        &self,
        repository: &RepositoryAccess,
        host: &str,
        (name, bytes): (&str, &[u8]),
        upload: &Upload,
    ) -> Result<PhaseResult, CopyError> {
        let session = ResticSession::open(self, repository)?;
        let progress: ProgressSink = Arc::new(|_, _| ());
        self.back_up(repository, host, &session.directory_with(name, bytes)?, upload, &progress).await
    }

    /// Backs up the files in a directory, creates the repository if it is new, and applies the retention policy.
    pub(crate) async fn back_up(
        &self,
        repository: &RepositoryAccess,
        host: &str,
        dir: &Path,
        upload: &Upload,
        progress: &ProgressSink,
    ) -> Result<PhaseResult, CopyError> {
        let session = ResticSession::open(self, repository)?;
        let (tag, used) = (history::tags(upload), session.dir.join("used"));
        let time =
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(upload.taken.0)).to_string();
        let time = time.replace('T', " ").replace('Z', "");
        let arguments = ["backup", ".", "--json", "--host", host, "--tag", &tag, "--time", &time];
        let files = Mount { from: dir.to_owned(), to: FILES.into(), mode: MountMode::Read };
        let call = Call { files: Some(files), progress: Some(progress), ..Call::of(&arguments) };
        let summary = match session.run_locked(&call, LOCK_WAIT).await {
            // A repository that has vanished is more likely unmounted than new.
            Err(CopyError::NoRepository { .. })
                if upload.initializes || !upload.history.has_backups && !used.exists() =>
            {
                self.create(&session).await?;
                session.run_locked(&call, LOCK_WAIT).await?
            }
            result => result?,
        };
        let uploaded = uploaded(summary, dir)?;
        fs::write(&used, "").map_err(failed("write", &used))?;
        let warning = history::expire(&session, host, upload).await.err();
        let warning = warning.map(|error| format!("older backups were not removed: {}", chain(&error)));
        Ok(PhaseResult { uploaded: Some(uploaded), warning, ..PhaseResult::default() })
    }

    async fn create(&self, session: &ResticSession<'_>) -> Result<(), CopyError> {
        let _alone = self.creating.lock().await;
        let Err(error) = session.run(&Call { creates: true, ..Call::of(&["init"]) }).await else {
            return Ok(());
        };
        // Another backup may have created it meanwhile.
        session.run(&Call::query(&["cat", "config", "--no-lock"])).await.map(drop).map_err(|_| error)
    }

    /// Creates a directory in memory that only root can enter.
    fn new_secrets_dir(&self) -> Result<PathBuf, CopyError> {
        let dir = self
            .secrets_dir
            .join(self.sessions.fetch_add(1, std::sync::atomic::Ordering::Relaxed).to_string());
        make_dir(&self.secrets_dir, &dir).map(|()| dir)
    }

    /// Reads a small file of a backup.
    pub(crate) async fn read(
        &self,
        repository: &RepositoryAccess,
        id: &str,
        name: &str,
    ) -> Result<Vec<u8>, CopyError> {
        let (session, path) = (ResticSession::open(self, repository)?, format!("/{name}"));
        let _turn = self.queries.acquire().await;
        Ok(session
            .run(&Call { reads_backup: true, ..Call::query(&["dump", "--no-lock", "--", id, &path]) })
            .await?
            .stdout)
    }

    /// Restores a backup into a directory that everyone can write. Its lock keeps a prune from moving the data.
    pub(crate) async fn restore(
        &self,
        repository: &RepositoryAccess,
        id: &str,
        dir: &Path,
        progress: &ProgressSink,
    ) -> Result<(), CopyError> {
        let arguments = ["restore", "--json", "--sparse", "--target", FILES, "--", id];
        let files = Some(Mount { from: dir.to_owned(), to: FILES.into(), mode: MountMode::Write });
        let call = Call { files, progress: Some(progress), reads_backup: true, ..Call::of(&arguments) };
        let session = ResticSession::open(self, repository)?;
        match session.run_locked(&call, LOCK_WAIT).await {
            // A full or read-only repository must still be restorable.
            Err(error) if session.refuses_locks() && !matches!(error, CopyError::Locked { .. }) => {}
            result => return result.map(drop),
        }
        let call = Call { arguments: [&["--no-lock"], &arguments[..]].concat(), ..call };
        match session.run(&call).await {
            // A prune may have moved the data meanwhile.
            Err(CopyError::Damaged { .. }) => session.run(&call).await.map(drop),
            result => result.map(drop),
        }
    }
}

/// restic can succeed without having read every file, so its totals are compared with the directory.
fn uploaded(summary: Summary, dir: &Path) -> Result<Uploaded, CopyError> {
    let sizes: Vec<u64> =
        names(dir)?.iter().map(|name| fs::metadata(dir.join(name)).map_or(0, |found| found.len())).collect();
    if (summary.total_files_processed, summary.total_bytes_processed)
        != (sizes.len() as u64, sizes.iter().sum())
    {
        return Err(session::RESTIC.failed("it has not stored every file; try again"));
    }
    Ok(Uploaded { id: summary.snapshot_id, added_bytes: summary.data_added_packed })
}
