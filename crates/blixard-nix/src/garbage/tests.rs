//! Tests with a fake `nix-store` that reports a dead path and an unregistered leftover.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use super::*;

const NIX_STORE: &str = r#"#!/bin/sh
store=/nix/store
dead=$store/00000000000000000000000000000001-dead
leftover=$store/00000000000000000000000000000002-half
case "$*" in
  "--gc --print-dead") echo $dead; echo $leftover; echo $store/.links ;;
  "--check-validity --print-invalid $dead $leftover") echo $leftover ;;
  "--dump-db $dead")
    echo $dead; echo 0000000000000000000000000000000000000000000000000000000000000000; echo 42; echo; echo 0 ;;
  *) echo "not to be asked: $*" >&2; exit 1 ;;
esac
"#;

/// A store with one path, whose only root is printed as `LINK`.
const NIX_STORE_WITH_ROOT: &str = r#"#!/bin/sh
runner=/nix/store/00000000000000000000000000000003-runner
case "$*" in
  "--gc --print-dead" | "--check-validity --print-invalid $runner") ;;
  "--gc --print-roots") printf '%s -> %s\n' 'LINK' $runner ;;
  "--query --requisites $runner") echo $runner ;;
  "--dump-db $runner")
    echo $runner; echo 0000000000000000000000000000000000000000000000000000000000000000; echo 7; echo; echo 0 ;;
  *) echo "unexpected arguments: $*" >&2; exit 1 ;;
esac
"#;

fn install(dir: &Path, script: &str) -> std::path::PathBuf {
    let nix_store = dir.join("nix-store");
    fs::write(&nix_store, script).unwrap();
    fs::set_permissions(&nix_store, fs::Permissions::from_mode(0o755)).unwrap();
    nix_store
}

#[tokio::test]
async fn dropped_root_is_recognized_with_and_without_quotes() {
    for (roots, printed) in
        [("/roots", "/roots/web/1"), ("/roots", r#""/roots/web/1""#), (r#"/a"b\c"#, r#""/a\"b\\c/web/1""#)]
    {
        let dir = tempfile::tempdir().unwrap();
        let nix_store = install(dir.path(), &NIX_STORE_WITH_ROOT.replace("LINK", printed));
        let dropped = [RootName("web/1".to_owned())];
        let garbage = dead(StoreQueries::new(&nix_store), Path::new(roots), &dropped).await.unwrap();
        assert_eq!(garbage, Garbage { paths: 1, bytes: 7 }, "{printed}");
    }
}

#[tokio::test]
async fn only_dead_valid_paths_are_measured() {
    let dir = tempfile::tempdir().unwrap();
    let nix_store = install(dir.path(), NIX_STORE);
    let garbage = dead(StoreQueries::new(&nix_store), dir.path(), &[]).await.unwrap();
    assert_eq!(garbage, Garbage { paths: 2, bytes: 42 });
}
