//! Tests with a fake `nix-store` that reports a dead path and an unregistered leftover.

use blixard_fakes::nix::fake_store_path;

use super::*;
use crate::released::ReleasedPaths;
use crate::testing::install;

const NIX_STORE: &str = r#"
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
const NIX_STORE_WITH_ROOT: &str = r#"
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

#[tokio::test]
async fn dropped_root_is_recognized_with_and_without_quotes() {
    for (roots, printed) in
        [("/roots", "/roots/web/1"), ("/roots", r#""/roots/web/1""#), (r#"/a"b\c"#, r#""/a\"b\\c/web/1""#)]
    {
        let dir = tempfile::tempdir().unwrap();
        let nix_store = install(dir.path(), "nix-store", &NIX_STORE_WITH_ROOT.replace("LINK", printed));
        let dropped = [RootName("web/1".to_owned())];
        let garbage = dead(StoreQueries::new(&nix_store), Path::new(roots), &dropped).await.unwrap();
        assert_eq!(garbage, Garbage { paths: 1, bytes: 7 }, "{printed}");
    }
}

#[tokio::test]
async fn only_dead_valid_paths_are_measured() {
    let dir = tempfile::tempdir().unwrap();
    let nix_store = install(dir.path(), "nix-store", NIX_STORE);
    let garbage = dead(StoreQueries::new(&nix_store), dir.path(), &[]).await.unwrap();
    assert_eq!(garbage, Garbage { paths: 2, bytes: 42 });
}

/// A store in which `runner` refers to `kernel`, `libc` and `bash`. The garbage `foreign` needs `libc`, and `bash` is alive.
const NIX_STORE_WITH_FOREIGN_GARBAGE: &str = r#"
store=/nix/store/0000000000000000000000000000000
runner=${store}1-runner kernel=${store}2-kernel libc=${store}3-libc bash=${store}4-bash foreign=${store}5-foreign
case "$*" in
  "--gc --print-dead") printf '%s\n' $runner $kernel $libc $foreign ;;
  "--check-validity --print-invalid "*) ;;
  "--query --requisites $runner") printf '%s\n' $libc $bash $kernel $runner ;;
  "--query --requisites $foreign") printf '%s\n' $libc $foreign ;;
  "--dump-db "*) shift; for path; do printf '%s\n%064d\n5\n\n0\n' $path 0; done ;;
  *) echo "unexpected arguments: $*" >&2; exit 1 ;;
esac
"#;

#[tokio::test]
async fn released_closure_is_deleted_from_the_top_without_paths_that_others_need() {
    let dir = tempfile::tempdir().unwrap();
    let nix_store = install(dir.path(), "nix-store", NIX_STORE_WITH_FOREIGN_GARBAGE);
    let runner: StorePath = "/nix/store/00000000000000000000000000000001-runner".parse().unwrap();
    let kernel: StorePath = "/nix/store/00000000000000000000000000000002-kernel".parse().unwrap();
    let found = own_dead(StoreQueries::new(&nix_store), dir.path(), &[], vec![runner.clone()]).await.unwrap();
    assert_eq!(found, (vec![runner, kernel], Garbage { paths: 2, bytes: 10 }));
}

#[test]
fn record_of_a_released_path_goes_with_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let released = ReleasedPaths(Some(dir.path().to_owned()));
    released.add(&RootName("vms/shop/web/1".to_owned()), &fake_store_path("web")).unwrap();
    assert_eq!(dir.path().read_dir().unwrap().count(), 1);
    assert_eq!(released.stale(), []);
    assert_eq!(dir.path().read_dir().unwrap().count(), 0);
}

/// A derivation with a source and an output that was never created. It rejects any deletion.
const NIX_STORE_WITH_DERIVATION: &str = r#"
store=/nix/store/0000000000000000000000000000000
case "$*" in
  "--query --requisites ${store}1-web.drv") printf '%s\n' ${store}2-source ${store}1-web.drv ;;
  "--query --outputs ${store}1-web.drv") echo ${store}3-web ;;
  *) echo "unexpected arguments: $*" >&2; exit 1 ;;
esac
"#;

#[tokio::test]
async fn cleanup_of_a_build_without_outputs_deletes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let nix_store = install(dir.path(), "nix-store", NIX_STORE_WITH_DERIVATION);
    let drv = "/nix/store/00000000000000000000000000000001-web.drv".parse().unwrap();
    remove_unfinished(StoreQueries::new(&nix_store), &[drv]).await.unwrap();
}
