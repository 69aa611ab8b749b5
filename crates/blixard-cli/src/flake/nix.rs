//! Calls of the Nix command line that lock a flake and read its sources, as the calling user.
//!
//! Owns: the only processes this program starts. Refuses to know: what becomes of the source.

use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::process::Stdio;

use blixard_proto::v1::FlakeSource;
use blixard_types::{HashError, Sha256Hash, StorePath, StorePathError};
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;

use super::input::{Input, entries_without_hash, fetch_expression, inputs};
use super::lock::LockFile;
use super::source::Metadata;
use super::tree::{in_tree, tree_of};
use crate::error::{ErrorKind, Failure};
use crate::output::lines;

/// Bytes of a NAR that are sent at once.
const PIECE: usize = 256 << 10;

/// What is read of the words of a program that has failed.
const WORDS_MAX: u64 = 64 << 10;

/// Works whatever the user's nix.conf says.
const FEATURES: [&str; 2] = ["--extra-experimental-features", "nix-command flakes"];

/// The Nix programs, and the store that they work with.
#[derive(Debug, Clone)]
pub(crate) struct Nix {
    /// Where they are; in PATH if not said.
    dir: Option<PathBuf>,
    /// The root of another store than the machine's.
    store: Option<PathBuf>,
    /// Whether this is Determinate Nix with `lazy-trees`, which neither copies nor hashes a fetched tree.
    has_lazy_trees: bool,
}

/// Options of `blixard deploy` that Nix gets when it locks the flake.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LockOptions<'a> {
    /// The values of `--override-input`: input and flake reference, alternating.
    pub(crate) overrides: &'a [String],
    pub(crate) show_trace: bool,
}

/// A flake whose source has its place in a store; [`LockedFlake::realise`] has it there.
#[derive(Debug)]
pub(crate) struct LockedFlake {
    pub(crate) source: FlakeSource,
    /// What its lock file would be, if that lacks inputs or hashes, or if inputs are overridden.
    pub(crate) lock: Option<LockFile>,
    pub(crate) inputs: Vec<Input>,
    /// What Nix had to say: a dirty tree, a lock file that is out of date.
    pub(crate) warnings: String,
    /// What Nix may have read the source by: the reference as it was given, or, if the flake asks for submodules or LFS
    /// itself, as it was locked.
    references: Vec<String>,
    /// Works with the store that has the source.
    pub(crate) nix: Nix,
}

impl LockedFlake {
    /// Whether its lock file lacks inputs, or is missing.
    pub(crate) fn is_incomplete(&self) -> bool {
        says_incomplete(&self.warnings)
    }

    /// Puts its source into the store unless it is there. From 2.35 on, Nix locks a flake without copying it.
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

fn says_incomplete(stderr: &str) -> bool {
    stderr.contains("not writing modified lock file")
}

/// Why a flake could not be locked, or a source of it not be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LockError {
    #[error("cannot start `{program}`")]
    Start { program: &'static str, source: io::Error },
    #[error("`{command}` failed\n{}", told(stderr))]
    Failed { command: String, stderr: String },
    #[error("Nix cannot fetch it on this machine either\n{}", told(stderr))]
    Fetch { stderr: String },
    #[error("`{command}` printed something unexpected")]
    Json { command: &'static str, source: serde_json::Error },
    #[error("`{command}` cannot be read")]
    Read { command: String, source: io::Error },
    #[error("Nix put the flake where it cannot be")]
    Path(#[source] StorePathError),
    #[error("Nix gave a hash that is none")]
    Hash(#[source] HashError),
    #[error("Nix has put an input of the flake at {found}, not {wanted}")]
    Moved { found: String, wanted: StorePath },
    #[error("the flake has changed while it was read")]
    Changed,
    #[error("the lock file cannot be put into words")]
    Lock(#[source] serde_json::Error),
}

impl From<LockError> for Failure {
    fn from(error: LockError) -> Self {
        let hint = match &error {
            LockError::Start { source, .. } if source.kind() == io::ErrorKind::NotFound => {
                Some("Nix is needed where `blixard deploy` runs; is it in the PATH?")
            }
            LockError::Failed { stderr, .. } => hint_for(stderr),
            LockError::Fetch { stderr } if stderr.contains("mismatch") => Some(
                "the input has changed since it was locked; `nix flake update INPUT` locks its new content",
            ),
            LockError::Fetch { .. } => Some(
                "check the input's URL and your credentials (SSH key, netrc, `access-tokens`), or replace it with `--override-input`",
            ),
            LockError::Moved { .. } => Some("`nix flake update` locks its inputs anew"),
            LockError::Changed => Some("nothing was sent; deploy again"),
            _ => None,
        };
        let failure = Self::new(ErrorKind::Flake, error);
        match hint {
            Some(hint) => failure.hint(hint),
            None => failure,
        }
    }
}

/// What to do about words of Nix that many people meet.
fn hint_for(stderr: &str) -> Option<&'static str> {
    let says = |text: &str| stderr.contains(text);
    if says_barred(stderr) {
        return Some("you may not use Nix here; on Debian the members of the group `nix-users` may");
    }
    if says("getting status of ") {
        return Some("is there a flake.nix? The path is not there, or not yours to read");
    }
    if says("' is unsupported") || says("is not a valid URL") || says("in the flake registries") {
        return Some(
            "what Nix takes for a flake: a path (`./NAME`, with the `./`), `github:OWNER/REPOSITORY`, `git+ssh://…`",
        );
    }
    if says("flake.nix' does not exist")
        || says("is not tracked by Git")
        || says("not find a flake.nix")
        || says("not part of a flake")
    {
        return Some("is there a flake.nix? In a git repository it must be tracked: `git add flake.nix`");
    }
    if says("not owned by current user") {
        return Some(
            "run it as the owner of the repository, or trust it: `git config --global --add safe.directory PATH`",
        );
    }
    if says("cannot connect to socket") {
        return Some("is the Nix daemon running? `systemctl status nix-daemon.socket`");
    }
    None
}

/// Nix's words within ours: there is one error, and it begins above.
fn told(stderr: &str) -> String {
    let lines = lines(stderr).map(|line| match line.strip_prefix("error: ") {
        Some(words) => format!("  {words}"),
        None => format!("  {line}"),
    });
    lines.collect::<Vec<_>>().join("\n").trim_end().to_owned()
}

/// Whether Nix says that this user may not reach the daemon, which alone writes to the machine's store.
fn is_barred(error: &LockError) -> bool {
    matches!(error, LockError::Failed { stderr, .. } if says_barred(stderr))
}

/// Nix 2.26 has the path in single quotes, 2.34 in double ones.
fn says_barred(stderr: &str) -> bool {
    stderr.replace('"', "'").contains("daemon-socket/socket': Permission denied")
}

impl Nix {
    /// The programs in PATH.
    pub(crate) const fn in_path() -> Self {
        Self { dir: None, store: None, has_lazy_trees: false }
    }

    /// The programs in a folder.
    #[cfg(test)]
    pub(crate) const fn in_dir(dir: PathBuf) -> Self {
        Self { dir: Some(dir), store: None, has_lazy_trees: false }
    }

    /// Locks a flake with the machine's store; with one of the user's own where the machine's is
    /// for others. Writes no lock file.
    pub(crate) fn lock(&self, flake: &str, options: LockOptions<'_>) -> Result<LockedFlake, LockError> {
        match (self.lock_in_store(flake, options), own_store()) {
            (Err(error), Some(store)) if is_barred(&error) && self.store.is_none() => {
                Self { store: Some(store), ..self.clone() }.lock_in_store(flake, options)
            }
            (result, _) => result,
        }
    }

    fn lock_in_store(&self, flake: &str, options: LockOptions<'_>) -> Result<LockedFlake, LockError> {
        let asked = self.metadata(flake, options)?;
        let mut metadata: Metadata = parse("nix flake metadata --json", &asked.stdout)?;
        let lacks_hashes = !entries_without_hash(&mut metadata.locks).is_empty();
        let nix = Self { has_lazy_trees: metadata.path.is_none() || lacks_hashes, ..self.clone() };
        nix.add_hashes(&mut metadata.locks);
        let references = metadata.references(flake);
        let (path, hash) = nix.locate(&metadata, references.first().map_or(flake, String::as_str))?;
        let inputs = inputs(&metadata.locks);
        let is_modified = says_incomplete(&asked.stderr);
        let lock = (is_modified || lacks_hashes).then(|| LockFile::of(&metadata.locks)).transpose()?;
        let mut source = metadata.into_source(&path, hash);
        source.lock = lock.as_ref().map(|lock| lock.path.to_string());
        if is_modified {
            // Nix hides the revision if it evaluates with a lock file that is not the one of that revision.
            (source.rev, source.rev_count) = (None, None);
        }
        Ok(LockedFlake { source, lock, inputs, warnings: asked.stderr, references, nix })
    }

    fn metadata(&self, flake: &str, options: LockOptions<'_>) -> Result<Printed, LockError> {
        let [features, which] = FEATURES;
        let mut words = vec![features, which, "flake", "metadata", "--json", "--no-write-lock-file", flake];
        for pair in options.overrides.chunks(2) {
            words.push("--override-input");
            words.extend(pair.iter().map(String::as_str));
        }
        words.extend(options.show_trace.then_some("--show-trace"));
        // Reading a flake is enough to find that it cannot be read.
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
            // Nothing that is not locked has one.
            None => self.run("nix-store", &["--query", "--hash", path.as_str()])?.stdout,
        };
        Ok((path, hash.trim().parse().map_err(LockError::Hash)?))
    }

    fn prefetch(&self, reference: &str) -> Result<Prefetched, LockError> {
        let [features, which] = FEATURES;
        let printed = self.run("nix", &[features, which, "flake", "prefetch", "--json", reference])?;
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

    /// Puts an input into the store. Like Nix, it prefers the store and the binary caches to the input's origin.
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
        let [features, which] = FEATURES;
        // Pure mode refuses a git tree with uncommitted changes.
        let mut words = vec![features, which, "eval", "--json", "--impure", "--expr", expression];
        if self.has_lazy_trees {
            words.extend(["--option", "lazy-trees", "false"]);
        }
        match self.run("nix", &words) {
            Ok(printed) => parse("nix eval --json", &printed.stdout),
            Err(LockError::Failed { stderr, .. }) => Err(LockError::Fetch { stderr }),
            Err(error) => Err(error),
        }
    }

    /// Begins to print the NAR of a path of the store.
    pub(crate) fn dump(&self, path: &str) -> Result<Dump, LockError> {
        let [features, which] = FEATURES;
        let words = [features, which, "store", "dump-path", path];
        let mut command = tokio::process::Command::from(self.command("nix", &words));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
        let child = command.spawn().map_err(|source| LockError::Start { program: "nix", source })?;
        Ok(Dump { child, command: shown("nix", &words) })
    }

    /// Empties the user's own store; what is in it has been sent.
    pub(crate) fn forget(&self) {
        if self.store.is_some() {
            // What stays is no harm, and goes the next time.
            let _ = self.run("nix-store", &["--gc"]);
        }
    }

    #[expect(clippy::disallowed_methods, reason = "the one place where this program starts others")]
    fn command(&self, program: &'static str, args: &[&str]) -> std::process::Command {
        let path = self.dir.as_ref().map(|dir| dir.join(program).into_os_string());
        let mut command = std::process::Command::new(path.as_deref().unwrap_or(OsStr::new(program)));
        command.args(args).stdin(Stdio::null());
        if let Some(store) = &self.store {
            command.arg("--store").arg(store);
        }
        command
    }

    pub(super) fn run(&self, program: &'static str, args: &[&str]) -> Result<Printed, LockError> {
        let output = self.command(program, args).output();
        let output = output.map_err(|source| LockError::Start { program, source })?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let stderr = text(&output.stderr);
        if !output.status.success() {
            return Err(LockError::Failed { command: shown(program, args), stderr });
        }
        Ok(Printed { stdout: text(&output.stdout), stderr })
    }
}

/// A NAR that is being printed.
#[derive(Debug)]
pub(crate) struct Dump {
    child: tokio::process::Child,
    command: String,
}

impl Dump {
    /// The next bytes; `None` at a good end.
    pub(crate) async fn next(&mut self) -> Result<Option<Bytes>, LockError> {
        let failed = |source| LockError::Read { command: self.command.clone(), source };
        let mut bytes = BytesMut::with_capacity(PIECE);
        if let Some(stdout) = &mut self.child.stdout {
            while bytes.len() < PIECE && stdout.read_buf(&mut bytes).await.map_err(failed)? > 0 {}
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
            stream.take(WORDS_MAX).read_to_end(&mut stderr).await.map_err(failed)?;
        }
        let stderr = String::from_utf8_lossy(&stderr).into_owned();
        Err(LockError::Failed { command: self.command.clone(), stderr })
    }
}

/// A store of the user's own.
fn own_store() -> Option<PathBuf> {
    let dir = |name: &str| std::env::var_os(name).map(PathBuf::from).filter(|dir| dir.is_absolute());
    let cache = dir("XDG_CACHE_HOME").or_else(|| Some(dir("HOME")?.join(".cache")))?;
    Some(cache.join("blixard/store"))
}

/// A command as it is told: without what makes it work whatever the user's nix.conf says.
fn shown(program: &str, args: &[&str]) -> String {
    let words = args.iter().copied().filter(|word| !FEATURES.contains(word));
    std::iter::once(program).chain(words).collect::<Vec<_>>().join(" ")
}

pub(super) struct Printed {
    stdout: String,
    stderr: String,
}

fn parse<'a, T: Deserialize<'a>>(command: &'static str, json: &'a str) -> Result<T, LockError> {
    serde_json::from_str(json).map_err(|source| LockError::Json { command, source })
}
