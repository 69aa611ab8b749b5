//! Interaction of GC roots with the garbage collector.

use blixard_core::ports::nix::NixStore as _;
use blixard_core::store::gc_roots::RootName;
use blixard_model::StorePath;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::mpsc::UnboundedSender;

use super::fixture::{NixFixture, command, silent};

/// A fixture whose roots the collector sees.
fn collected() -> NixFixture {
    NixFixture::in_dir(tempfile::tempdir_in("/nix/var/nix/gcroots").unwrap(), |_| ())
}

fn can_delete(path: &StorePath) -> bool {
    command("nix-store").args(["--delete", path.as_str()]).output().unwrap().status.success()
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn root_protects_path_until_removed() {
    let fixture = collected();
    let vm = fixture.single_vm(r#"runner "web""#).await;
    fixture.nix.build(vec![vm.drv], silent()).await.unwrap();
    let root = RootName("acme/web/1".to_owned());
    fixture.nix.add_root(root.clone(), vm.out.clone()).await.unwrap();
    assert!(!can_delete(&vm.out));
    fixture.nix.remove_root(root.clone()).await.unwrap();
    assert!(can_delete(&vm.out));
    let error = fixture.nix.add_root(root, vm.out.clone()).await.unwrap_err();
    assert_eq!(error.cause.kind(), std::io::ErrorKind::NotFound);
    assert_eq!(fixture.nix.roots().await.unwrap(), []);
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn rooting_derivation_does_not_build_it() {
    let fixture = collected();
    let vm = fixture.single_vm(r#"runner "web""#).await;
    let root = RootName("drv".to_owned());
    fixture.nix.add_root(root.clone(), vm.drv.clone()).await.unwrap();
    assert!(!can_delete(&vm.drv));
    assert_eq!(fixture.nix.missing(vec![vm.out.clone()]).await.unwrap(), [vm.out]);
    fixture.nix.remove_root(root).await.unwrap();
}

#[tokio::test]
#[ignore = "needs a test host"]
async fn running_collector_is_notified_of_new_root() {
    let fixture = collected();
    let vm = fixture.single_vm(r#"runner "web""#).await;
    fixture.nix.build(vec![vm.drv], silent()).await.unwrap();
    let mut collector = RunningCollector::start();
    let root = RootName("web/1".to_owned());
    let added = fixture.nix.add_root(root.clone(), vm.out.clone());
    let () = tokio::select! {
        added = added => added.unwrap(),
        () = collector.listen() => (),
    };
    assert!(collector.kept.contains(&vm.out.to_string()), "{:?}", collector.kept);
    fixture.nix.remove_root(root).await.unwrap();
}

/// Imitates a running collector: holds the GC lock and acknowledges temporary roots.
struct RunningCollector {
    _lock: std::fs::File,
    socket: UnixListener,
    kept: Vec<String>,
}

const GC_LOCK: &str = "/nix/var/nix/gc.lock";
const GC_SOCKET: &str = "/nix/var/nix/gc-socket/socket";

impl RunningCollector {
    fn start() -> Self {
        let lock = std::fs::File::options().create(true).truncate(false).write(true).open(GC_LOCK).unwrap();
        lock.lock().unwrap();
        let _ = std::fs::remove_file(GC_SOCKET);
        std::fs::create_dir_all("/nix/var/nix/gc-socket").unwrap();
        let socket = UnixListener::bind(GC_SOCKET).unwrap();
        Self { _lock: lock, socket, kept: Vec::new() }
    }

    /// Never returns. Clients send one path per line, and each is acknowledged with `1`.
    async fn listen(&mut self) {
        let (paths, mut requested) = tokio::sync::mpsc::unbounded_channel();
        let mut clients = tokio::task::JoinSet::new();
        loop {
            tokio::select! {
                Some(path) = requested.recv() => self.kept.push(path),
                Ok((client, _)) = self.socket.accept() => {
                    clients.spawn(answer(client, paths.clone()));
                }
            }
        }
    }
}

async fn answer(client: UnixStream, paths: UnboundedSender<String>) {
    let mut client = BufStream::new(client);
    let mut line = String::new();
    while client.read_line(&mut line).await.is_ok_and(|count| count > 0) {
        paths.send(line.trim().to_owned()).unwrap();
        client.write_all(b"1").await.unwrap();
        client.flush().await.unwrap();
        line.clear();
    }
}

impl Drop for RunningCollector {
    fn drop(&mut self) {
        let _ = std::fs::remove_file(GC_SOCKET);
    }
}
