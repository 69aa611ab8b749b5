//! Fetches a branch with git in a sandbox, and checks the lock file of its flake.
//!
//! Each fetch starts from an empty repository in the sandbox's own `/tmp`, so nothing is left to repair or to clean up.

mod failure;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use async_trait::async_trait;
use blixard_core::gitops::state::{CommitId, Obstacle, Remote, public_key};
use blixard_core::ports::git::{FetchOrder, Fetched, GitFetcher, LockError};
use blixard_core::ports::nix::{GitTree, LockedSource};
use blixard_core::ports::sandbox::{Limits, ProgramEnd, SandboxError};
use blixard_model::chain;
use blixard_model::text::one_line;
use serde::Deserialize;

use self::failure::unfetched;
use crate::command::{NixCommand, SandboxProfile};
use crate::inputs;
use crate::internal_json::Interpreter;

/// The shell expands the variables, which name the unit's credentials.
const SSH: &str = "ssh -F /dev/null -o IdentityFile=\"$KEY\" -o IdentitiesOnly=yes -o UserKnownHostsFile=\"$HOSTS\" \
    -o GlobalKnownHostsFile=/dev/null -o HostKeyAlias=repository -o StrictHostKeyChecking=yes -o UpdateHostKeys=no \
    -o BatchMode=yes -o ConnectTimeout=15 -o ServerAliveInterval=10";
const CREDENTIAL_HELPER: &str = "!helper() { cat \"$LOGIN\"; }; helper";

const INPUT_HINT: &str =
    "check that the input's revision is pushed, and that the credential may read its repository";

#[derive(Debug)]
pub struct Git {
    pub(crate) nix: PathBuf,
    /// It has a network.
    pub(crate) fetching: SandboxProfile,
    pub(crate) evaluation: SandboxProfile,
}

#[async_trait]
impl GitFetcher for Git {
    async fn fetch(&self, order: FetchOrder) -> Result<Fetched, Obstacle> {
        let policy = &order.policy;
        let remote = policy.remote().ok_or_else(|| internal("the URL is invalid"))?;
        let known: Vec<String> = order.known.iter().map(ToString::to_string).collect();
        let arguments = [
            "-c".to_owned(),
            include_str!("git/fetch.sh").to_owned(),
            "sh".to_owned(),
            self.nix.display().to_string(),
            policy.url.clone(),
            policy.branch.clone(),
            order.ancestor.as_ref().map_or_default(ToString::to_string),
            (policy.max_size_mib << 20).to_string(),
            known.join(" "),
            // Over HTTPS, only the probe has a short timeout for a server that does not respond.
            if order.expects_known || !remote.is_ssh { "probes" } else { "" }.to_owned(),
        ];
        let stdout = with_credential(
            NixCommand::new(Path::new("/bin/sh"), "git").args(arguments),
            &self.fetching,
            &order,
        )
        .await?;
        let fetched = Printed(&stdout).fetched(&order).ok_or_else(|| internal("unexpected output"))?;
        if let Fetched::New { source, .. } = &fetched {
            fetch_inputs(&self.nix, &self.fetching, &order, source).await?;
        }
        Ok(fetched)
    }

    /// Nix reads the inputs of `flake.nix`, and fetches none that is locked.
    async fn check_lock(&self, source: &LockedSource) -> Result<(), LockError> {
        let dir = if source.subdir.is_empty() { String::new() } else { format!("?dir={}", source.subdir) };
        let command = NixCommand::new(&self.nix, "flake metadata")
            .args(["flake", "metadata", "--json", "--offline", "--no-update-lock-file"])
            .args([format!("path:{}{dir}", source.path)])
            .args(["--extra-experimental-features", "nix-command flakes", "--option", "flake-registry", ""])
            .args(["--log-format", "internal-json"]);
        let mut log = Interpreter::default();
        let finished = command.run_sandboxed(&self.evaluation, |line| drop(log.line(line))).await?;
        if finished.status.success() {
            return Ok(());
        }
        let message = match log.faults().first() {
            Some(fault)
                if fault.trace.contains("while updating the lock file")
                    || fault.message.contains("lock file") =>
            {
                return Err(LockError::Outdated);
            }
            Some(fault) => fault.message.clone(),
            None => log.stderr_tail(),
        };
        Err(LockError::Invalid { message: message.replace(&format!("{}/", source.path), "") })
    }
}

/// The script's output.
struct Printed<'a>(&'a str);

impl Printed<'_> {
    fn value(&self, key: &str) -> Option<&str> {
        self.0.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '))
    }

    fn commit(&self) -> Option<CommitId> {
        self.value("commit")?.to_owned().try_into().ok()
    }

    fn fetched(&self, order: &FetchOrder) -> Option<Fetched> {
        #[derive(Deserialize)]
        #[serde(rename_all = "camelCase")]
        struct Tree {
            store_path: String,
            hash: String,
        }
        let commit = self.commit()?;
        if order.known.contains(&commit) {
            return Some(Fetched::Known(commit));
        }
        let tree: Tree = serde_json::from_str(self.value("tree")?).ok()?;
        let source = LockedSource {
            path: tree.store_path.parse().ok()?,
            nar_hash: tree.hash.parse().ok()?,
            rev: Some(commit.to_string()),
            rev_count: self.value("count")?.parse().ok(),
            last_modified: self.value("time")?.parse().ok(),
            subdir: order.policy.directory.clone(),
            lock: None,
            git: Some(GitTree { dirty_rev: None, submodules: false }),
        };
        let subject = one_line(self.value("subject").unwrap_or_default().trim()).chars().take(200).collect();
        Some(Fetched::New { commit, subject, source: Box::new(source), warning: self.warning() })
    }

    fn warning(&self) -> Option<String> {
        let describe = |(key, effect)| Some(format!("{effect}, such as {:.200}", one_line(self.value(key)?)));
        let effects = [
            ("pointer", "files in Git LFS are deployed as pointers"),
            ("submodule", "submodules are deployed empty"),
        ];
        let found: Vec<_> = effects.into_iter().filter_map(describe).collect();
        (!found.is_empty()).then(|| {
            format!(
                "{}; if a VM needs them, commit them as plain files, or use a flake input",
                found.join(", and ")
            )
        })
    }
}

/// The user and the token of an HTTPS credential. Forges accept any user with a token.
fn login(credential: &str) -> (&str, &str) {
    credential.split_once(':').unwrap_or(("git", credential))
}

/// The files of the script, by the variable that names each.
fn files(
    order: &FetchOrder,
    is_ssh: bool,
    credential: Option<&str>,
) -> Result<Vec<(&'static str, String)>, Obstacle> {
    let keys = |owner: &str, keys: &[String]| {
        let lines = keys.iter().filter_map(|key| Some(format!("{owner} {}\n", public_key(key)?)));
        Some(lines.collect::<String>()).filter(|text| !text.is_empty())
    };
    let credential = match credential {
        None => None,
        // ssh rejects a key that a terminal has padded, or that has Windows' line endings.
        Some(key) if is_ssh => Some(("KEY", key.lines().flat_map(|line| [line.trim(), "\n"]).collect())),
        Some(text) if text.is_empty() || text.contains(char::is_control) => {
            let secret = order.policy.credential_secret.as_ref().map_or_default(ToString::to_string);
            let hint = format!("run `blixard secret set {secret}` with `USER:TOKEN`");
            return Err(unfetched("the credential for HTTPS must be one line", hint));
        }
        Some(text) => {
            let (user, token) = login(text);
            let user = match order.policy.remote().and_then(|remote| remote.user) {
                Some(user_in_url) if !text.contains(':') => user_in_url,
                _ => user,
            };
            Some(("LOGIN", format!("username={user}\npassword={token}\n")))
        }
    };
    let hosts = keys("repository", &order.policy.known_hosts).map(|text| ("HOSTS", text));
    let signers = keys("signer", &order.policy.signers).map(|text| ("SIGNERS", text));
    Ok([credential, hosts, signers].into_iter().flatten().collect())
}

fn git_environment(Remote { authority, .. }: Remote<'_>, has_login: bool) -> BTreeMap<String, String> {
    let mut settings = vec![("http.lowSpeedLimit".to_owned(), "1"), ("http.lowSpeedTime".to_owned(), "60")];
    // Only this server gets the token, also after a redirect.
    settings.extend(has_login.then(|| (format!("credential.https://{authority}.helper"), CREDENTIAL_HELPER)));
    let fixed = [
        ("GIT_SSH_COMMAND", SSH),
        ("GIT_TERMINAL_PROMPT", "0"),
        ("GIT_CONFIG_NOSYSTEM", "1"),
        ("GIT_ALLOW_PROTOCOL", "ssh:https"),
        ("LC_ALL", "C"),
    ];
    let mut all = BTreeMap::from(fixed.map(|(name, value)| (name.to_owned(), value.to_owned())));
    all.insert("GIT_CONFIG_COUNT".to_owned(), settings.len().to_string());
    for (number, (key, value)) in settings.into_iter().enumerate() {
        all.insert(format!("GIT_CONFIG_KEY_{number}"), key);
        all.insert(format!("GIT_CONFIG_VALUE_{number}"), value.to_owned());
    }
    all
}

fn internal(reason: impl std::fmt::Display) -> Obstacle {
    unfetched(format!("cannot run git: {reason}"), "see `journalctl -u blixardd` on the builder")
}

/// Copies the inputs that may use the credential to the store. No code of the flake runs, so it cannot read the credential.
async fn fetch_inputs(
    nix: &Path,
    profile: &SandboxProfile,
    order: &FetchOrder,
    source: &LockedSource,
) -> Result<(), Obstacle> {
    for input in inputs::of(source) {
        if input.plain_git_url().is_some_and(|url| order.policy.lends_credential_to(url))
            && !input.path.as_path().exists()
        {
            let command = NixCommand::new(nix, "eval")
                .args(["eval", "--extra-experimental-features", "nix-command flakes"])
                .args(["--json", "--expr", &input.expression()]);
            with_credential(command, profile, order)
                .await
                .map_err(|cause| unfetched(one_line(&input.missing(cause.reason).to_string()), INPUT_HINT))?;
        }
    }
    Ok(())
}

/// Returns the command's standard output.
async fn with_credential(
    command: NixCommand,
    profile: &SandboxProfile,
    order: &FetchOrder,
) -> Result<String, Obstacle> {
    let policy = &order.policy;
    let remote = policy.remote().ok_or_else(|| internal("the URL is invalid"))?;
    let credential = order
        .credential
        .as_ref()
        .map(|bytes| String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').trim().to_owned());
    // `/tmp` may be in memory.
    let limits =
        Limits { memory_max: profile.limits.memory_max + (policy.max_size_mib << 21), ..profile.limits };
    let profile = SandboxProfile { purpose: "git", conf: None, limits, ..profile.clone() };
    let program = command.sandboxed_program(&profile);
    let mut program = program.map_err(|error| internal(chain(&error)))?;
    let files = files(order, remote.is_ssh, credential.as_deref())?;
    let secrets: Vec<_> = files.into_iter().map(|(name, text)| (name, text.into_bytes())).collect();
    program.environment.extend(git_environment(remote, !remote.is_ssh && credential.is_some()));
    let mut stderr = Vec::new();
    let output =
        profile.launcher().run(program, &secrets, &mut |bytes| stderr.extend_from_slice(bytes)).await;
    let output = output.map_err(|error| match error {
        SandboxError::Limit(limit) => unfetched(
            format!("the fetch was stopped: {limit}"),
            "check the server; `sources.fetch_time_limit_s` in the builder's blixardd.toml sets the time",
        ),
        other => internal(other),
    })?;
    let stdout = String::from_utf8_lossy(&output.stdout);
    let mut stderr = String::from_utf8_lossy_owned(stderr);
    // A server may quote the token in its message.
    if let Some((_, token)) = credential.as_deref().map(login).filter(|(_, token)| !token.is_empty()) {
        stderr = stderr.replace(token, "[hidden]");
    }
    match output.end {
        ProgramEnd::Exited(0) => Ok(stdout.into_owned()),
        ProgramEnd::Exited(status) => Err(failure::of(order, status, &Printed(&stdout), &stderr)),
        ProgramEnd::Killed(signal) => Err(internal(format!("it was killed by signal {signal}"))),
    }
}

#[cfg(test)]
mod tests;
