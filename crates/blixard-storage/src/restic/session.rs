//! The command line, the secrets and the mounts with which restic reaches one repository.

use std::fs;
use std::num::NonZeroU32;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use blixard_core::data::state::{Backend, Repository};
use blixard_core::ports::copies::{CopyError, Job, RepositoryAccess};
use blixard_core::ports::sandbox::{Access, Input, Mount, MountMode, Network, Privilege, SandboxedProgram};
use blixard_core::secret::formats::{self, FormatError};
use blixard_launcher::SecretFile;
use blixard_model::Sha256Hash;
use data_encoding::HEXLOWER;
use tokio::sync::Notify;

use super::Restic;
use super::output::{Output, Summary};
use crate::disk::{failed, make_dir, set_mode};
use crate::program::Program;

pub(super) const RESTIC: Program = Program { name: "restic", package: "restic" };
const SSH: Program = Program { name: "ssh", package: "openssh-client" };

/// Where restic sees the files that it backs up or restores. It finds a backup's parent by this path.
pub(super) const FILES: &str = "/run/blixard-data/files";
/// Where restic sees a repository that is a directory.
pub(super) const DIRECTORY: &str = "/run/blixard-data/repository";
const CACHE: &str = "/run/blixard-data/cache";

/// ssh expands the variables, which name the unit's credentials.
const SSH_OPTIONS: &str = "sftp.args=-F /dev/null -o IdentityFile=${SSH_KEY} -o IdentitiesOnly=yes \
    -o UserKnownHostsFile=${SSH_HOSTS} -o GlobalKnownHostsFile=/dev/null -o HostKeyAlias=repository \
    -o StrictHostKeyChecking=yes -o BatchMode=yes -o ConnectTimeout=20 -o ServerAliveInterval=15 -o LogLevel=ERROR";

const QUERY_TIME_MS: u64 = 120_000;
/// How long restic may take to exit after its last attempt to store data has failed. On a full disk, version 0.18 sometimes does not.
const EXIT_TIME: Duration = Duration::from_secs(20);
/// restic prints about 1 KiB for each backup, and twice that for one that retention keeps.
const LIST_BYTES_MAX: u64 = 256 << 20;
/// restic retries a failed request for 15 minutes, with growing delays. Before any data has moved, it is stopped at a
/// delay of this many seconds.
const RETRY_DELAY_MAX: f64 = 15.0;
const QUERY_RETRY_DELAY_MAX: f64 = 2.0;

#[derive(Clone, Default)]
pub(super) struct Call<'a> {
    pub(super) arguments: Vec<&'a str>,
    pub(super) files: Option<Mount>,
    pub(super) shares: Vec<Mount>,
    pub(super) privilege: Privilege,
    /// The socket that `restic mount` serves.
    pub(super) connection: Option<Input>,
    /// Receives the progress.
    pub(super) job: Option<&'a Job>,
    /// The size of the files that restic counts, but does not read.
    pub(super) skipped_bytes: u64,
    pub(super) limit_kib: Option<NonZeroU32>,
    /// Whether a user waits for its output.
    pub(super) is_query: bool,
    /// Replaces the usual limit for its output.
    pub(super) stdout_max: Option<u64>,
    /// Whether it creates the repository.
    pub(super) creates: bool,
    /// Whether missing or invalid data means that a backup is damaged.
    pub(super) reads_backup: bool,
}

impl<'a> Call<'a> {
    pub(super) fn of(arguments: &[&'a str]) -> Self {
        Self { arguments: arguments.to_vec(), ..Self::default() }
    }

    pub(super) fn query(arguments: &[&'a str]) -> Self {
        Self { is_query: true, ..Self::of(arguments) }
    }

    /// A query whose output grows with the number of backups.
    pub(super) fn list(arguments: &[&'a str]) -> Self {
        Self { stdout_max: Some(LIST_BYTES_MAX), ..Self::query(arguments) }
    }
}

pub(super) struct Finished {
    pub(super) stdout: Vec<u8>,
    pub(super) summary: Summary,
}

/// A repository, with a directory in memory that is deleted with this value.
pub(super) struct ResticSession<'a> {
    pub(super) restic: &'a Restic,
    pub(super) access: &'a RepositoryAccess,
    /// This node's files for the repository.
    pub(super) dir: PathBuf,
    pub(super) secrets: PathBuf,
    was_killed: AtomicBool,
    refuses_locks: AtomicBool,
    done_bytes: AtomicU64,
    files: Vec<SecretFile>,
}

impl Drop for ResticSession<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.secrets) {
            tracing::warn!(%error, dir = %self.secrets.display(), "cannot remove the secrets of a repository");
        }
    }
}

fn invalid_login(access: &RepositoryAccess, problem: FormatError) -> CopyError {
    CopyError::InvalidLogin { secret: access.repository.login_secret.clone().unwrap_or_default(), problem }
}

/// The file with the keys for S3. Without valid keys, restic would ask the cloud's metadata service for some.
fn s3_credentials(access: &RepositoryAccess) -> Result<String, CopyError> {
    let (id, key) = formats::s3_login(&access.login).map_err(|problem| invalid_login(access, problem))?;
    // restic's INI parser takes the text between backticks literally.
    let literal = |text: &str| {
        if text.contains(['#', ';', '"', '\'', '\\']) { format!("`{text}`") } else { text.to_owned() }
    };
    Ok(format!("[default]\naws_access_key_id = {}\naws_secret_access_key = {}\n", literal(id), literal(key)))
}

impl<'a> ResticSession<'a> {
    pub(super) fn open(restic: &'a Restic, access: &'a RepositoryAccess) -> Result<Self, CopyError> {
        let repository = &access.repository;
        let mut values = vec![("RESTIC_PASSWORD_FILE", access.password.clone())];
        match repository.backend() {
            Backend::Directory => {}
            Backend::S3 => values.push(("AWS_SHARED_CREDENTIALS_FILE", s3_credentials(access)?.into())),
            Backend::Sftp => {
                restic.programs.find(SSH)?;
                let key =
                    formats::ssh_key(&access.login).map_err(|problem| invalid_login(access, problem))?;
                let known = format!("repository {}\n", repository.host_key.as_deref().unwrap_or_default());
                values.extend([("SSH_KEY", key.into()), ("SSH_HOSTS", known.into())]);
            }
        }
        let dir = restic.state_dir.join(HEXLOWER.encode(&Sha256Hash::of(repository.url.as_bytes()).0));

        make_dir(&restic.state_dir, &dir.join("cache")).and_then(|()| set_mode(&dir.join("cache"), 0o777))?;
        let secrets = restic.new_secrets_dir()?;
        Ok(Self {
            restic,
            access,
            dir,
            secrets,
            was_killed: false.into(),
            refuses_locks: false.into(),
            done_bytes: 0.into(),
            files: values,
        })
    }

    /// A directory in memory that has one file, and is removed with the session.
    pub(super) fn directory_with(&self, name: &str, bytes: &[u8]) -> Result<PathBuf, CopyError> {
        let dir = self.secrets.join("files");
        let path = dir.join(name);
        make_dir(&self.restic.secrets_dir, &dir)?;
        fs::write(&path, bytes).map_err(failed("write", &path))?;
        set_mode(&path, 0o644).map(|()| dir)
    }

    fn command(&self, call: &Call<'_>) -> Result<SandboxedProgram, CopyError> {
        let (Repository { url, region, .. }, backend) =
            (&self.access.repository, self.access.repository.backend());
        let mut mounts =
            vec![Mount { from: self.dir.join("cache"), to: CACHE.into(), mode: MountMode::Write }];
        mounts.extend(call.files.iter().chain(&call.shares).cloned());
        // Without a lock, the host name does not matter.
        let sets_host_name = call.connection.is_none() && !self.restic.wrapper.is_empty();
        let mut argv = if call.connection.is_some() {
            ["/bin/sh", "-c", super::mount::START, "sh"].map(str::to_owned).into()
        } else {
            self.restic.wrapper.clone()
        };
        argv.push(self.restic.programs.find(RESTIC)?);
        argv.extend(sets_host_name.then(|| "--".to_owned()));
        argv.push(format!("--cache-dir={CACHE}"));
        match backend {
            Backend::Directory => {
                let mode = if call.creates { MountMode::Create } else { MountMode::Optional };
                mounts.push(Mount { from: url.into(), to: DIRECTORY.into(), mode });
                argv.push(format!("--repo={DIRECTORY}"));
            }
            Backend::Sftp => argv.extend([format!("--repo={url}"), format!("--option={SSH_OPTIONS}")]),
            Backend::S3 => argv.push(format!("--repo={url}")),
        }
        argv.extend(call.limit_kib.map(|rate| format!("--limit-upload={rate}")));
        argv.extend(call.arguments.iter().map(|&argument| argument.to_owned()));
        let directory = call.files.as_ref().map(|_| FILES);
        let access = Access {
            mounts,
            directory,
            input: call.connection.clone(),
            merges_output: !call.is_query,
            sets_host_name,
            privilege: call.privilege,
            ..Access::default()
        };
        let mut command = self.restic.programs.command("restic", argv, access);
        let variables = [("TZ", "UTC"), ("RESTIC_PROGRESS_FPS", "2")]
            .into_iter()
            .chain(region.as_deref().map(|region| ("AWS_DEFAULT_REGION", region)));
        command.environment.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));

        if backend != Backend::Directory {
            command.network = Network::Host;
        }
        if call.is_query {
            command.limits.time_ms = QUERY_TIME_MS;
        }
        command.limits.stdout_max = call.stdout_max.unwrap_or(command.limits.stdout_max);
        Ok(command)
    }

    pub(super) async fn run(&self, call: &Call<'_>) -> Result<Finished, CopyError> {
        let (mut output, retries_in_vain) = (Output::default(), Notify::new());
        let must_fail = Notify::new();
        let read = |line: &str| {
            output.read(line);
            if let Some(((done, total), job)) = output.progress.take().zip(call.job) {
                let [done, total] = [done, total].map(|bytes| bytes.saturating_sub(call.skipped_bytes));
                self.done_bytes.fetch_max(done, Ordering::Relaxed);
                (job.progress)(done, total);
            } else if let Some(job) = call.job
                && line.contains("retrying after ")
            {
                (job.waits)(format!("retrying: {}", output.error(1, &self.access.repository, false)));
            }
            // A restore can do without its lock.
            let delay_max =
                if call.is_query || call.reads_backup && output.cannot_lock && self.done_bytes() == 0 {
                    QUERY_RETRY_DELAY_MAX
                } else if self.done_bytes() == 0 || output.is_permanent() {
                    RETRY_DELAY_MAX
                } else {
                    f64::INFINITY
                };
            if output.retry_delay >= delay_max || output.lacks_bucket() && !call.creates {
                retries_in_vain.notify_one();
            }
            if output.cannot_succeed {
                must_fail.notify_one();
            }
        };
        let hangs = async {
            must_fail.notified().await;
            tokio::time::sleep(EXIT_TIME).await;
        };
        let ended = tokio::select! {
            ended = self.restic.programs.run(RESTIC, self.command(call)?, &self.files, read) => ended.map(Some),
            () = retries_in_vain.notified() => Ok(None),
            () = hangs => Ok(None),
        };
        self.was_killed.fetch_or(!matches!(ended, Ok(Some(_))), Ordering::Relaxed);
        self.refuses_locks.store(output.cannot_lock, Ordering::Relaxed);
        let (status, stdout) = ended?.unwrap_or((1, Vec::new()));
        if output.has_failed(status) {
            return Err(output.error(status, &self.access.repository, call.reads_backup));
        }
        Ok(Finished { stdout, summary: Summary { file_error: output.file_error, ..output.summary } })
    }

    /// The greatest progress of any call.
    pub(super) fn done_bytes(&self) -> u64 {
        self.done_bytes.load(Ordering::Relaxed)
    }

    /// Whether a call has ended in a way that may leave its lock behind.
    pub(super) fn was_killed(&self) -> bool {
        self.was_killed.load(Ordering::Relaxed)
    }

    /// Whether the repository has refused to store the lock of the latest call.
    pub(super) fn refuses_locks(&self) -> bool {
        self.refuses_locks.load(Ordering::Relaxed)
    }
}
