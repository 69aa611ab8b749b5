//! Runs the Nix command line, as the calling user, to lock a flake and read its sources.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::Stdio;

use blixard_api::v1::FlakeSource;
use blixard_model::{Sha256Hash, StorePath};
use bytes::{Bytes, BytesMut};
use serde::Deserialize;
use serde_json::Value;
use tokio::io::AsyncReadExt as _;
use tokio::time::Instant;

use super::deadline;
use super::error::{LockError, in_original, is_daemon_denied};
use super::input::{Input, entries_without_hash, fetch_expression, inputs};
use super::lock::LockFile;
use super::plain_directory::{CleanCopy, PlainDirectory, is_registry_name};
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
    /// The directory that `references` name, if that is a copy.
    #[expect(dead_code, reason = "dropping it deletes the directory")]
    copy: Option<CleanCopy>,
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

fn check_private(input: &Input) -> Result<(), LockError> {
    input.directory.as_deref().and_then(PlainDirectory::of_input).map_or(Ok(()), |whole| whole.check_whole())
}

fn reports_incomplete_lock(stderr: &str) -> bool {
    stderr.contains("not writing modified lock file")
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
        // The lock file names an input's directory, so no copy can take its place.
        let inputs = options.overrides.iter().skip(1).step_by(2);
        let mut whole: Vec<_> = inputs.clone().filter_map(|input| PlainDirectory::of(input)).collect();
        whole.extend(inputs.map(String::as_str).chain([flake]).filter_map(|name| self.registered(name)));
        whole.iter().try_for_each(PlainDirectory::check_whole)?;
        let Some(copy) = self.clean_copy(flake)? else { return self.lock_whole(flake, options) };
        let mut locked =
            self.lock_whole(&copy.reference(), options).map_err(|error| in_original(error, &copy))?;
        locked.source.id = copy.original_id(&locked.source.id);
        locked.source.last_modified = Some(copy.last_modified);
        Ok(LockedFlake { warnings: copy.in_original(&locked.warnings), copy: Some(copy), ..locked })
    }

    /// The directory that a name stands for in this machine's registries.
    fn registered(&self, reference: &str) -> Option<PlainDirectory> {
        let name = Some(reference.trim_prefix("flake:")).filter(|name| is_registry_name(name))?;
        let listed = self.run("nix", &["registry", "list", "--option", "flake-registry", ""]).ok()?.stdout;
        let (_, target) = listed.lines().find_map(|line| line.split_once(&format!(" flake:{name} ")))?;
        if target.starts_with("path:/nix/store/") { None } else { PlainDirectory::of(target) }
    }

    fn clean_copy(&self, flake: &str) -> Result<Option<CleanCopy>, LockError> {
        // Only Git trees are locked from another directory.
        match PlainDirectory::of(flake) {
            Some(directory) if self.working_directory.is_none() => directory.without_ignored(),
            _ => Ok(None),
        }
    }

    fn lock_whole(&self, flake: &str, options: LockOptions<'_>) -> Result<LockedFlake, LockError> {
        self.in_any_store(|nix| nix.lock_in_store(flake, options))
    }

    /// Repeats `work` in the user's private store if the Nix daemon denies this user.
    fn in_any_store<T>(&self, work: impl Fn(&Self) -> Result<T, LockError>) -> Result<T, LockError> {
        match (work(self), private_store()) {
            (Err(error), Some(store)) if is_daemon_denied(&error) && self.store.is_none() => {
                work(&Self { store: Some(store), ..self.clone() })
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
        if is_modified {
            inputs.iter().try_for_each(check_private)?;
        }
        let lock = (is_modified || lacks_hashes).then(|| LockFile::of(&metadata.locks)).transpose()?;
        let mut source = metadata.into_source(&path, hash);
        source.lock = lock.as_ref().map(|lock| lock.path.to_string());
        if is_modified {
            // Nix hides the revision if it evaluates with a lock file that is not the one of that revision.
            (source.rev, source.rev_count) = (None, None);
        }
        let warnings = metadata_output.stderr;
        Ok(LockedFlake { source, lock, inputs, warnings, references, nix, copy: None })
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
        check_private(input)?;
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

    /// Evaluates the output `blixard.name` of a flake. `None` if that fails, as it does without the output.
    pub(crate) fn flake_name(&self, flake: &str) -> Option<String> {
        let copy = self.clean_copy(flake).ok()?;
        let attribute =
            format!("{}#blixard.name", copy.as_ref().map_or_else(|| flake.to_owned(), CleanCopy::reference));
        Some(self.run("nix", &["eval", "--raw", "--no-write-lock-file", &attribute]).ok()?.stdout)
    }

    /// Evaluates the output `blixard.cluster` of a flake. Returns it as JSON, and the warnings of Nix.
    pub(crate) fn policy(&self, flake: &str) -> Result<(String, String)> {
        let copy = self.clean_copy(flake)?;
        let reference = copy.as_ref().map_or_else(|| flake.to_owned(), CleanCopy::reference);
        let attribute = format!("{reference}#blixard.cluster");
        let words = ["eval", "--json", "--no-write-lock-file", &attribute];
        match self.in_any_store(|nix| nix.run("nix", &words)) {
            Ok(Output { stdout, stderr }) => Ok((stdout, stderr)),
            Err(LockError::Failed { stderr, .. }) if stderr.contains("does not provide attribute") => Err(
                Failure::new(ErrorKind::Flake, format!("the flake {flake} has no output `blixard.cluster`"))
                    .hint("declare it in flake.nix, as in `blixard.cluster.users.alice.admin = true;`"),
            ),
            Err(error) => Err(copy.iter().fold(error, in_original).into()),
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
