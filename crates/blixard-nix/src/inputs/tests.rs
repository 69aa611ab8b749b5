//! Reading a lock file, and fetching an input with fake Nix programs.

use std::assert_matches;
use std::os::unix::fs::symlink;
use std::sync::Arc;

use serde_json::json;

use super::*;
use crate::testing::{install, profile};

const HASH: &str = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=";
const PATH_OF_HASH: &str = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";

#[test]
fn locked_inputs_are_deduplicated_and_skip_relative_paths() {
    let lock = json!({
        "version": 7,
        "root": "root",
        "nodes": {
            "root": { "inputs": { "lib": "lib", "twin": "twin", "sub": "sub", "odd": "odd" } },
            "lib": { "locked": { "type": "github", "narHash": HASH } },
            "twin": { "locked": { "type": "tarball", "narHash": HASH } },
            "sub": { "locked": { "type": "path", "path": "./sub", "narHash": HASH }, "parent": [] },
            "odd": { "locked": { "narHash": "sha512-x" } },
        },
    });
    let paths: Vec<String> = locked_inputs(&lock).iter().map(|input| input.path.to_string()).collect();
    assert_eq!(paths, [PATH_OF_HASH]);
    for other in [json!(null), json!([]), json!({ "nodes": 3 }), json!({ "nodes": { "a": [] } })] {
        assert_eq!(locked_inputs(&other), [], "{other}");
    }
}

fn read(tree: &Path, subdir: &str) -> io::Result<Vec<u8>> {
    read_within(tree, &Path::new(subdir).join("flake.lock"))
}

#[test]
fn lock_file_is_never_read_from_outside_tree() {
    let tree = tempfile::tempdir().unwrap();
    let here = tree.path();
    std::fs::create_dir_all(here.join("a/b")).unwrap();
    std::fs::write(here.join("a/b/flake.lock"), "{}").unwrap();
    assert_eq!(read(here, "a/b").unwrap(), b"{}");
    assert!(read(here, "").is_err());

    let secret = tempfile::tempdir().unwrap();
    std::fs::write(secret.path().join("flake.lock"), "secret").unwrap();
    symlink(secret.path(), here.join("out")).unwrap();
    symlink(secret.path().join("flake.lock"), here.join("flake.lock")).unwrap();
    symlink("a", here.join("alias")).unwrap();
    assert_eq!(read(here, "alias/b").unwrap(), b"{}");
    for subdir in ["out", "", "../"] {
        assert!(read(here, subdir).is_err(), "{subdir:?}");
    }
}

#[test]
fn unreadable_fetch_config_is_reported() {
    let dir = tempfile::tempdir().unwrap();
    let conf = dir.path().join("nix.conf");
    let error_text = |conf: &Path| {
        let error = check_readable(conf).unwrap_err().to_string();
        error.replace(&dir.path().display().to_string(), "DIR")
    };
    let absent = error_text(&conf);
    insta::assert_snapshot!([absent, error_text(dir.path())].join("\n"), @"
    the flake's inputs could not be fetched: the builder cannot read DIR/nix.conf: No such file or directory (os error 2)
    the flake's inputs could not be fetched: the builder cannot read DIR: not a regular file
    ");
    std::fs::write(&conf, "access-tokens = github.com=x").unwrap();
    assert!(check_readable(&conf).is_ok());
}

fn input(mut locked: Value) -> LockedInput {
    locked["narHash"] = HASH.into();
    LockedInput::parse("lib", &json!({ "locked": locked })).unwrap()
}

#[test]
fn git_input_with_submodules_or_lfs_has_no_plain_url() {
    let url = "https://a.test/lib";
    assert_eq!(input(json!({ "type": "git", "url": url, "lfs": false })).plain_git_url(), Some(url));
    for locked in [
        json!({ "type": "git", "url": url, "submodules": true }),
        json!({ "type": "git", "url": url, "lfs": true }),
        json!({ "type": "tarball", "url": url }),
    ] {
        assert_eq!(input(locked).plain_git_url(), None);
    }
}

#[test]
fn fetch_expression_has_no_descriptive_keys_and_no_interpolation() {
    let expression = input(json!({ "url": "${x}", "revCount": 3, "__final": true })).expression();
    assert!(expression.contains(r"\${x}") && expression.contains(HASH), "{expression}");
    assert!(!expression.contains("revCount") && !expression.contains("__final"), "{expression}");
}

/// Fetches an input with a `nix` of which only the subcommand `working` puts it into the store. Returns the
/// subcommands that ran, and the error.
async fn fetch(locked: Value, working: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let script = r#"echo "$1" >> "${0%/*}/calls"; [ "$1" = VERB ] || { echo "$1 failed" >&2; exit 1; }; : > "${0%/*}/valid""#;
    let nix = install(dir.path(), "nix", &script.replace("VERB", working));
    let nix_store = install(dir.path(), "nix-store", r#"[ -e "${0%/*}/valid" ] || echo "$3""#);
    let profile = profile();
    let progress: ProgressSink = Arc::new(drop);
    let result =
        Fetcher::new(&nix, &profile, StoreQueries::new(&nix_store)).fetch(&input(locked), &progress).await;
    let calls = std::fs::read_to_string(dir.path().join("calls")).unwrap();
    calls + &result.err().map_or_default(|error| error.to_string())
}

#[tokio::test]
async fn binary_cache_is_preferred_to_the_inputs_origin() {
    let locked = json!({ "type": "git", "url": "https://a.test/lib" });
    assert_eq!(fetch(locked.clone(), "build").await, "build\n");
    assert_eq!(fetch(locked, "eval").await, "build\neval\n");
}

#[tokio::test]
async fn path_on_the_callers_machine_is_not_read_on_the_builder() {
    for locked in
        [json!({ "type": "path", "path": "/srv/lib" }), json!({ "type": "git", "url": "file:///srv/lib" })]
    {
        assert_eq!(
            fetch(locked, "eval").await,
            "build\nthe builder cannot fetch the input `lib`: it is a path on the caller's machine"
        );
    }
}

#[tokio::test]
async fn failed_download_gives_its_cause() {
    for (url, cause) in [
        ("https://a.test/lib", "eval failed"),
        ("ssh://git@a.test/lib", "it needs SSH, and the builder has no key for it"),
    ] {
        let printed = fetch(json!({ "type": "git", "url": url }), "none").await;
        assert_eq!(printed, format!("build\neval\nthe builder cannot fetch the input `lib`: {cause}"));
    }
}

#[test]
fn only_the_sandboxs_time_limit_is_a_fetch_timeout() {
    let error = |limit| stopped(NixCommandError::Limit { command: "nix eval".to_owned(), limit });
    assert_matches!(error(LimitReached::Time(9000)), EvaluateError::FetchTimeLimit { seconds: 9 });
    assert_matches!(error(LimitReached::Memory(9000)), EvaluateError::Command(_));
}
