use std::os::unix::fs::symlink;

use serde_json::json;

use super::*;

const HASH: &str = "sha256-yLT71u/TtULkqW31/gaIhBtcZFqG7hfk5pd2eUAjiqg=";
const ITS_PATH: &str = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source";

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
    assert_eq!(paths, [ITS_PATH]);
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
