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
pub(crate) mod mount;
mod output;
mod session;

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};

use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::Uploaded;
use blixard_core::fencing::assignment::data::Upload;
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{BackupQuery, CopyError, Job, RepositoryAccess};
use blixard_core::ports::sandbox::{Mount, MountMode, Privilege};
use blixard_model::chain;
use tokio::sync::{Mutex, Semaphore};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::disk::{failed, make_dir, names, remove};
use crate::program::Programs;
use output::{FileFailure, Summary};
use session::{Call, FILES, ResticSession};

/// The file of a backup that has its VM's generated secrets.
pub(crate) const SECRETS: &str = "secrets.json";
/// How long a backup or a restore waits for a lock.
const LOCK_WAIT: Duration = Duration::from_hours(2);
/// A restore that has begun is repeated until it has made no progress for this long.
const OUTAGE_MAX: Duration = Duration::from_hours(6);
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
    unlocking: Arc<parking_lot::Mutex<JoinSet<()>>>,
}

impl Restic {
    /// Removes the secrets that an earlier daemon has left in `secrets_dir`.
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
        let listed = self.open(repository, host, upload, None).await?;
        let backup = NewBackup {
            host,
            dir: &session.directory_with(name, bytes)?,
            parent: None,
            previous: listed.last().map_or(0, |newest| newest.sequence),
            reused: Vec::new(),
            shares: Vec::new(),
            job: None,
        };
        self.back_up(repository, &backup, upload).await
    }

    /// Creates the repository if it is new. Returns some backups of a series, with `wanted` if that still exists.
    pub(crate) async fn open(
        &self,
        repository: &RepositoryAccess,
        host: &str,
        upload: &Upload,
        wanted: Option<&str>,
    ) -> Result<Vec<ListedBackup>, CopyError> {
        let session = ResticSession::open(self, repository)?;
        match history::find(&session, host, wanted).await {
            // A repository that has vanished is more likely unmounted than new.
            Err(CopyError::NoRepository { .. })
                if upload.initializes
                    || !upload.history.has_backups && !session.dir.join("used").exists() =>
            {
                self.create(&session).await.map(|()| Vec::new())
            }
            listed => listed,
        }
    }

    /// Backs up the files in a directory, and applies the upload's retention policy.
    pub(crate) async fn back_up(
        &self,
        repository: &RepositoryAccess,
        backup: &NewBackup<'_>,
        upload: &Upload,
    ) -> Result<PhaseResult, CopyError> {
        let session = ResticSession::open(self, repository)?;
        let secrets = mount_secrets(&session, backup.dir)?;
        let (tag, used) = (history::tags(upload, backup.proof()?, backup.previous), session.dir.join("used"));
        let time =
            humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(upload.taken.0)).to_string();
        let time = time.replace('T', " ").replace('Z', "");
        let excluded: Vec<String> = backup.shares.iter().flat_map(MountedShare::exclusions).collect();
        let mut arguments =
            vec!["backup", ".", "--json", "--host", backup.host, "--tag", &tag, "--time", &time];
        arguments.extend(excluded.iter().map(String::as_str));
        if secrets.is_some() {
            arguments.extend(["--tag", history::HAS_SECRETS]);
        }
        match backup.parent {
            Some(id) if !backup.shares.is_empty() => arguments.extend(["--parent", id]),
            Some(id) if !backup.reused.is_empty() => {
                arguments.extend(["--parent", id, "--ignore-inode", "--ignore-ctime"]);
            }
            _ => arguments.push("--force"),
        }
        let files = Some(Mount { from: backup.dir.to_owned(), to: FILES.into(), mode: MountMode::Read });
        let call = Call {
            arguments,
            files,
            shares: backup.shares.iter().map(MountedShare::mount).chain(secrets).collect(),
            privilege: if backup.shares.is_empty() { Privilege::None } else { Privilege::ReadsFiles },
            job: backup.job,
            limit_kib: upload.limit_kib,
            skipped_bytes: backup.reused.iter().sum(),
            ..Call::default()
        };
        let summary = session.run_locked(&call, LOCK_WAIT).await?;
        if !backup.matches(&summary)? || summary.file_error.is_some() && backup.reused.is_empty() {
            // If this fails, its tag still keeps the backup out of every list.
            drop(self.query(repository, &BackupQuery::Delete(summary.snapshot_id)).await);
            // restic also fails to read a placeholder that it does not find in the parent.
            let unreadable = if backup.reused.is_empty() { summary.file_error } else { None };
            return Err(unreadable.map_or(CopyError::Incomplete, FileFailure::into_error));
        }
        fs::write(&used, "").map_err(failed("write", &used))?;
        let warning = history::expire(&session, &[(backup.host.to_owned(), upload)]).await.err();
        let warning = warning.map(|error| format!("older backups were not removed: {}", chain(&error)));
        let uploaded =
            Some(Uploaded { id: summary.snapshot_id, added_bytes: summary.data_added_packed, medium: None });
        Ok(PhaseResult { uploaded, warning, ..PhaseResult::default() })
    }

    async fn create(&self, session: &ResticSession<'_>) -> Result<(), CopyError> {
        let _creating = self.creating.lock().await;
        let Err(error) = session.run(&Call { creates: true, ..Call::of(&["init"]) }).await else {
            return Ok(());
        };
        // Another backup may have created it meanwhile.
        session.run(&Call::query(&["cat", "config", "--no-lock"])).await.map(drop).map_err(|_| error)
    }

    /// Creates a directory in memory that only root can enter.
    fn new_secrets_dir(&self) -> Result<PathBuf, CopyError> {
        let dir = self.secrets_dir.join(self.sessions.fetch_add(1, Ordering::Relaxed).to_string());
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
        let call = Call { reads_backup: true, ..Call::query(&["dump", "--no-lock", "--", id, &path]) };
        Ok(session.run(&call).await?.stdout)
    }

    /// Restores a backup into a directory that everyone can write. restic keeps the data that is already there.
    pub(crate) async fn restore(
        &self,
        repository: &RepositoryAccess,
        id: &str,
        RestoreTarget { dir, shares, privilege }: RestoreTarget<'_>,
        job: &Job,
    ) -> Result<(), CopyError> {
        let secrets = format!("--exclude=/{SECRETS}");
        let arguments = ["restore", "--json", "--sparse", "--delete", &secrets, "--target", FILES, "--", id];
        let mount = |(name, from): &(PathBuf, PathBuf)| Mount {
            from: from.clone(),
            to: format!("{FILES}/{}", name.display()).into(),
            mode: MountMode::Write,
        };
        let shares = shares.iter().map(mount).collect();
        let files = Some(Mount { from: dir.to_owned(), to: FILES.into(), mode: MountMode::Write });
        let call =
            Call { files, shares, privilege, job: Some(job), reads_backup: true, ..Call::of(&arguments) };
        let unlocked = Call { arguments: [&["--no-lock"], &arguments[..]].concat(), ..call.clone() };
        let session = ResticSession::open(self, repository)?;
        let (mut done_bytes, mut moved, mut was_damaged) = (0, Instant::now(), false);
        loop {
            // The lock keeps a prune from moving the data, but a full or read-only repository must still be restorable.
            let result = match session.run_locked(&call, LOCK_WAIT).await {
                Err(error) if session.refuses_locks() && !matches!(error, CopyError::Locked { .. }) => {
                    session.run(&unlocked).await.map(drop)
                }
                result => result.map(drop),
            };
            let Err(error) = result else { return Ok(()) };
            if session.done_bytes() > done_bytes {
                (done_bytes, moved, was_damaged) = (session.done_bytes(), Instant::now(), false);
            }
            match error {
                // A prune or a broken connection can look like damage.
                CopyError::Damaged { .. } if !was_damaged => was_damaged = true,
                CopyError::Repository { .. } | CopyError::NoRepository { .. }
                    if moved.elapsed() < OUTAGE_MAX =>
                {
                    (job.waits)(format!("retrying: {}", chain(&error)));
                    tokio::time::sleep(moved.elapsed().clamp(Duration::from_secs(2), Duration::from_mins(1)))
                        .await;
                }
                _ => return Err(error),
            }
        }
    }
}

/// The secrets must not touch the disk, so `dir` gets only a placeholder of their size, over which they are mounted.
fn mount_secrets(session: &ResticSession<'_>, dir: &Path) -> Result<Option<Mount>, CopyError> {
    let placeholder = dir.join(SECRETS);
    remove(&placeholder)?;
    let secrets = &session.access.vm_secrets;
    if secrets.is_empty() {
        return Ok(None);
    }
    let created = fs::File::create(&placeholder).and_then(|file| file.set_len(secrets.len() as u64));
    created.map_err(failed("write", &placeholder))?;
    let from = session.directory_with(SECRETS, secrets)?.join(SECRETS);
    Ok(Some(Mount { from, to: format!("{FILES}/{SECRETS}").into(), mode: MountMode::Read }))
}

/// Where a backup is restored.
pub(crate) struct RestoreTarget<'a> {
    pub(crate) dir: &'a Path,
    /// The empty directories in `dir`, each with the directory that restic sees in its place.
    pub(crate) shares: &'a [(PathBuf, PathBuf)],
    pub(crate) privilege: Privilege,
}

/// A directory to back up.
pub(crate) struct NewBackup<'a> {
    /// restic's name for the series of backups.
    pub(crate) host: &'a str,
    pub(crate) dir: &'a Path,
    pub(crate) parent: Option<&'a str>,
    /// The highest sequence number of the series so far.
    pub(crate) previous: u64,
    /// The size of each placeholder, whose contents restic must take from the parent.
    pub(crate) reused: Vec<u64>,
    pub(crate) shares: Vec<MountedShare<'a>>,
    pub(crate) job: Option<&'a Job>,
}

/// A copy of a share, which restic sees in place of the empty directory `name`.
pub(crate) struct MountedShare<'a> {
    pub(crate) from: PathBuf,
    pub(crate) name: PathBuf,
    pub(crate) files: u64,
    pub(crate) excluded: &'a [String],
}

impl MountedShare<'_> {
    fn mount(&self) -> Mount {
        let to = format!("{FILES}/{}", self.name.display()).into();
        Mount { from: self.from.clone(), to, mode: MountMode::Read }
    }

    fn exclusions(&self) -> Vec<String> {
        let escape = |text: String, sign: &str| text.replace(sign, &format!("\\{sign}"));
        let escaped = |path: &String| ["\\", "*", "?", "["].into_iter().fold(path.clone(), escape);
        self.excluded.iter().map(|path| format!("--exclude={}/{}", self.mount().to, escaped(path))).collect()
    }
}

impl NewBackup<'_> {
    /// The tag that says what the summary of a complete backup shows.
    fn proof(&self) -> Result<String, CopyError> {
        if self.shares.is_empty() {
            return Ok(format!("reused:{}", self.reused.len()));
        }
        let others = names(self.dir)?.len().saturating_sub(self.shares.len()) as u64;
        Ok(format!("files:{}", self.shares.iter().map(|share| share.files).sum::<u64>() + others))
    }

    /// Whether restic has stored every file, and has read exactly those that are no placeholders.
    fn matches(&self, summary: &Summary) -> Result<bool, CopyError> {
        if !self.shares.is_empty() {
            return Ok(self.proof()? == format!("files:{}", summary.total_files_processed));
        }
        let size = |name: &String| fs::metadata(self.dir.join(name)).map_or(0, |found| found.len());
        let sizes: Vec<u64> = names(self.dir)?.iter().map(size).collect();
        Ok((summary.total_files_processed, summary.total_bytes_processed, summary.files_unmodified)
            == (sizes.len() as u64, sizes.iter().sum(), self.reused.len() as u64))
    }
}
