//! The command line, the secrets and the mounts with which restic reaches one repository.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::sync::atomic::Ordering;

use blixard_core::model::data::{Backend, Repository};
use blixard_core::ports::copies::{CopyError, ProgressSink, RepositoryAccess};
use blixard_core::ports::sandbox::{Access, Mount, MountMode, Network, SandboxedProgram};
use blixard_types::Sha256Hash;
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
/// restic retries a failed request for 15 minutes, with growing delays. It is stopped at a delay of this many seconds.
const RETRY_DELAY_MAX: f64 = 15.0;
const QUERY_RETRY_DELAY_MAX: f64 = 2.0;

#[derive(Clone, Default)]
pub(super) struct Call<'a> {
    pub(super) arguments: Vec<&'a str>,
    pub(super) files: Option<Mount>,
    pub(super) progress: Option<&'a ProgressSink>,
    /// Whether a user waits for its output.
    pub(super) is_query: bool,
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
}

pub(super) struct Finished {
    pub(super) stdout: Vec<u8>,
    summary: Summary,
}

/// A repository whose secrets are in files until this is dropped.
pub(super) struct Session<'a> {
    restic: &'a Restic,
    repository: &'a Repository,
    /// This node's files for the repository.
    pub(super) dir: PathBuf,
    secrets: PathBuf,
    /// The file for each variable.
    files: BTreeMap<String, PathBuf>,
}

impl Drop for Session<'_> {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.secrets) {
            tracing::warn!(%error, dir = %self.secrets.display(), "cannot remove the secrets of a repository");
        }
    }
}

/// The login without what an editor may have added: a byte order mark, carriage returns, and space around it.
fn login(access: &RepositoryAccess) -> String {
    String::from_utf8_lossy(&access.login).replace(['\u{feff}', '\r'], "").trim().to_owned()
}

/// The file with the keys for S3. Without valid keys, restic would ask the cloud's metadata service for some.
fn s3_credentials(access: &RepositoryAccess) -> Result<String, CopyError> {
    let is_plain = |text: &str| {
        !text.is_empty()
            && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"+/=._-@:!%*,^~".contains(&byte))
    };
    let login = login(access);
    let keys = login.split_once(':');
    let invalid =
        || CopyError::InvalidLogin { secret: access.repository.login_secret.clone().unwrap_or_default() };
    let (id, key) = keys.filter(|(id, key)| is_plain(id) && is_plain(key)).ok_or_else(invalid)?;
    Ok(format!("[default]\naws_access_key_id = {id}\naws_secret_access_key = {key}\n"))
}

impl<'a> Session<'a> {
    pub(super) fn open(restic: &'a Restic, access: &'a RepositoryAccess) -> Result<Self, CopyError> {
        let repository = &access.repository;
        let mut values = vec![("RESTIC_PASSWORD_FILE", access.password.clone())];
        match repository.backend() {
            Backend::Directory => {}
            Backend::S3 => values.push(("AWS_SHARED_CREDENTIALS_FILE", s3_credentials(access)?.into())),
            Backend::Sftp => {
                restic.programs.find(SSH)?;
                let known = format!("repository {}\n", repository.host_key.as_deref().unwrap_or_default());
                values.extend([
                    ("SSH_KEY", format!("{}\n", login(access)).into()),
                    ("SSH_HOSTS", known.into()),
                ]);
            }
        }
        let dir = restic
            .state_dir
            .join(Sha256Hash::of(repository.url.as_bytes()).0.map(|byte| format!("{byte:02x}")).concat());
        let secrets = restic.secrets_dir.join(restic.sessions.fetch_add(1, Ordering::Relaxed).to_string());
        make_dir(&restic.state_dir, &dir.join("cache")).and_then(|()| set_mode(&dir.join("cache"), 0o777))?;
        make_dir(&restic.secrets_dir, &secrets)?;
        let mut session = Self { restic, repository, dir, secrets, files: BTreeMap::new() };
        for (variable, value) in values {
            let path = session.secrets.join(variable);
            fs::write(&path, value).map_err(failed("write", &path))?;
            session.files.insert(variable.to_owned(), path);
        }
        Ok(session)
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
        let (Repository { url, region, .. }, backend) = (self.repository, self.repository.backend());
        let mut mounts =
            vec![Mount { from: self.dir.join("cache"), to: CACHE.into(), mode: MountMode::Write }];
        mounts.extend(call.files.clone());
        let mut argv = vec![self.restic.programs.find(RESTIC)?, format!("--cache-dir={CACHE}")];
        match backend {
            Backend::Directory => {
                let mode = if call.creates { MountMode::Create } else { MountMode::Optional };
                mounts.push(Mount { from: url.into(), to: DIRECTORY.into(), mode });
                argv.push(format!("--repo={DIRECTORY}"));
            }
            Backend::Sftp => argv.extend([format!("--repo={url}"), format!("--option={SSH_OPTIONS}")]),
            Backend::S3 => argv.push(format!("--repo={url}")),
        }
        argv.extend(call.arguments.iter().map(|&argument| argument.to_owned()));
        let directory = call.files.as_ref().map(|_| FILES);
        let access = Access { mounts, directory, merges_output: !call.is_query, ..Access::default() };
        let mut command = self.restic.programs.command("restic", argv, access);
        let variables = [("TZ", "UTC"), ("RESTIC_PROGRESS_FPS", "2")]
            .into_iter()
            .chain(region.as_deref().map(|region| ("AWS_DEFAULT_REGION", region)));
        command.environment.extend(variables.map(|(name, value)| (name.to_owned(), value.to_owned())));
        command.files.clone_from(&self.files);
        if backend != Backend::Directory {
            command.network = Network::Host;
        }
        if call.is_query {
            command.limits.time_ms = QUERY_TIME_MS;
        }
        Ok(command)
    }

    pub(super) async fn run(&self, call: &Call<'_>) -> Result<Finished, CopyError> {
        let (mut output, stuck) = (Output::default(), Notify::new());
        let delay_max = if call.is_query { QUERY_RETRY_DELAY_MAX } else { RETRY_DELAY_MAX };
        let read = |line: &str| {
            output.read(line, call.progress);
            if output.retry_delay >= delay_max || output.lacks_bucket() && !call.creates {
                stuck.notify_one();
            }
        };
        let (status, stdout) = tokio::select! {
            ended = self.restic.programs.run(RESTIC, self.command(call)?, read) => ended?,
            () = stuck.notified() => (1, Vec::new()),
        };
        if status != 0 {
            return Err(output.error(status, self.repository, call.reads_backup));
        }
        Ok(Finished { stdout, summary: output.summary })
    }

    /// Runs a command that locks the repository. If it is locked, this removes the locks of processes that have died,
    /// and waits for the others.
    pub(super) async fn run_locked(&self, call: &Call<'_>, timeout: &str) -> Result<Summary, CopyError> {
        let finished = match self.run(call).await {
            Err(CopyError::Locked { .. }) => {
                self.run(&Call::of(&["unlock"])).await?;
                self.run(&Call {
                    arguments: [&call.arguments[..], &["--retry-lock", timeout]].concat(),
                    ..call.clone()
                })
                .await
            }
            finished => finished,
        };
        Ok(finished?.summary)
    }
}
