//! Contexts, and connections through a scripted stand-in for `ssh`.

use std::ffi::OsString;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use super::{Run, environment};
use crate::context::{ContextsFile, RemoteAccess};
use crate::run::run;

/// A user with an empty configuration directory.
struct User(tempfile::TempDir);

impl User {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    async fn with_prod() -> Self {
        let user = Self::new();
        assert_eq!(user.blixard("context add prod ssh://alice@alpha:2222").await.code, 0);
        user
    }

    fn file(&self) -> PathBuf {
        self.0.path().join("blixard/contexts.json")
    }

    async fn blixard(&self, words: &str) -> Run {
        self.with_ssh("exit 99", words).await
    }

    /// Runs `blixard` with a shell script in place of `ssh`.
    async fn with_ssh(&self, script: &str, words: &str) -> Run {
        let (mut out, mut err) = (Vec::new(), Vec::new());
        let mut environment = environment(&mut out, &mut err);
        environment.remote_access = RemoteAccess {
            contexts: ContextsFile(Some(self.file())),
            token: None,
            ssh: "sh".into(),
            ssh_arguments: ["-c", script, self.0.path().to_str().unwrap()].map(OsString::from).into(),
        };
        let words = ["blixard"].into_iter().chain(words.split_whitespace());
        let code = run(words.map(OsString::from), environment).await;
        Run { code, out: String::from_utf8(out).unwrap(), err: String::from_utf8(err).unwrap() }
    }

    fn stored(&self) -> serde_json::Value {
        serde_json::from_slice(&fs::read(self.file()).unwrap()).unwrap()
    }
}

#[tokio::test]
async fn removing_current_context_selects_local() {
    let user = User::with_prod().await;
    assert_eq!(fs::metadata(user.file()).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(user.blixard("context use prod").await.code, 0);
    assert_eq!(user.stored()["current"], "prod");
    assert_eq!(
        user.blixard("context list --json --context prod").await.json()["contexts"][1],
        serde_json::json!({ "name": "prod", "url": "ssh://alice@alpha:2222", "current": true })
    );
    assert_eq!(user.blixard("context remove prod --json").await.json()["current"], "local");
    assert_eq!(user.blixard("context list -q").await.out, "local\n");
}

#[tokio::test]
async fn rejected_commands_change_nothing() {
    let user = User::with_prod().await;
    let before = user.stored();
    for (words, code) in [
        ("context add prod ssh://alice@alpha:2222", 0),
        ("context add prod ssh://beta", 6),
        ("context add local ssh://beta", 2),
        ("context add a;b ssh://beta", 2),
        ("context add lab ssh://-oProxyCommand=x", 2),
        ("context remove local", 2),
        ("context remove lab", 5),
        ("context use lab", 5),
        ("context list --context lab", 5),
        ("status --context lab", 5),
        ("--socket /nonexistent status --context prod", 2),
    ] {
        assert_eq!(user.blixard(words).await.code, code, "{words}");
    }
    assert_eq!(user.stored(), before);
}

#[tokio::test]
async fn invalid_file_is_never_overwritten() {
    let user = User::with_prod().await;
    for text in ["{", "[]", r#"{"version":2,"contexts":{}}"#, r#"{"version":1,"curent":"a","contexts":{}}"#] {
        fs::write(user.file(), text).unwrap();
        let ran = user.blixard("context add lab ssh://beta").await;
        assert!(ran.code == 2 && ran.err.contains("invalid contexts file"), "{ran}");
        assert_eq!(fs::read_to_string(user.file()).unwrap(), text);
        assert_eq!(user.blixard("status --socket /nonexistent").await.code, 3);
    }
}

#[tokio::test]
async fn update_keeps_link_and_unknown_kinds() {
    let user = User::with_prod().await;
    let text = r#"{"version": 1, "contexts": {"ci": {"url": "tls://a", "token": "t"}}}"#;
    let dotfile = user.0.path().join("dotfile");
    fs::write(&dotfile, format!("\u{feff}{}\r\n", text.replace(' ', "\r\n"))).unwrap();
    fs::remove_file(user.file()).unwrap();
    std::os::unix::fs::symlink(&dotfile, user.file()).unwrap();
    assert_eq!(user.blixard("context add lab ssh://beta").await.code, 0);
    assert!(user.file().is_symlink());
    assert_eq!(user.stored()["contexts"]["ci"]["token"], "t");
    assert_eq!(user.blixard("status --context ci").await.code, 2);
}

#[tokio::test]
async fn host_follows_the_end_of_options() {
    let user = User::with_prod().await;
    user.with_ssh(r#"echo "$@" >"$0/arguments""#, "status --context prod").await;
    let arguments = fs::read_to_string(user.0.path().join("arguments")).unwrap();
    assert!(arguments.contains(" -lalice -p2222 -- alpha sh -c '"), "{arguments}");
}

#[tokio::test]
async fn ssh_failures_name_cause_and_fix() {
    let user = User::with_prod().await;
    for (status, message, code, expected) in [
        (255, "ssh: Could not resolve hostname alpha", 3, "check the host name"),
        (255, "ssh: connect to host alpha port 2222: Connection refused", 3, "runs sshd"),
        (255, "alice@alpha: Permission denied (publickey).", 4, "`ssh -p 2222 alice@alpha` must succeed"),
        (255, "Host key verification failed.", 4, "known_hosts"),
        (255, "REMOTE HOST IDENTIFICATION HAS CHANGED!", 4, "has changed"),
        (127, "sh: exec: blixard: not found", 3, "blixard was not found on alpha"),
        (2, "error: unrecognized subcommand 'proxy'", 3, "too old"),
        (3, "error: cannot connect to blixardd", 3, "systemctl status blixardd"),
        (4, "error: cannot connect to blixardd", 4, "group `blixard` on alpha"),
        (1, "This account is not available.", 3, "not available"),
    ] {
        let script = format!("echo Welcome; echo \"{message}\" >&2; exit {status}");
        let ran = user.with_ssh(&script, "status --context prod").await;
        assert!(
            ran.err.starts_with("error: cannot connect to context prod (ssh://alice@alpha:2222)\n"),
            "{ran}"
        );
        assert!(ran.code == code && ran.err.contains(expected) && ran.err.lines().count() == 3, "{ran}");
    }
}

#[tokio::test]
async fn remote_doctor_skips_this_machine() {
    let user = User::with_prod().await;
    let ran = user.with_ssh("exit 127", "doctor --json --context prod").await;
    let checks = &ran.json()["checks"];
    assert_eq!(checks[0]["status"], "skipped");
    assert!(checks[1]["fix"].as_str().unwrap().contains("/usr/local/bin"), "{ran}");
}
