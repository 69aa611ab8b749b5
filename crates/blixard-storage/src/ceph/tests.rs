//! The order of an attachment's steps, with scripts in place of Ceph's programs. `rbd_failover` runs the real ones.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixListener;

use async_trait::async_trait;
use blixard_core::model::Creation;
use blixard_core::ports::sandbox::{SandboxError, Service};
use blixard_fakes::sandbox::ChildProcesses;
use blixard_fakes::volumes::contract;
use blixard_launcher::Launcher;
use blixard_model::Epoch;

use super::*;

/// The file `keys` is the list of clients, and `calls` has the blocklist and the starts of the storage daemon.
/// Nix's sandbox has neither `/usr/bin` nor `flock`.
const PROGRAM: &str = r#"#!/bin/sh
PATH='@path@'; cd "$(dirname "$0")"
until mkdir lock 2>/dev/null; do [ -e keys ] || exit 1; sleep 0.01; done; trap 'rmdir lock' EXIT
case "$(basename "$0") $2" in
  'rados setomapval') echo "$4" >> keys ;;
  'rados listomapkeys') sort -u keys ;;
  'rados rmomapkey') sed -i "\\,^$4\$,d" keys ;;
  'ceph blocklist') if [ -e denied ]; then echo 'access denied' >&2; exit 13; fi; echo "blocklist $4" >> calls ;;
  'rbd info') [ -e missing ] && exit 2; echo '{"size":1048576}' ;;
  'rbd status') [ -e overtaken ] && echo 9 >> keys; echo '{"watchers":[{"address":"old:0/1"},{"address":"new:0/2"}]}' ;;
esac"#;

#[derive(Debug)]
struct Daemons(PathBuf);

#[async_trait]
impl Services for Daemons {
    async fn replace(&self, service: Service) -> Result<(), SandboxError> {
        let listener = UnixListener::from(service.program.access.input.unwrap().0.try_clone().unwrap());
        listener.accept().unwrap().0.write_all(b"NBD").unwrap();
        writeln!(fs::File::options().append(true).open(self.0.join("calls")).unwrap(), "start").unwrap();
        Ok(())
    }
}

/// Attaches an image in epoch 5. Returns the error, the calls, the keys, and whether the socket is published.
async fn attach(keys: &str, fault: &str) -> (String, String, String, bool) {
    let dir = tempfile::tempdir().unwrap();
    let path = |name: &str| dir.path().join(name);
    fs::write(path("program"), PROGRAM.replace("@path@", &std::env::var("PATH").unwrap())).unwrap();
    fs::set_permissions(path("program"), fs::Permissions::from_mode(0o755)).unwrap();
    for name in ["ceph", "rados", "rbd", "qemu-storage-daemon"] {
        std::os::unix::fs::symlink("program", path(name)).unwrap();
    }
    for (name, text) in [("keys", keys), ("calls", ""), (fault, "")] {
        fs::write(path(name), text).unwrap();
    }
    let programs = Programs(Launcher::with_path(Arc::new(ChildProcesses), dir.path().display().to_string()));
    let access = CephAccess { config: path("calls"), keyring: path("calls"), ..CephAccess::default() };
    let ceph = Ceph::new(access, programs, Arc::new(Daemons(dir.path().to_owned())), dir.path());
    let order = RbdOrder {
        vm: "shop/db".parse().unwrap(),
        epoch: Epoch(5),
        is_leased: true,
        directory: path("run/shop/db").display().to_string(),
        volumes: vec![("image".to_owned(), contract::local(1, 1, Creation::Created))],
    };
    let error = ceph.attach(order).await.err().map_or_default(|error| error.to_string());
    let read = |name| fs::read_to_string(path(name)).unwrap();
    (error, read("calls"), read("keys"), path("run/shop/db/nbd.sock").exists())
}

#[tokio::test]
async fn earlier_client_is_blocklisted_before_the_image_is_opened() {
    let (error, calls, keys, is_published) = attach("4\n4 old:0/1\n", "none").await;
    assert_eq!((&*error, &*calls, &*keys), ("", "blocklist old:0/1\nstart\n", "5\n5 new:0/2\n"));
    assert!(is_published);
}

#[tokio::test]
async fn guest_gets_no_socket_unless_the_image_is_fenced() {
    for (keys, fault, words, expected) in [
        ("4 old:0/1\n", "denied", "access denied", ""),
        ("6 old:0/1\n", "none", "later epoch 6", ""),
        ("", "missing", "is missing from the pool", ""),
        ("", "overtaken", "later epoch 9", "start\n"),
    ] {
        let (error, calls, _, is_published) = attach(keys, fault).await;
        assert!(error.contains(words) && !is_published, "{fault}: {error}");
        assert_eq!(calls, expected, "{fault}");
    }
}
