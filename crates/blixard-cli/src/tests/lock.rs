//! `blixard deploy`: locking the flake.

use super::daemon::Daemon;
use super::deploy::{all_well, deploy};
use super::nix::FakeNix;

#[tokio::test]
async fn flake_is_locked_locally_and_uploaded() {
    let daemon = Daemon::sending(all_well());
    let nix = FakeNix::new();
    let words = "deploy /home/me/infra/sub/vm#hello --take-over";
    assert_eq!(daemon.with_nix(&nix, words).await.code, 0);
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
async fn missing_hash_is_queried_from_store() {
    // The output of Nix 2.26.3 for a plain directory.
    let nix = FakeNix::new();
    let path = "/nix/store/nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source";
    nix.set_stdout(
        "metadata",
        &format!(r#"{{"originalUrl":"path:/home/me/plain","path":"{path}","locked":{{}}}}"#),
    );
    nix.set_stdout("hash", "sha256:0706805kjyg7n3ihvgf45gx5z16d3h8andb440a4293zclbpby5l\n");
    let daemon = Daemon::sending(all_well());
    assert_eq!(daemon.with_nix(&nix, "deploy").await.code, 0);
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
async fn override_reaches_nix_and_hides_revision() {
    let daemon = Daemon::sending(all_well());
    let nix = FakeNix::new();
    nix.set_stderr("metadata", "warning: not writing modified lock file of flake 'path:/x':\n");
    let words = "deploy --override-input a ./a --show-trace --override-input b/c github:o/c";
    let ran = daemon.with_nix(&nix, words).await;
    assert!(ran.code == 0 && !ran.err.contains("hint"), "{ran}");
    let options = " . --override-input a ./a --override-input b/c github:o/c --show-trace\n";
    assert!(nix.calls().ends_with(options), "{}", nix.calls());
    let calls = daemon.calls();
    assert!(calls.contains(" rev: None") && calls.contains("lock: Some("), "{calls}");
}

/// The fields are those that `CmdFlakeMetadata` of Determinate Nix 3 prints with `lazy-trees` and `lazy-locks`: no
/// `path`, and no `narHash` for the flake or its input.
#[tokio::test]
async fn lazy_trees_and_lazy_locks_are_resolved_by_the_caller() {
    let path = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";
    let hash = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=";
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
    let daemon = Daemon::sending(all_well());
    let ran = daemon.with_nix(&nix, "deploy").await;
    assert_eq!(ran.code, 0, "{ran}");
    assert!(nix.calls().contains(".narHash --option lazy-trees false\n"), "{}", nix.calls());
    let calls = daemon.calls();
    for expected in [path, hash, rev, "lock: Some(", "nrnq4cm2zdmg6wsvrfs2gkav182j9adi-source\n"] {
        assert!(calls.contains(expected), "{expected}: {calls}");
    }
}

#[tokio::test]
async fn deploy_accepts_vms_of_both_outputs() {
    let daemon = Daemon::sending(all_well());
    let nix = FakeNix::new();
    let ran = daemon.with_nix(&nix, "deploy .#a .#nixosConfigurations.b #c .#a").await;
    assert_eq!(ran.code, 0, "{ran}");
    assert!(daemon.calls().contains(r#"deploy ["a", "c"]"#));
}
