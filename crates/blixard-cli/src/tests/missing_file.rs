//! The hint of `blixard deploy` for a file that the flake's source lacks.

use std::fs::write;

use tonic::Status;

use super::blixard;
use super::daemon::{Daemon, Script};
use super::nix::{FakeNix, METADATA};

const SOURCE: &str = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";

/// The hint when `file` is missing from the flake at `url`. Only the subcommand `working` of git succeeds.
async fn hint(url: &str, file: &str, working: &str) -> String {
    let nix = FakeNix::new();
    nix.set_stdout("metadata", &METADATA.replace("file:///home/me/infra", url));
    nix.program("git", &format!(r#"[ "$3" = {working} ]"#));
    let events = vec![Err(Status::invalid_argument(format!("path '{SOURCE}/{file}' does not exist")))];
    let daemon = Daemon::start(Script { events, ..Script::default() });
    let ran = blixard(&daemon.socket(), &nix.nix(), "deploy .").await;
    assert_eq!(ran.code, 7, "{ran}");
    ran.err.lines().find_map(|line| line.strip_prefix("hint: ")).unwrap().to_owned()
}

#[tokio::test]
async fn file_of_a_remote_flake_must_be_pushed() {
    let hint = hint("https://a.test/infra", "web.nix", "none").await;
    assert!(
        hint.starts_with("web.nix is not in the fetched revision of the flake; commit and push it"),
        "{hint}"
    );
}

#[tokio::test]
async fn hint_for_a_local_file_depends_on_its_state_in_git() {
    let dir = tempfile::tempdir().unwrap();
    write(dir.path().join("web.nix"), "").unwrap();
    write(dir.path().join(".gitmodules"), "[submodule \"lib\"]\n\tpath = lib\n").unwrap();
    let tree = dir.path().display().to_string();
    for (file, working, expected) in [
        (
            "web.nix",
            "none",
            "is not tracked by git, and Nix copies only tracked files; run `git add TREE/web.nix`",
        ),
        ("web.nix", "check-ignore", "run `git add --force TREE/web.nix` unless it is a secret"),
        ("web.nix", "ls-files", "is not in the revision that the flake reference selects"),
        ("lib/db.nix", "none", "lib/db.nix is in the git submodule lib, which Nix leaves out"),
        ("library.nix", "none", "TREE/library.nix does not exist; check the path"),
    ] {
        let hint = hint(&format!("file://{tree}"), file, working).await.replace(&tree, "TREE");
        assert!(hint.contains(expected), "{hint}");
    }
}
