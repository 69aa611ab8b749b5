//! `blixard deploy`: locking the flake.

use super::blixard;
use super::daemon::{Daemon, Script};
use super::deploy::{all_well, deploy};
use super::nix::FakeNix;

#[tokio::test]
async fn flake_is_locked_locally_and_uploaded() {
    let daemon = Daemon::start(Script { events: all_well(), ..Script::default() });
    let nix = FakeNix::new();
    let words = "deploy /home/me/infra/sub/vm#hello --take-over";
    assert_eq!(blixard(&daemon.socket(), &nix.nix(), words).await.code, 0);
    insta::assert_snapshot!(nix.calls(), @"
    nix --extra-experimental-features nix-command flakes flake metadata --json --no-write-lock-file /home/me/infra/sub/vm
    ");
    insta::assert_snapshot!(daemon.calls(), @r#"
    upload of /nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source
    deploy ["hello"] take over true, id of 16 bytes
    FlakeSource {
        id: "git+file:///home/me/infra?dir=sub/vm",
        path: "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source",
        nar_hash: "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=",
        subdir: "sub/vm",
        rev: Some(
            "bd2177b39202014038211550309ff8ca4c103437",
        ),
        rev_count: Some(
            1,
        ),
        last_modified: Some(
            1795466744,
        ),
        lock: None,
        git: Some(
            GitTree {
                dirty_rev: None,
                submodules: false,
            },
        ),
    }
    "#);
}

#[tokio::test]
async fn nix_warnings_are_printed_once() {
    let nix = FakeNix::new();
    nix.set_stderr("metadata", "warning: Git tree '/home/me/infra' is dirty\n");
    let ran = deploy(all_well(), &nix, ".").await;
    assert_eq!(ran.err.matches("is dirty\n").count(), 1, "{ran}");
}

#[tokio::test]
async fn incomplete_lock_file_prints_hint() {
    let nix = FakeNix::new();
    nix.set_stderr(
        "metadata",
        "warning: not writing modified lock file of flake 'path:/x':\n\u{2022} Added\n",
    );
    let ran = deploy(all_well(), &nix, ".").await;
    assert!(ran.err.contains("Added\nhint: run `nix flake lock`"), "{ran}");
}

#[tokio::test]
async fn missing_hash_is_queried_from_store() {
    // The output of Nix 2.26.3 for a plain directory.
    let nix = FakeNix::new();
    let path = "/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source";
    nix.set_stdout(
        "metadata",
        &format!(r#"{{"originalUrl":"path:/home/me/plain","path":"{path}","locked":{{}}}}"#),
    );
    nix.set_stdout("hash", "sha256:0706805kjyg7n3ihvgf45gx5z16d3h8andb440a4293zclbpby5l\n");
    let daemon = Daemon::start(Script { events: all_well(), ..Script::default() });
    assert_eq!(blixard(&daemon.socket(), &nix.nix(), "deploy").await.code, 0);
    let nar_hash = "sha256-tPh1F2V/JEEUIGQ1qxAczYRf+ivEvQ3jsOd5OQtABhw=";
    assert!(daemon.calls().contains(nar_hash), "{}", daemon.calls());
    nix.set_stdout("hash", "none");
    insta::assert_snapshot!(deploy(all_well(), &nix, ".").await, @r#"
    --- stderr
    locking .
    error: Nix returned an invalid hash for the flake
    caused by: "none" is not a SHA-256 hash: expected sha256-<base64>, or sha256: with base 32 or base 16
    --- exit 7
    "#);
}

#[tokio::test]
async fn nix_errors_are_printed_with_hints() {
    let nix = FakeNix::new();
    nix.fails(
        "path '/root' does not contain a 'flake.nix', searching up\nerror: could not find a flake.nix file\n",
    );
    insta::assert_snapshot!(deploy(all_well(), &nix, ".").await, @"
    --- stderr
    locking .
    error: `nix flake metadata --json --no-write-lock-file .` failed
      path '/root' does not contain a 'flake.nix', searching up
      could not find a flake.nix file
    hint: check that flake.nix exists; in a git repository it must be tracked: `git add flake.nix`
    --- exit 7
    ");
    nix.fails("error: opening Git repository \"/x\": repository path '/x' is not owned by current user\n");
    insta::assert_snapshot!(deploy(all_well(), &nix, "/x").await, @r#"
    --- stderr
    locking /x
    error: `nix flake metadata --json --no-write-lock-file /x` failed
      opening Git repository "/x": repository path '/x' is not owned by current user
    hint: run it as the owner of the repository, or trust it: `git config --global --add safe.directory PATH`
    --- exit 7
    "#);
    nix.fails("error: syntax error, unexpected end of file\n");
    insta::assert_snapshot!(deploy(all_well(), &nix, "/x").await, @"
    --- stderr
    locking /x
    error: `nix flake metadata --json --no-write-lock-file /x` failed
      syntax error, unexpected end of file
    --- exit 7
    ");
    nix.set_stdout("metadata", "{}");
    insta::assert_snapshot!(deploy(all_well(), &FakeNix::missing(), ".").await, @"
    --- stderr
    locking .
    error: cannot start `nix`
    caused by: No such file or directory (os error 2)
    hint: `blixard deploy` needs Nix; install it or add it to PATH
    --- exit 7
    ");
}

#[tokio::test]
async fn unexpected_nix_output_is_error() {
    let nix = FakeNix::new();
    nix.set_stdout("metadata", r#"{"originalUrl":"path:/x","path":"/tmp/x"}"#);
    insta::assert_snapshot!(deploy(all_well(), &nix, ".").await, @"
    --- stderr
    locking .
    error: cannot parse the output of `nix flake metadata --json`
    caused by: missing field `locked` at line 1 column 41
    --- exit 7
    ");
    nix.set_stdout("metadata", r#"{"originalUrl":"path:/x","path":"/tmp/x","locked":{}}"#);
    insta::assert_snapshot!(deploy(all_well(), &nix, ".").await, @r#"
    --- stderr
    locking .
    error: Nix returned an invalid store path for the flake
    caused by: "/tmp/x" is not a store path
    caused by: path is outside the configured store directory
    --- exit 7
    "#);
}

#[tokio::test]
async fn override_reaches_nix_and_hides_revision() {
    let daemon = Daemon::start(Script { events: all_well(), ..Script::default() });
    let nix = FakeNix::new();
    nix.set_stderr("metadata", "warning: not writing modified lock file of flake 'path:/x':\n");
    let words = "deploy --override-input a ./a --show-trace --override-input b/c github:o/c";
    let ran = blixard(&daemon.socket(), &nix.nix(), words).await;
    assert!(ran.code == 0 && !ran.err.contains("hint"), "{ran}");
    let options = " . --override-input a ./a --override-input b/c github:o/c --show-trace\n";
    assert!(nix.calls().ends_with(options), "{}", nix.calls());
    let calls = daemon.calls();
    assert!(calls.contains(" rev: None") && calls.contains("lock: Some("), "{calls}");
}

#[tokio::test]
async fn impure_is_refused_before_nix_runs() {
    let nix = FakeNix::new();
    for words in ["--impure", ". --impure", "-- --impure"] {
        let ran = deploy(all_well(), &nix, words).await;
        assert!(ran.code == 2 && ran.err.contains("in pure mode"), "{ran}");
    }
    assert_eq!(nix.calls(), "");
}

/// The fields are those that `CmdFlakeMetadata` of Determinate Nix 3 prints with `lazy-trees` and `lazy-locks`: no
/// `path`, and no `narHash` for the flake or its input.
#[tokio::test]
async fn lazy_trees_and_lazy_locks_are_resolved_by_the_caller() {
    let (path, hash) = (
        "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source",
        "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=",
    );
    let rev = "bd2177b39202014038211550309ff8ca4c103437";
    let metadata = serde_json::json!({
        "originalUrl": "git+file:///infra",
        "locked": { "type": "git", "url": "file:///infra", "rev": rev },
        "locks": { "root": "root", "version": 7, "nodes": {
            "root": { "inputs": { "lib": "lib" } },
            "lib": { "locked": { "type": "git", "url": "file:///lib", "rev": rev } },
        } },
    });
    let nix = FakeNix::new();
    nix.set_stdout("metadata", &metadata.to_string());
    nix.set_stdout("prefetch", &serde_json::json!({ "storePath": path, "hash": hash }).to_string());
    nix.set_stdout("--json", r#""sha256-tPh1F2V/JEEUIGQ1qxAczYRf+ivEvQ3jsOd5OQtABhw=""#);
    let daemon = Daemon::start(Script { events: all_well(), ..Script::default() });
    let ran = blixard(&daemon.socket(), &nix.nix(), "deploy").await;
    assert_eq!(ran.code, 0, "{ran}");
    assert!(nix.calls().contains(".narHash --option lazy-trees false\n"), "{}", nix.calls());
    let calls = daemon.calls();
    for expected in [path, hash, rev, "lock: Some(", "nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source\n"] {
        assert!(calls.contains(expected), "{expected}: {calls}");
    }
}
