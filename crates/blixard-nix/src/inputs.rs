//! The locked inputs of a flake, and fetching one of them.
//!
//! Like Nix, the builder fetches an input only when the evaluation needs it. The evaluation stops at the first missing
//! input, a separate process with a network fetches that input, and the evaluation starts again.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read as _};
use std::path::{Component, Path};
use std::time::Duration;

use blixard_core::ports::nix::{EvaluateError, LockedSource, NixCommandError, NixProgress, ProgressSink};
use blixard_core::ports::sandbox::LimitReached;
use blixard_model::{STORE_DIR, Sha256Hash, StorePath, nix_string};
use data_encoding::HEXLOWER;
use rustix::fs::{CWD, Mode, OFlags, openat};
use serde_json::{Map, Value};
use tokio::time::{Instant, timeout};

use crate::command::{NixCommand, SandboxProfile};
use crate::internal_json::Interpreter;
use crate::query::StoreQueries;

/// Maximum size of a `flake.lock`. It needs only a few hundred bytes per input.
const LOCK_MAX: u64 = 16 << 20;

/// `evaluate/outputs.nix` reports a missing input by failing to download a file below this directory, which does not exist.
pub(crate) const MISSING_INPUT_URL: &str = "/blixard-missing-input/";

/// Keys of a `flake.lock` entry that describe an input without being needed to fetch it. The NAR hash alone verifies
/// the result.
const DESCRIPTIVE_KEYS: [&str; 5] = ["dir", "lastModified", "revCount", "dirtyRev", "dirtyShortRev"];

/// A flake input from `flake.lock` that has its own store path.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LockedInput {
    /// The input's key in `flake.lock`.
    name: String,
    pub(crate) path: StorePath,
    /// The attribute set that `builtins.fetchTree` takes to fetch this flake input.
    tree: Map<String, Value>,
}

impl LockedInput {
    fn parse(name: &str, node: &Value) -> Option<Self> {
        // A flake input with a relative path is part of its parent flake's source tree.
        if node.get("parent").is_some() {
            return None;
        }
        let mut tree = node.get("locked")?.as_object()?.clone();
        let path = StorePath::of_source(tree.get("narHash")?.as_str()?.parse().ok()?).ok()?;
        tree.retain(|key, _| !DESCRIPTIVE_KEYS.contains(&key.as_str()) && !key.starts_with("__"));
        Some(Self { name: name.to_owned(), path, tree })
    }

    fn text(&self, key: &str) -> &str {
        self.tree.get(key).and_then(Value::as_str).unwrap_or_default()
    }

    /// Whether `message`, an evaluation error, reports that this flake input is missing from the Nix store.
    pub(crate) fn is_reported_missing(&self, message: &str) -> bool {
        let hash = Sha256Hash::of(self.text("narHash").as_bytes());
        message.contains(&format!("{MISSING_INPUT_URL}{}", HEXLOWER.encode(&hash.0)))
    }

    pub(crate) fn missing(&self, reason: impl Into<String>) -> EvaluateError {
        EvaluateError::MissingInput {
            name: self.name.clone(),
            path: self.path.clone(),
            reason: reason.into(),
        }
    }

    /// The URL of a Git input that refers to no other place.
    pub(crate) fn plain_git_url(&self) -> Option<&str> {
        let is_off = |key| self.tree.get(key).is_none_or(|value| *value == false);
        (self.text("type") == "git" && is_off("submodules") && is_off("lfs")).then(|| self.text("url"))
    }

    /// The expression returns the store path, because Nix 2.35 copies a fetched tree only if the result refers to it.
    pub(crate) fn expression(&self) -> String {
        let tree = nix_string(&Value::Object(self.tree.clone()).to_string());
        format!("(builtins.fetchTree (builtins.fromJSON {tree})).outPath")
    }

    fn is_on_callers_machine(&self) -> bool {
        self.text("type") == "path" || self.text("url").starts_with("file:")
    }
}

/// The inputs of a flake. Empty if the lock file is absent or invalid; the evaluation reports the latter.
pub(crate) fn of(source: &LockedSource) -> Vec<LockedInput> {
    let lock = read_lock(source).ok().and_then(|lock| serde_json::from_slice(&lock).ok());
    lock.as_ref().map_or_default(locked_inputs)
}

/// Lists the inputs in a `flake.lock`, one for each store path.
fn locked_inputs(lock: &Value) -> Vec<LockedInput> {
    let nodes = lock.get("nodes").and_then(Value::as_object).into_iter().flatten();
    let mut paths = BTreeSet::new();
    let inputs = nodes.filter_map(|(name, node)| LockedInput::parse(name, node));
    inputs.filter(|input| paths.insert(input.path.clone())).collect()
}

fn read_lock(source: &LockedSource) -> io::Result<Vec<u8>> {
    match &source.lock {
        Some(lock) => read_below(Path::new(STORE_DIR), Path::new(lock.basename())),
        None => read_within(source.path.as_path(), &Path::new(&source.subdir).join("flake.lock")),
    }
}

/// Reads a file of an untrusted flake source tree. Symbolic links must stay inside the tree, because the daemon runs as
/// root.
fn read_within(tree: &Path, file: &Path) -> io::Result<Vec<u8>> {
    let resolved = tree.join(file).canonicalize()?;
    read_below(tree, resolved.strip_prefix(tree).map_err(io::Error::other)?)
}

/// Reads a file below `dir`. Opens the path one component at a time, because the systemd setting `RestrictSUIDSGID=`
/// blocks `openat2`.
fn read_below(dir: &Path, file: &Path) -> io::Result<Vec<u8>> {
    let reached = OFlags::PATH | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let mut dir = openat(CWD, dir, reached, Mode::empty())?;
    let mut names = file.components().peekable();
    while let Some(name) = names.next() {
        let name = match name {
            Component::Normal(name) => name,
            Component::CurDir => continue,
            _ => return Err(io::ErrorKind::InvalidInput.into()),
        };
        if names.peek().is_some() {
            dir = openat(&dir, name, reached, Mode::empty())?;
            continue;
        }
        let file = openat(&dir, name, OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        let mut bytes = Vec::new();
        File::from(file).take(LOCK_MAX).read_to_end(&mut bytes)?;
        return Ok(bytes);
    }
    Err(io::ErrorKind::InvalidInput.into())
}

/// Checks that the Nix configuration file for fetching is readable. Nix ignores an unreadable one, and a private flake
/// input would then appear not to exist.
fn check_readable(conf: &Path) -> Result<(), EvaluateError> {
    let is_file = File::open(conf).and_then(|file| Ok(file.metadata()?.is_file()));
    let reason = match is_file {
        Ok(true) => return Ok(()),
        Ok(false) => "not a regular file".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(EvaluateError::Fetch { message: format!("the builder cannot read {}: {reason}", conf.display()) })
}

/// Fetches flake inputs for one evaluation, within one time limit for all of them.
pub(crate) struct Fetcher<'a> {
    nix: &'a Path,
    profile: &'a SandboxProfile,
    queries: StoreQueries<'a>,
    time_left: Duration,
}

impl<'a> Fetcher<'a> {
    pub(crate) fn new(nix: &'a Path, profile: &'a SandboxProfile, queries: StoreQueries<'a>) -> Self {
        Self { nix, profile, queries, time_left: Duration::from_millis(profile.limits.time_ms) }
    }

    /// Puts a flake input into the Nix store, from a binary cache or from its origin.
    pub(crate) async fn fetch(
        &mut self,
        input: &LockedInput,
        progress: &ProgressSink,
    ) -> Result<(), EvaluateError> {
        if let Some(conf) = &self.profile.conf {
            check_readable(conf)?;
        }
        progress(NixProgress::Fetching { inputs: 1 });
        let started = Instant::now();
        let fetched = timeout(self.time_left, self.substitute_or_download(input)).await;
        self.time_left = self.time_left.saturating_sub(started.elapsed());
        fetched.map_err(|_| EvaluateError::FetchTimeLimit { seconds: self.profile.limits.time_ms / 1000 })?
    }

    async fn substitute_or_download(&self, input: &LockedInput) -> Result<(), EvaluateError> {
        self.run("build", &["--no-link", input.path.as_str()]).await?;
        if self.queries.has(&input.path).await? {
            return Ok(());
        }
        if input.is_on_callers_machine() {
            return Err(input.missing("it is a path on the caller's machine"));
        }
        let output = self.run("eval", &["--json", "--expr", &input.expression()]).await?;
        if self.queries.has(&input.path).await? {
            return Ok(());
        }
        // Nix blames the revision for any failure of git.
        let is_ssh = input.text("url").starts_with("ssh:");
        Err(input.missing(if is_ssh {
            "it needs SSH, and the builder has no key for it".to_owned()
        } else {
            output.stderr_tail()
        }))
    }

    /// Runs a Nix command that fetches a flake input. Ignores the exit status, because the store shows whether the
    /// command worked. Warnings are not passed on either: a failure is normal for a private input.
    async fn run(&self, verb: &str, arguments: &[&str]) -> Result<Interpreter, EvaluateError> {
        let command = NixCommand::new(self.nix, verb)
            .args([verb])
            .args(arguments)
            .with_flakes_and_json_log()
            // Use short timeouts for an unreachable server, because the client can still upload the flake input
            // instead.
            .args(["--option", "connect-timeout", "15", "--option", "download-attempts", "2"]);
        let mut output = Interpreter::default();
        command.run_sandboxed(self.profile, |line| drop(output.line(line))).await.map_err(stopped)?;
        Ok(output)
    }
}

fn stopped(error: NixCommandError) -> EvaluateError {
    match error {
        NixCommandError::Limit { limit: LimitReached::Time(limit), .. } => {
            EvaluateError::FetchTimeLimit { seconds: limit / 1000 }
        }
        other => EvaluateError::Command(other),
    }
}

#[cfg(test)]
mod tests;
