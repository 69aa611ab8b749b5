//! Lets the node use the machine's Nix as the user, and makes the machine's garbage collector see the node's roots.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use tokio::io::BufReader;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use walkdir::WalkDir;

use crate::error::{Error, Result, print_status};
use crate::{home, program};

/// An evaluation sends whole source trees.
const UPLOAD_BUFFER: usize = 256 * 1024;

pub(crate) struct Roots {
    /// The node's `gcroots`, which the machine's Nix does not read.
    pub(crate) inner: PathBuf,
    /// Has a registered link for each path that is kept, under the path's name.
    registered: PathBuf,
    /// The node's own system.
    system: PathBuf,
    one_at_a_time: Mutex<()>,
}

impl Roots {
    pub(crate) fn below(directory: &Path, system: &Path) -> Result<Self> {
        let [inner, registered] = ["roots", "kept"].map(|name| directory.join(name));
        home::create_private(&inner)?;
        home::create_private(&registered)?;
        Ok(Self { inner, registered, system: system.to_owned(), one_at_a_time: Mutex::default() })
    }

    /// The node adds a root before it builds the path, so some targets do not exist yet.
    fn wanted(&self) -> BTreeMap<OsString, PathBuf> {
        let links = WalkDir::new(&self.inner)
            .into_iter()
            .flatten()
            .filter_map(|entry| fs::read_link(entry.path()).ok());
        let is_built =
            |path: &PathBuf| path.parent() == Some(Path::new(blixard_model::STORE_DIR)) && path.exists();
        let paths = links.filter(is_built).chain([self.system.clone()]);
        paths.filter_map(|path| Some((path.file_name()?.to_owned(), path))).collect()
    }

    pub(crate) async fn register(&self) -> Result {
        let _guard = self.one_at_a_time.lock().await;
        let mut wanted = self.wanted();
        for link in fs::read_dir(&self.registered).map_err(Error::file("read", &self.registered))?.flatten() {
            if wanted.remove(&link.file_name()).is_none() {
                fs::remove_file(link.path()).map_err(Error::file("remove", &link.path()))?;
            }
        }
        for (name, path) in wanted {
            let mut add = program::command("nix-store");
            add.args(["--option", "substitute", "false", "--add-root"]).arg(self.registered.join(name));
            // A path that is still being built fails here, and is registered when its build's connection ends.
            let _ = program::output(add.arg("--realise").arg(path).process_group(0)).await;
        }
        Ok(())
    }
}

/// Serves the node's Nix socket. The node's users lack the user's groups, so they could not open the machine's.
pub(crate) fn relay(socket: &Path, roots: Arc<Roots>) -> Result<impl Future<Output = ()> + use<>> {
    let _ = fs::remove_file(socket);
    let listener = UnixListener::bind(socket).map_err(Error::file("listen on", socket))?;
    fs::set_permissions(socket, Permissions::from_mode(0o666)).map_err(Error::file("change", socket))?;
    Ok(async move {
        let mut connections = JoinSet::new();
        while let Ok((client, _)) = listener.accept().await {
            while connections.try_join_next().is_some() {}
            let roots = Arc::clone(&roots);
            connections.spawn(async move {
                if let Err(error) = serve(client, &roots).await {
                    print_status(&error.report());
                }
            });
        }
    })
}

/// `nix-daemon --stdio` works with and without a daemon on the machine.
async fn serve(mut client: UnixStream, roots: &Roots) -> Result {
    let mut command = program::command("nix-daemon");
    command
        .arg("--stdio")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .process_group(0);
    let mut nix = command.spawn().map_err(program::failed("nix-daemon"))?;
    if let Some((requests, replies)) = nix.stdin.as_mut().zip(nix.stdout.as_mut()) {
        let (from_client, mut to_client) = client.split();
        let mut from_client = BufReader::with_capacity(UPLOAD_BUFFER, from_client);
        tokio::select! {
            _ = tokio::io::copy_buf(&mut from_client, requests) => {}
            _ = tokio::io::copy(replies, &mut to_client) => {}
        }
    }
    drop(client);
    // Until the connection ends, Nix keeps what it has built for it.
    roots.register().await
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;
    use crate::fake::Machine;

    fn roots(machine: &Machine) -> Roots {
        Roots::below(&machine.path("state"), Path::new("/nix/store/a-system")).unwrap()
    }

    #[tokio::test]
    async fn only_built_store_paths_and_the_system_are_registered() {
        let machine = Machine::new();
        let roots = roots(&machine);
        symlink("/nix/store/not-built-yet", roots.inner.join("building")).unwrap();
        symlink(machine.path("flake"), roots.inner.join("outside")).unwrap();
        roots.register().await.unwrap();
        let link = machine.text("state/kept/a-system");
        let expected = format!("--option substitute false --add-root {link} --realise /nix/store/a-system");
        assert_eq!(machine.calls("nix-store"), [expected]);
    }

    #[tokio::test]
    async fn root_that_the_node_has_dropped_is_removed() {
        let machine = Machine::new();
        let roots = roots(&machine);
        for name in ["a-system", "old-guest"] {
            symlink(Path::new("/nix/store").join(name), roots.registered.join(name)).unwrap();
        }
        roots.register().await.unwrap();
        assert!(roots.registered.join("a-system").is_symlink());
        assert!(!roots.registered.join("old-guest").is_symlink());
        assert_eq!(machine.calls("nix-store"), [""; 0]);
    }

    #[tokio::test]
    async fn relay_replaces_a_stale_socket_and_forwards_in_both_directions() {
        let machine = Machine::new();
        machine.program("nix-daemon", r#"read -r request; echo "$1 got $request""#);
        let socket = machine.path("socket");
        fs::write(&socket, "").unwrap();
        let mut tasks = JoinSet::new();
        tasks.spawn(relay(&socket, Arc::new(roots(&machine))).unwrap());
        assert_eq!(socket.metadata().unwrap().permissions().mode() & 0o777, 0o666);

        let mut client = UnixStream::connect(&socket).await.unwrap();
        client.write_all(b"hello\n").await.unwrap();
        let mut reply = String::new();
        client.read_to_string(&mut reply).await.unwrap();
        assert_eq!(reply, "--stdio got hello\n");
    }

    #[tokio::test]
    async fn roots_are_registered_when_a_connection_ends() {
        let machine = Machine::new();
        let closed = UnixStream::pair().unwrap().0;
        serve(closed, &roots(&machine)).await.unwrap();
        assert_eq!(machine.calls("nix-store").len(), 1);
    }
}
