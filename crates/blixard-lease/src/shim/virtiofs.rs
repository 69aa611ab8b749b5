//! Serves host directories to one hypervisor over virtiofs, with one virtiofsd and one socket per directory.
//!
//! This process creates the sockets and relays them to virtiofsd, so the hypervisor can connect as soon as the unit is
//! ready, and again after each restart. A virtiofsd serves one connection and exits, and the next one reuses the
//! socket. If a virtiofsd fails, this process exits and the unit fails, because the guest has lost a file system and
//! must restart.
//!
//! The sockets have no access control of their own. They are in the VM's directory, which only the VM's account can
//! enter.

mod relay;

use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::{fs, io};

#[cfg(target_arch = "x86_64")]
use super::setgid::run as run_sandboxed;

/// Why sharing directories over virtiofs failed to start or stopped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// The command-line arguments that describe the shares are malformed.
    #[error("expected `read` or `write`, a socket and a directory for each share")]
    Usage,
    #[error("cannot create the socket {socket}: {cause}")]
    Socket { socket: String, cause: io::Error },
    #[error("cannot share {directory}: {cause}")]
    Directory { directory: String, cause: io::Error },
    #[error("cannot execute {program}: {cause}")]
    Execute { program: String, cause: io::Error },
    /// A virtiofsd exited unsuccessfully.
    #[error("virtiofsd for {directory} failed: {status}")]
    Failed { directory: String, status: ExitStatus },
}

/// A shared directory and its socket.
#[derive(Debug)]
struct Served {
    directory: String,
    writable: bool,
    listener: UnixListener,
}

/// Runs a command to its end, with a socket as its standard input.
type Run = fn(&mut Command, OwnedFd) -> io::Result<ExitStatus>;

fn run_directly(command: &mut Command, socket: OwnedFd) -> io::Result<ExitStatus> {
    command.stdin(Stdio::from(socket)).status()
}

// On architectures other than x86-64, the virtiofs unit always has `RestrictSUIDSGID=`.
#[cfg(not(target_arch = "x86_64"))]
use run_directly as run_sandboxed;

/// Shares the directories with the guest over virtiofs, until an error occurs. Calls `on_ready` once all sockets exist.
pub(crate) fn serve(program: &str, words: &[&str], on_ready: impl FnOnce()) -> Result<!, ServeError> {
    let (shares, []) = words.as_chunks() else { return Err(ServeError::Usage) };
    let served = shares.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    on_ready();
    // The systemd unit of a writable share has no `RestrictSUIDSGID=` (blixard-linux/src/systemd/virtiofs_unit.rs),
    // so virtiofsd needs this program's own seccomp filters.
    let run: Run = if served.iter().any(|share| share.writable) { run_sandboxed } else { run_directly };
    let (failed, failure) = mpsc::channel();
    for share in served {
        let failed = failed.clone();
        let program = program.to_owned();
        std::thread::spawn(move || {
            let Err(error) = serve_share(&program, &share, run);
            // Ignore a failed send: the channel's receiver is dropped only when this process exits.
            let _ = failed.send(error);
        });
    }
    drop(failed);
    Err(failure.recv().unwrap_or(ServeError::Usage))
}

fn open(share: &[&str; 3]) -> Result<Served, ServeError> {
    let [access, socket, directory] = *share;
    let writable = match access {
        "read" => false,
        "write" => true,
        _ => return Err(ServeError::Usage),
    };
    fs::read_dir(directory)
        .map_err(|cause| ServeError::Directory { directory: directory.to_owned(), cause })?;
    let failed = |cause| ServeError::Socket { socket: socket.to_owned(), cause };
    let listener = listen(Path::new(socket)).map_err(failed)?;
    Ok(Served { directory: directory.to_owned(), writable, listener })
}

/// Binds the socket. Replaces a stale socket, but no other kind of file.
fn listen(socket: &Path) -> io::Result<UnixListener> {
    if fs::symlink_metadata(socket).is_ok_and(|found| found.file_type().is_socket()) {
        fs::remove_file(socket)?;
    }
    UnixListener::bind(socket)
}

/// Runs one virtiofsd per hypervisor connection.
fn serve_share(program: &str, served: &Served, run: Run) -> Result<!, ServeError> {
    let failed = |cause| ServeError::Execute { program: program.to_owned(), cause };
    loop {
        let listener = served.listener.try_clone().map_err(failed)?;
        let (socket, virtiofsd) = relay::connect().map_err(failed)?;
        std::thread::spawn(move || match listener.accept() {
            Ok((hypervisor, _)) => relay::run(&hypervisor, &virtiofsd),
            Err(error) => super::log(&format_args!("cannot accept the hypervisor's connection: {error}")),
        });
        let status = run(&mut command(program, served), socket).map_err(failed)?;
        if !status.success() {
            return Err(ServeError::Failed { directory: served.directory.clone(), status });
        }
    }
}

/// The virtiofsd command. It gets its socket as standard input, and changes its root to the directory before serving.
fn command(program: &str, served: &Served) -> Command {
    #[expect(clippy::disallowed_methods, reason = "this is the program that starts virtiofsd")]
    let mut command = Command::new(program);
    command.args(["--fd=0", "--sandbox=namespace", "--log-level=error", "--shared-dir", &served.directory]);
    if !served.writable {
        command.arg("--readonly");
    } else if has_acls(&served.directory) {
        command.arg("--posix-acl");
    }
    // Without a pool, one slow `fsync` blocks every other request to the share.
    command.arg("--thread-pool-size=8");
    // A guest must not create device nodes or file capabilities that users of the host could exploit.
    command.arg("--modcaps=-mknod:-setfcap");
    // virtiofsd 1.14 prefers file handles and exits without `CAP_DAC_READ_SEARCH`, which would let it open any file of
    // the host.
    command.arg("--inode-file-handles=never");
    command
}

/// Whether the file system supports POSIX ACLs. If it does not, as ZFS by default, `--posix-acl` denies the guest
/// access to all files but its own.
fn has_acls(directory: &str) -> bool {
    rustix::fs::getxattr_query(directory, "system.posix_acl_access") != Err(rustix::io::Errno::OPNOTSUPP)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn listen_replaces_only_stale_sockets() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("store.sock");
        drop(listen(&socket).unwrap());
        assert!(UnixStream::connect(&socket).is_err());
        let listening = listen(&socket).unwrap();
        assert!(UnixStream::connect(&socket).is_ok());
        drop(listening);
        let image = dir.path().join("data.img");
        fs::write(&image, "precious").unwrap();
        listen(&image).unwrap_err();
        assert_eq!(fs::read_to_string(&image).unwrap(), "precious");
    }

    #[test]
    fn virtiofsd_is_restarted_until_it_fails() {
        let dir = tempfile::tempdir().unwrap();
        let (program, socket) = (dir.path().join("virtiofsd"), dir.path().join("a.sock"));
        // Exits successfully twice, and fails the third time.
        let script = "#!/bin/sh\necho \"$*\" >> \"$5/calls\"; test $(wc -l < \"$5/calls\") -lt 3\n";
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let (program, socket) = (program.to_str().unwrap(), socket.to_str().unwrap());
        let directory = dir.path().to_str().unwrap();
        let failed = serve(program, &["read", socket, directory], || ()).unwrap_err();
        assert_matches!(failed, ServeError::Failed { .. }, "{failed}");
        let calls = fs::read_to_string(dir.path().join("calls")).unwrap();
        assert_eq!(calls.lines().count(), 3, "{calls}");
        assert!(calls.lines().all(|call| call.contains("--readonly")), "{calls}");
        assert!(calls.lines().all(|call| call.contains("--thread-pool-size=")), "{calls}");
        let nowhere = serve(program, &["read", socket, "/nowhere"], || ()).unwrap_err();
        assert_eq!(nowhere.to_string(), "cannot share /nowhere: No such file or directory (os error 2)");
        assert_matches!(serve(program, &["read", socket], || ()), Err(ServeError::Usage));
    }
}
