//! Fetches and lock checks, in a sandbox that starts no program.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::sandbox::{
    LimitReached, Network, Sandbox, SandboxOutput, SandboxedProgram, StderrSink,
};
use parking_lot::Mutex;

use super::*;
use crate::testing::{error_line, locked_source};
use crate::{NixCli, NixCliOptions};

const COMMIT: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const ANCESTOR: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";
const HASH: &str = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=";
const SOURCE: &str = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";

/// Records each program, and returns the same result for all.
#[derive(Debug)]
struct ScriptedSandbox {
    end: Result<ProgramEnd, LimitReached>,
    stdout: String,
    stderr: String,
    programs: Mutex<Vec<SandboxedProgram>>,
}

#[async_trait]
impl Sandbox for ScriptedSandbox {
    async fn run(
        &self,
        program: SandboxedProgram,
        stderr: StderrSink<'_>,
    ) -> Result<SandboxOutput, SandboxError> {
        self.programs.lock().push(program);
        stderr(self.stderr.as_bytes());
        let output = self.end.map(|end| SandboxOutput { end, stdout: self.stdout.clone().into_bytes() });
        output.map_err(SandboxError::Limit)
    }
}

fn ending(end: Result<ProgramEnd, LimitReached>, stdout: &str, stderr: &str) -> Arc<ScriptedSandbox> {
    Arc::new(ScriptedSandbox {
        end,
        stdout: stdout.to_owned(),
        stderr: stderr.to_owned(),
        programs: Mutex::default(),
    })
}

fn exiting(status: i32, stdout: &str, stderr: &str) -> Arc<ScriptedSandbox> {
    ending(Ok(ProgramEnd::Exited(status)), stdout, stderr)
}

fn git(sandbox: &Arc<ScriptedSandbox>) -> Git {
    let sandbox: Arc<dyn Sandbox> = sandbox.clone();
    NixCli::new(NixCliOptions { nix: "/opt/nix".into(), ..NixCliOptions::default() }, &sandbox).git()
}

/// It has no secret files, because only root can write them.
fn public_order() -> FetchOrder {
    let mut order = order("https://a.test/infra");
    order.policy.known_hosts.clear();
    order.policy.credential_secret = None;
    order.policy.max_size_mib = 2;
    order.ancestor = Some(ANCESTOR.to_owned().try_into().unwrap());
    order
}

#[tokio::test]
async fn known_commit_needs_no_tree() {
    let commit: CommitId = COMMIT.to_owned().try_into().unwrap();
    let order = FetchOrder { known: vec![commit.clone()], ..public_order() };
    let sandbox = exiting(0, &format!("commit {COMMIT}\n"), "");
    assert_eq!(git(&sandbox).fetch(order).await.unwrap(), Fetched::Known(commit));
    let programs = sandbox.programs.lock();
    let expected = ["/opt/nix", "https://a.test/infra", "main", ANCESTOR, "2097152", COMMIT, "probes"];
    assert_eq!(programs[0].argv[4..], expected);
}

#[tokio::test]
async fn git_has_a_network_but_only_ssh_and_https_and_no_prompt() {
    let sandbox = exiting(11, "", "");
    git(&sandbox).fetch(public_order()).await.unwrap_err();
    let programs = sandbox.programs.lock();
    assert_eq!(programs[0].network, Network::Host);
    assert_eq!(programs[0].environment["GIT_ALLOW_PROTOCOL"], "ssh:https");
    assert_eq!(programs[0].environment["GIT_TERMINAL_PROMPT"], "0");
    assert!(!programs[0].environment.values().any(|value| value == CREDENTIAL_HELPER));
}

#[test]
fn only_the_repositorys_server_gets_the_token() {
    let order = order("https://a.test:8443/infra");
    let environment = git_environment(order.policy.remote().unwrap(), true);
    assert_eq!(environment["GIT_CONFIG_COUNT"], "3");
    assert_eq!(environment["GIT_CONFIG_KEY_2"], "credential.https://a.test:8443.helper");
}

#[tokio::test]
async fn new_commit_warns_of_lfs_pointers_and_submodules() {
    let tree = serde_json::json!({ "hash": HASH, "storePath": SOURCE });
    let printed = format!("commit {COMMIT}\ncount 3\ntime 7\npointer logo.png\nsubmodule lib\ntree {tree}\n");
    let fetched = git(&exiting(0, &printed, "")).fetch(public_order()).await.unwrap();
    let Fetched::New { warning, .. } = fetched else { panic!("{fetched:?}") };
    assert_eq!(
        warning.unwrap(),
        "files in Git LFS are deployed as pointers, such as logo.png, and submodules are deployed empty, such as \
         lib; if a VM needs them, commit them as plain files, or use a flake input"
    );
}

#[tokio::test]
async fn refusal_names_the_commit_and_a_fix() {
    for (status, stderr, problem, fix) in [
        (13, "", "its history or its files exceed 2 MiB", "`blixard.cluster.gitops.infra.maxSizeMib`"),
        (14, "", "it has no SSH signature", "commit -S"),
        (14, "No principal matched.", "its signature is not from a key in `signers`", "commit -S"),
        (15, "", "it does not descend from the last accepted commit, bbbbbbbb", "gitops sync infra --force"),
    ] {
        let sandbox = exiting(status, &format!("commit {COMMIT}\n"), stderr);
        let obstacle = git(&sandbox).fetch(public_order()).await.unwrap_err();
        assert_eq!(obstacle.reason, format!("commit aaaaaaaa is refused: {problem}"));
        assert!(obstacle.hint.contains(fix) && obstacle.commit.is_some(), "{obstacle:?}");
    }
}

#[tokio::test]
async fn failure_of_the_builder_or_the_server_refuses_no_commit() {
    let printed = format!("commit {COMMIT}\n");
    for (sandbox, reason, fix) in [
        (exiting(10, "missing git\n", ""), "git is not installed", "the package git "),
        (exiting(10, "missing ssh\n", ""), "ssh is not installed", "the package openssh-client"),
        (exiting(16, &printed, "error: full"), "cannot copy the commit to the Nix store: full", "free space"),
        (exiting(11, "", "could not read Username"), "a.test requires a credential", "credentialSecret"),
        (
            exiting(11, "", "mismatched algorithms"),
            "the repository uses SHA-256, and Nix needs SHA-1",
            "SHA-1",
        ),
        (exiting(0, &printed, ""), "cannot run git: unexpected output", "journalctl"),
        (
            ending(Ok(ProgramEnd::Killed(9)), "", ""),
            "cannot run git: it was killed by signal 9",
            "journalctl",
        ),
        (
            ending(Err(LimitReached::Time(900_000)), "", ""),
            "the fetch was stopped: the program ran longer than 900 s",
            "sources.fetch_time_limit_s",
        ),
    ] {
        let obstacle = git(&sandbox).fetch(public_order()).await.unwrap_err();
        assert_eq!(obstacle.reason, reason);
        assert!(obstacle.hint.contains(fix) && obstacle.commit.is_none(), "{obstacle:?}");
    }
}

fn source(subdir: &str) -> LockedSource {
    LockedSource { path: SOURCE.parse().unwrap(), subdir: subdir.to_owned(), ..locked_source() }
}

#[tokio::test]
async fn lock_file_is_checked_in_the_flakes_directory_without_a_network() {
    let sandbox = exiting(0, "{}", "");
    git(&sandbox).check_lock(&source("vms")).await.unwrap();
    let programs = sandbox.programs.lock();
    assert_eq!(programs[0].network, Network::None);
    assert!(programs[0].argv.contains(&format!("path:{SOURCE}?dir=vms")), "{programs:?}");
}

#[tokio::test]
async fn outdated_lock_file_is_told_apart_from_an_invalid_flake() {
    let fault = |text: &str| error_line(text) + "\n";
    for (stderr, expected) in [
        (fault("flake requires lock file changes"), "flake.lock does not match the inputs in flake.nix"),
        (fault(&format!("syntax error in {SOURCE}/flake.nix")), "syntax error in flake.nix"),
        ("Aborted\n".to_owned(), "Aborted"),
    ] {
        let error = git(&exiting(1, "", &stderr)).check_lock(&source("")).await.unwrap_err();
        assert_eq!(error.to_string(), expected);
    }
}
