//! Runs the Nix command line, as the calling user, to lock a flake and read its sources.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use blixard_api::v1::FlakeSource;
use blixard_types::{HashError, Sha256Hash, StorePath, StorePathError};
use blixard_view::lines;
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use super::deadline;
use super::input::{Input, entries_without_hash, fetch_expression, inputs};
use super::lock::LockFile;
use super::source::Metadata;
use super::tree::{in_tree, tree_of};
use crate::context::TOKEN_VARIABLE;
use crate::error::{ErrorKind, Failure, Result};

/// Size of the chunks in which a NAR is sent.
const CHUNK: usize = 256 << 10;

/// Limit on the standard error that is read from a failed program.
const STDERR_MAX: u64 = 64 << 10;

/// Enables flakes regardless of the user's nix.conf.
const FEATURES: [&str; 2] = ["--extra-experimental-features", "nix-command flakes"];

/// The Nix programs, and the store that they use.
#[derive(Debug, Clone)]
pub(crate) struct Nix {
    /// Directory of the Nix programs; `None` searches `PATH`.
    dir: Option<PathBuf>,
    /// Root of a private store; `None` uses the system store.
    store: Option<PathBuf>,
    /// Whether this is Determinate Nix with `lazy-trees`, which neither copies nor hashes a fetched tree.
    has_lazy_trees: bool,
    /// When a command that is still running is killed.
    deadline: Option<Instant>,
    /// Where the programs run; `None` is the current directory.
    working_directory: Option<PathBuf>,
}

/// Options of `blixard deploy` that Nix gets when it locks the flake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockOptions<'a> {
    /// The values of `--override-input`: input and flake reference, alternating.
    pub(crate) overrides: &'a [String],
    pub(crate) show_trace: bool,
}

/// A locked flake. Its source has a store path, which may not exist until [`LockedFlake::realise`] is called.
#[derive(Debug)]
pub(crate) struct LockedFlake {
    pub(crate) source: FlakeSource,
    /// The computed lock file, if the one in the tree lacks inputs or hashes, or if inputs are overridden.
    pub(crate) lock: Option<LockFile>,
    pub(crate) inputs: Vec<Input>,
    /// Warnings from Nix, such as a dirty tree or an outdated lock file.
    pub(crate) warnings: String,
    /// Flake references from which Nix may fetch the flake's source: the one that the user gave, and the locked one,
    /// which differs if the flake itself enables submodules or LFS.
    references: Vec<String>,
    /// The Nix commands, set to use the store that contains the flake's source.
    pub(crate) nix: Nix,
}

impl LockedFlake {
    /// Whether the flake's lock file lacks inputs, or is missing.
    pub(crate) fn is_incomplete(&self) -> bool {
        reports_incomplete_lock(&self.warnings)
    }

    /// Copies the flake's source to the Nix store if it is missing. Since 2.35, Nix locks a flake without copying it.
    pub(crate) fn realise(&self) -> Result<(), LockError> {
        let path = self.source.path.as_str();
        if self.nix.run("nix-store", &["--check-validity", "--print-invalid", path])?.stdout.is_empty() {
            return Ok(());
        }
        for reference in &self.references {
            if self.nix.prefetch(reference)?.store_path == path {
                return Ok(());
            }
        }
        Err(LockError::Changed)
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Prefetched {
    store_path: String,
    hash: Option<String>,
}

fn reports_incomplete_lock(stderr: &str) -> bool {
    stderr.contains("not writing modified lock file")
}

/// A failure to lock a flake or to read one of its sources.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("cannot start `{program}`")]
    Start { program: &'static str, source: io::Error },
    #[error("`{command}` failed\n{}", indented(stderr))]
    Failed { command: String, stderr: String },
    #[error("Nix cannot fetch it on this machine either\n{}", indented(stderr))]
    Fetch { stderr: String },
    #[error("cannot parse the output of `{command}`")]
    Json { command: &'static str, source: serde_json::Error },
    #[error("cannot read the output of `{command}`")]
    Read { command: String, source: io::Error },
    #[error("Nix returned an invalid store path for the flake")]
    Path(#[source] StorePathError),
    #[error("Nix returned an invalid hash for the flake")]
    Hash(#[source] HashError),
    #[error("Nix stored an input of the flake at {found} instead of {wanted}")]
    Moved { found: String, wanted: StorePath },
    #[error("the flake changed while it was being read")]
    Changed,
    #[error("cannot serialize the lock file")]
    Lock(#[source] serde_json::Error),
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        let hint = match &error {
            LockError::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                Some("`blixard deploy` needs Nix; install it or add it to PATH")
            }
            LockError::Failed { stderr, .. } => hint_for(stderr),
            LockError::Fetch { stderr } if stderr.contains("mismatch") => Some(
                "the input has changed since it was locked; `nix flake update INPUT` locks its new content",
            ),
            LockError::Fetch { .. } => Some(
                "check the input's URL and your credentials (SSH key, netrc, `access-tokens`), or replace it with `--override-input`",
            ),
            LockError::Moved { .. } => Some("run `nix flake update` to lock the inputs again"),
            LockError::Changed => Some("nothing was uploaded; deploy again"),
            _ => None,
        };
        Self::new(ErrorKind::Flake, error).optional_hint(hint)
    }
}

/// Hints for common Nix errors.
fn hint_for(stderr: &str) -> Option<&'static str> {
    let has = |text: &str| stderr.contains(text);
    if reports_daemon_denied(stderr) {
        return Some("this user may not use the Nix daemon; on Debian, add it to the group `nix-users`");
    }
    if has("getting status of ") {
        return Some("check that the path exists, is readable and contains a flake.nix");
    }
    if has("' is unsupported") || has("is not a valid URL") || has("in the flake registries") {
        return Some(
            "a flake reference is a path (`./NAME`, including the `./`), `github:OWNER/REPOSITORY` or \
             `git+ssh://…`",
        );
    }
    if has("flake.nix' does not exist")
        || has("is not tracked by Git")
        || has("not find a flake.nix")
        || has("not part of a flake")
    {
        return Some(
            "check that flake.nix exists; in a git repository it must be tracked: `git add flake.nix`",
        );
    }
    if has("not owned by current user") {
        return Some(
            "run it as the owner of the repository, or trust it: `git config --global --add safe.directory PATH`",
        );
    }
    if has("cannot connect to socket") {
        return Some("check that the Nix daemon is running: `systemctl status nix-daemon.socket`");
    }
    None
}

/// Indents Nix's output and removes its `error:` prefixes, so that it reads as part of our error.
fn indented(stderr: &str) -> String {
    let lines = lines(stderr).map(|line| match line.strip_prefix("error: ") {
        Some(words) => format!("  {words}"),
        None => format!("  {line}"),
    });
    lines.collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

/// Whether this user may not connect to the Nix daemon, which is the only writer of the system store.
fn is_daemon_denied(error: &LockError) -> bool {
    matches!(error, LockError::Failed { stderr, .. } if reports_daemon_denied(stderr))
}

/// Whether Nix's error output says that access to nix-daemon's socket was denied. Nix 2.26 has the path in single
/// quotes, 2.34 in double ones.
fn reports_daemon_denied(stderr: &str) -> bool {
    stderr.replace('"', "'").contains("daemon-socket/socket': Permission denied")
}

impl Nix {
    pub(crate) const fn in_path() -> Self {
        Self { dir: None, store: None, has_lazy_trees: false, deadline: None, working_directory: None }
    }

    #[cfg(test)]
    pub(crate) const fn in_dir(dir: PathBuf) -> Self {
        Self { dir: Some(dir), store: None, has_lazy_trees: false, deadline: None, working_directory: None }
    }

    pub(crate) fn with_deadline(&self, deadline: Option<Instant>) -> Self {
        Self { deadline, ..self.clone() }
    }

    /// Nix reads `#` and `?` in a path as syntax, so a flake's directory is safer as the working directory.
    pub(super) fn in_directory(&self, directory: &std::path::Path) -> Self {
        Self { working_directory: Some(directory.to_owned()), ..self.clone() }
    }

    /// Locks a flake without writing a lock file. Falls back to a private store if the user cannot use the system
    /// store.
    pub(crate) fn lock(&self, flake: &str, options: LockOptions<'_>) -> Result<LockedFlake, LockError> {
        match (self.lock_in_store(flake, options), private_store()) {
            (Err(error), Some(store)) if is_daemon_denied(&error) && self.store.is_none() => {
                Self { store: Some(store), ..self.clone() }.lock_in_store(flake, options)
            }
            (result, _) => result,
        }
    }

    fn lock_in_store(&self, flake: &str, options: LockOptions<'_>) -> Result<LockedFlake, LockError> {
        let metadata_output = self.metadata(flake, options)?;
        let mut metadata: Metadata = parse("nix flake metadata --json", &metadata_output.stdout)?;
        let lacks_hashes = !entries_without_hash(&mut metadata.locks).is_empty();
        let nix = Self { has_lazy_trees: metadata.path.is_none() || lacks_hashes, ..self.clone() };
        nix.add_hashes(&mut metadata.locks);
        let references = metadata.references(flake);
        let (path, hash) = nix.locate(&metadata, references.first().map_or(flake, String::as_str))?;
        let inputs = inputs(&metadata.locks);
        let is_modified = reports_incomplete_lock(&metadata_output.stderr);
        let lock = (is_modified || lacks_hashes).then(|| LockFile::of(&metadata.locks)).transpose()?;
        let mut source = metadata.into_source(&path, hash);
        source.lock = lock.as_ref().map(|lock| lock.path.to_string());
        if is_modified {
            // Nix hides the revision if it evaluates with a lock file that is not the one of that revision.
            (source.rev, source.rev_count) = (None, None);
        }
        Ok(LockedFlake { source, lock, inputs, warnings: metadata_output.stderr, references, nix })
    }

    fn metadata(&self, flake: &str, options: LockOptions<'_>) -> Result<Output, LockError> {
        let mut words = vec!["flake", "metadata", "--json", "--no-write-lock-file", flake];
        for pair in options.overrides.chunks(2) {
            words.push("--override-input");
            words.extend(pair.iter().map(String::as_str));
        }
        words.extend(options.show_trace.then_some("--show-trace"));
        // Errors name files in the store's copy of the tree; point to the user's files instead.
        self.run("nix", &words).map_err(|error| match (error, tree_of(flake)) {
            (LockError::Failed { command, stderr }, Some(tree)) => {
                LockError::Failed { command, stderr: in_tree(&stderr, &tree) }
            }
            (error, _) => error,
        })
    }

    /// The store path and the NAR hash of the flake's tree.
    fn locate(&self, metadata: &Metadata, reference: &str) -> Result<(StorePath, Sha256Hash), LockError> {
        let (path, hash) = match &metadata.path {
            Some(path) => (path.clone(), metadata.locked.nar_hash.clone()),
            None => self.prefetch(reference).map(|tree| (tree.store_path, tree.hash))?,
        };
        let path: StorePath = path.parse().map_err(LockError::Path)?;
        let hash = match hash {
            Some(hash) => hash,
            // An unlocked reference has no NAR hash.
            None => self.run("nix-store", &["--query", "--hash", path.as_str()])?.stdout,
        };
        Ok((path, hash.trim().parse().map_err(LockError::Hash)?))
    }

    fn prefetch(&self, reference: &str) -> Result<Prefetched, LockError> {
        let printed = self.run("nix", &["flake", "prefetch", "--json", reference])?;
        parse("nix flake prefetch --json", &printed.stdout)
    }

    /// Adds the NAR hashes that a lock file lacks, because the builder finds inputs by them. An input that cannot be
    /// fetched stays without one, which is an error only if the evaluation needs it.
    fn add_hashes(&self, locks: &mut Value) {
        for locked in entries_without_hash(locks) {
            if let Ok(hash) = self.evaluate(&format!("{}.narHash", fetch_expression(locked))) {
                locked.insert("narHash".to_owned(), hash.into());
            }
        }
    }

    /// Puts a flake input into the Nix store. Like Nix, it prefers the store and the binary caches to the input's
    /// origin.
    pub(crate) fn realise(&self, input: &Input) -> Result<(), LockError> {
        if self.run("nix-store", &["--realise", input.path.as_str()]).is_ok() {
            return Ok(());
        }
        // Nix 2.35 copies a tree to the store only if the result refers to it.
        let found = self.evaluate(&format!("{}.outPath", input.fetch))?;
        if found == input.path.as_str() {
            Ok(())
        } else {
            Err(LockError::Moved { found, wanted: input.path.clone() })
        }
    }

    /// Evaluates a call of `builtins.fetchTree` to a string. No code of the flake runs here.
    fn evaluate(&self, expression: &str) -> Result<String, LockError> {
        // Pure mode refuses a git tree with uncommitted changes.
        let mut words = vec!["eval", "--json", "--impure", "--expr", expression];
        if self.has_lazy_trees {
            words.extend(["--option", "lazy-trees", "false"]);
        }
        match self.run("nix", &words) {
            Ok(printed) => parse("nix eval --json", &printed.stdout),
            Err(LockError::Failed { stderr, .. }) => Err(LockError::Fetch { stderr }),
            Err(error) => Err(error),
        }
    }

    /// Evaluates the output `blixard.cluster` of a flake. Returns it as JSON, and the warnings of Nix.
    pub(crate) fn policy(&self, flake: &str) -> Result<(String, String)> {
        let attribute = format!("{flake}#blixard.cluster");
        let words = ["eval", "--json", "--no-write-lock-file", &attribute];
        let printed = match (self.run("nix", &words), private_store()) {
            (Err(error), Some(store)) if is_daemon_denied(&error) => {
                Self { store: Some(store), ..self.clone() }.run("nix", &words)
            }
            (result, _) => result,
        };
        match printed {
            Ok(Output { stdout, stderr }) => Ok((stdout, stderr)),
            Err(LockError::Failed { stderr, .. }) if stderr.contains("does not provide attribute") => Err(
                Failure::new(ErrorKind::Flake, format!("the flake {flake} has no output `blixard.cluster`"))
                    .hint("declare it in flake.nix, as in `blixard.cluster.users.alice.admin = true;`"),
            ),
            Err(error) => Err(error.into()),
        }
    }

    /// Starts streaming the NAR of a store path.
    pub(crate) fn dump(&self, path: &str) -> Result<Dump, LockError> {
        let words = ["store", "dump-path", path];
        let mut command = tokio::process::Command::from(self.command("nix", &words));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let child = command.spawn().map_err(|source| LockError::Start { program: "nix", source })?;
        Ok(Dump { child, command: command_text("nix", &words) })
    }

    /// Empties the user's private Nix store, if one was used. Its contents have been uploaded.
    pub(crate) fn forget(&self) {
        if self.store.is_some() {
            // Paths left in the private Nix store are harmless, and are collected next time.
            let _ = self.with_deadline(None).run("nix-store", &["--gc"]);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the CLI is the adapter for its own subprocesses")]
    fn command(&self, program: &'static str, args: &[&str]) -> std::process::Command {
        let path = self.dir.as_ref().map(|dir| dir.join(program).into_os_string());
        let mut command = std::process::Command::new(path.as_deref().unwrap_or(OsStr::new(program)));
        if program == "nix" {
            command.args(FEATURES);
        }
        command.args(args).stdin(Stdio::null()).env_remove(TOKEN_VARIABLE);
        if let Some(directory) = &self.working_directory {
            command.current_dir(directory);
        }
        if let Some(store) = &self.store {
            command.arg("--store").arg(store);
        }
        command
    }

    pub(super) fn run(&self, program: &'static str, args: &[&str]) -> Result<Output, LockError> {
        let output = deadline::output(self.command(program, args), self.deadline);
        let output = output.map_err(|source| LockError::Start { program, source })?;
        let stderr = String::from_utf8_lossy_owned(output.stderr);
        if !output.status.success() {
            return Err(LockError::Failed { command: command_text(program, args), stderr });
        }
        Ok(Output { stdout: String::from_utf8_lossy_owned(output.stdout), stderr })
    }
}

/// A NAR that is being streamed.
#[derive(Debug)]
pub(crate) struct Dump {
    child: tokio::process::Child,
    command: String,
}

impl Dump {
    /// The next chunk of the NAR, or `None` after a successful end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, LockError> {
        let failed = |source| LockError::Read { command: self.command.clone(), source };
        let mut bytes = BytesMut::with_capacity(CHUNK);
        if let Some(stdout) = &mut self.child.stdout {
            while bytes.len() < CHUNK && stdout.read_buf(&mut bytes).await.map_err(failed)? > 0 {}
        }
        if !bytes.is_empty() {
            return Ok(Some(bytes.freeze()));
        }
        let status = self.child.wait().await.map_err(failed)?;
        if status.success() {
            return Ok(None);
        }
        let mut stderr = Vec::new();
        if let Some(stream) = self.child.stderr.take() {
            stream.take(STDERR_MAX).read_to_end(&mut stderr).await.map_err(failed)?;
        }
        let stderr = String::from_utf8_lossy_owned(stderr);
        Err(LockError::Failed { command: self.command.clone(), stderr })
    }
}

/// Location of the user's private store.
fn private_store() -> Option<PathBuf> {
    let dir = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache = dir("XDG_CACHE_HOME").or_else(|| Some(dir("HOME")?.join(".cache")))?;
    Some(cache.join("blixard/store"))
}

/// Formats a command for an error message, without the `FEATURES` flags.
fn command_text(program: &str, args: &[&str]) -> String {
    format!("{program} {}", args.join(" "))
}

pub(crate) struct Output {
    stdout: String,
    stderr: String,
}

fn parse<'a, T: Deserialize<'a>>(command: &'static str, json: &'a str) -> Result<T, LockError> {
    serde_json::from_str(json).map_err(|source| LockError::Json { command, source })
}
