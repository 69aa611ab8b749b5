//! Directories of the host, served to one hypervisor by virtiofs: a virtiofsd for each, and its socket.
//!
//! The sockets are made here and handed over, so that a hypervisor can connect as soon as this is said to be ready, and as often
//! as it is started again: a virtiofsd serves one connection and ends with it, and the next one takes the same socket. One that
//! ends in any other way ends this program, and with it the unit: the guest has lost a file system and is to start anew.
//!
//! A socket is in the vm's own directory, which only the vm's account may enter; whoever gets that far may connect.

use std::convert::Infallible;
use std::fs;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;

use crate::notify;
#[cfg(target_arch = "x86_64")]
use crate::setgid::run as run_sandboxed;

/// Why nothing is served, or nothing any more.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ServeError {
    /// Not what the daemon says.
    #[error("expected `read` or `write`, a socket and a directory, for each that is shared")]
    Words,
    /// The socket cannot be made.
    #[error("cannot make the socket {socket}: {cause}")]
    Socket {
        /// Its name.
        socket: String,
        /// Why.
        cause: io::Error,
    },
    /// There is no such directory.
    #[error("cannot share {directory}: {cause}")]
    Directory {
        /// The directory.
        directory: String,
        /// Why.
        cause: io::Error,
    },
    /// There is no virtiofsd.
    #[error("cannot execute {program}: {cause}")]
    Execute {
        /// The program.
        program: String,
        /// Why.
        cause: io::Error,
    },
    /// Its virtiofsd has not ended with its hypervisor.
    #[error("what served {directory} has failed: {status}")]
    Failed {
        /// The directory.
        directory: String,
        /// How.
        status: ExitStatus,
    },
}

/// A directory that is served.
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

// On other architectures the unit always has `RestrictSUIDSGID=`.
#[cfg(not(target_arch = "x86_64"))]
use run_directly as run_sandboxed;

/// Serves until something goes wrong.
pub(crate) fn serve(program: &str, words: &[&str]) -> Result<Infallible, ServeError> {
    let (shares, []) = words.as_chunks() else { return Err(ServeError::Words) };
    let served = shares.iter().map(open).collect::<Result<Vec<_>, _>>()?;
    notify::say_and_wait("READY=1");
    // A unit with a writable share has no `RestrictSUIDSGID=` (blixard-systemd/src/files.rs).
    let run: Run = if served.iter().any(|one| one.writable) { run_sandboxed } else { run_directly };
    let (failed, failure) = mpsc::channel();
    for one in served {
        let (failed, program) = (failed.clone(), program.to_owned());
        std::thread::spawn(move || {
            let Err(error) = serve_one(&program, &one, run);
            // Who listens is gone only when this process is.
            let _ = failed.send(error);
        });
    }
    drop(failed);
    Err(failure.recv().unwrap_or(ServeError::Words))
}

fn open(share: &[&str; 3]) -> Result<Served, ServeError> {
    let [access, socket, directory] = *share;
    let writable = match access {
        "read" => false,
        "write" => true,
        _ => return Err(ServeError::Words),
    };
    fs::read_dir(directory)
        .map_err(|cause| ServeError::Directory { directory: directory.to_owned(), cause })?;
    let failed = |cause| ServeError::Socket { socket: socket.to_owned(), cause };
    let listener = listen(Path::new(socket)).map_err(failed)?;
    Ok(Served { directory: directory.to_owned(), writable, listener })
}

/// A socket that an earlier run has left is made anew; no other file is touched.
fn listen(socket: &Path) -> io::Result<UnixListener> {
    if fs::symlink_metadata(socket).is_ok_and(|found| found.file_type().is_socket()) {
        fs::remove_file(socket)?;
    }
    UnixListener::bind(socket)
}

/// One hypervisor after another.
fn serve_one(program: &str, served: &Served, run: Run) -> Result<Infallible, ServeError> {
    let failed = |cause| ServeError::Execute { program: program.to_owned(), cause };
    loop {
        let socket: OwnedFd = served.listener.try_clone().map_err(failed)?.into();
        let status = run(&mut command(program, served), socket).map_err(failed)?;
        if !status.success() {
            return Err(ServeError::Failed { directory: served.directory.clone(), status });
        }
    }
}

/// It gets its socket as standard input. It changes its root to the directory before it listens to anybody.
fn command(program: &str, served: &Served) -> Command {
    #[expect(clippy::disallowed_methods, reason = "this is the program that starts virtiofsd")]
    let mut command = Command::new(program);
    command.args(["--fd=0", "--sandbox=namespace", "--log-level=error", "--shared-dir", &served.directory]);
    if !served.writable {
        command.arg("--readonly");
    } else if has_acls(&served.directory) {
        command.arg("--posix-acl");
    }
    // A guest makes no device nodes, and no programs with capabilities, that others of the host could come upon.
    command.arg("--modcaps=-mknod:-setfcap");
    // virtiofsd 1.14 prefers file handles, and ends without `CAP_DAC_READ_SEARCH`, by which it could open any file of the host.
    command.arg("--inode-file-handles=never");
    command
}

/// Where a file system has no access control lists, as ZFS by default, a guest that was promised them is refused all
/// files but its own.
fn has_acls(directory: &str) -> bool {
    rustix::fs::getxattr_query(directory, "system.posix_acl_access") != Err(rustix::io::Errno::OPNOTSUPP)
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use super::*;

    #[test]
    fn a_socket_of_an_earlier_run_is_made_anew_and_no_other_file_is_touched() {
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
    fn what_serves_is_begun_anew_when_it_ends_well_and_ends_all_when_it_does_not() {
        let dir = tempfile::tempdir().unwrap();
        let (program, socket) = (dir.path().join("virtiofsd"), dir.path().join("a.sock"));
        // Ends well, as with its hypervisor, until the third time.
        let script = "#!/bin/sh\necho \"$*\" >> \"$5/calls\"; test $(wc -l < \"$5/calls\") -lt 3\n";
        fs::write(&program, script).unwrap();
        fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
        let (program, socket) = (program.to_str().unwrap(), socket.to_str().unwrap());
        let directory = dir.path().to_str().unwrap();
        let failed = serve(program, &["read", socket, directory]).unwrap_err();
        assert!(matches!(failed, ServeError::Failed { .. }), "{failed}");
        let calls = fs::read_to_string(dir.path().join("calls")).unwrap();
        assert_eq!(calls.lines().count(), 3, "{calls}");
        assert!(calls.lines().all(|call| call.contains("--readonly")), "{calls}");
        let nowhere = serve(program, &["read", socket, "/nowhere"]).unwrap_err();
        assert_eq!(nowhere.to_string(), "cannot share /nowhere: No such file or directory (os error 2)");
        assert!(matches!(serve(program, &["read", socket]), Err(ServeError::Words)));
    }
}
