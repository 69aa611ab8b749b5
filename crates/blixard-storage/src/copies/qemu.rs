//! Runs `qemu-nbd` and `qemu-img`. Each command names every format, because a guest can make its raw disk look like any
//! other. The daemon creates the files that they write, so they cannot add or replace one.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use blixard_core::ports::copies::CopyError;
use blixard_core::ports::sandbox::{Access, Input, Mount, MountMode, SandboxedProgram};

use super::file::cache_mode;
use crate::disk::failed;
use crate::program::{Program, Programs};

const NBD: Program = Program { name: "qemu-nbd", package: "qemu-utils" };
pub(crate) const IMG: Program = Program { name: "qemu-img", package: "qemu-utils" };

/// Where a program sees the directory of the file that it writes. This is also its working directory.
const OUTPUT: &str = "/run/blixard-data/output";

const SOCKET: &str = "nbd.sock";
const DISCARD: &str = "--discard=unmap";
const DETECT_ZEROES: &str = "--detect-zeroes=unmap";
const CONNECT_INTERVAL: Duration = Duration::from_millis(5);

/// From version 10, `qemu-nbd` drops a client that has not finished its handshake after 10 s. QEMU begins it only when
/// all servers have started.
const AWAIT_CLIENT: &str =
    r#"case $("$1" --help) in *--handshake-limit*) set -- "$@" --handshake-limit=0 ;; esac"#;

/// Passes standard input as the listening socket, in the form of systemd's socket activation.
const ACTIVATE: &str = r#"exec 3<&0 </dev/null; LISTEN_FDS=1 LISTEN_PID=$$ exec "$@""#;

type Pending<'a, T> = blixard_core::ports::BoxFuture<'a, Result<T, CopyError>>;

pub(crate) async fn run(
    programs: &Programs,
    program: Program,
    command: SandboxedProgram,
    progress: impl Fn(u64) + Send,
) -> Result<(), CopyError> {
    let mut reason = String::new();
    let last = &mut reason;
    let read = move |line: &str| match line.strip_circumfix('(', "/100%)") {
        Some(percent) => progress(percent.replace('.', "").parse().unwrap_or_default()),
        None if line.is_empty() => {}
        None => line.trim_start_matches(program.name).trim_start_matches(": ").clone_into(last),
    };
    match programs.run(program, command, &[], read).await? {
        (0, _) => Ok(()),
        _ => Err(program.failed(reason)),
    }
}

pub(crate) fn access(output: &Path) -> Access {
    let mounts = vec![Mount { from: output.to_owned(), to: OUTPUT.into(), mode: MountMode::Write }];
    Access { mounts, directory: Some(OUTPUT), merges_output: true, ..Access::default() }
}

/// `start` is the shell command that executes `qemu-nbd`.
fn nbd_command(
    programs: &Programs,
    start: &str,
    arguments: &[&str],
    access: Access,
) -> Result<SandboxedProgram, CopyError> {
    let shell = ["/bin/sh", "-c", &format!("{AWAIT_CLIENT}; {start}"), "sh", &programs.find(NBD)?];
    let argv = shell.iter().chain(arguments).map(|&argument| argument.to_owned()).collect();
    Ok(programs.command("mirror", argv, access))
}

/// The directory of a file, and its name.
pub(crate) fn split(path: &Path) -> (&Path, String) {
    (path.parent().unwrap_or(path), path.file_name().unwrap_or_default().display().to_string())
}

/// An image in a VM's directory, which an NBD server gets as an open file, because a runner can replace any path there.
pub(super) struct Served {
    image: Arc<OwnedFd>,
    is_direct: bool,
    /// An empty directory for the server's socket.
    dir: PathBuf,
}

impl Served {
    /// The server opens its file again, as another user. So anyone who can reach the image may write to it, until this
    /// value is dropped.
    pub(super) fn new(image: &File, path: &Path, dir: PathBuf) -> Result<Self, CopyError> {
        image.set_permissions(Permissions::from_mode(0o666)).map_err(failed("change the mode of", path))?;
        let is_direct = super::file::reopen_direct(image).is_some() && super::file::has_whole_blocks(image);
        Ok(Self { image: Arc::new(image.try_clone().map_err(failed("open", path))?.into()), is_direct, dir })
    }

    /// Runs until its only client has disconnected. It takes no lock, so the guest need not wait for its exit.
    pub(super) fn server(&self, programs: Programs) -> Result<Pending<'static, ()>, CopyError> {
        let cache = if self.is_direct { "--cache=none" } else { "--cache=writeback" };
        let file = "driver=raw,file.driver=file,file.filename=/proc/self/fd/0,file.locking=off";
        let arguments =
            [cache, DISCARD, DETECT_ZEROES, &format!("--socket={OUTPUT}/{SOCKET}"), "--image-opts", file];
        let access = Access { input: Some(Input(Arc::clone(&self.image))), ..access(&self.dir) };
        let command = nbd_command(&programs, r#"exec "$@""#, &arguments, access)?;
        Ok(Box::pin(async move { run(&programs, NBD, command, |_| ()).await }))
    }

    /// Returns a connection once the server has opened the image. It has read no tenant's data until then.
    pub(super) async fn connect(&self) -> Result<OwnedFd, CopyError> {
        let unusable = failed("connect to a socket in", &self.dir);
        // A socket's path may have only 107 bytes.
        let dir = File::open(&self.dir).map_err(&unusable)?;
        let path = format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd());
        loop {
            if let Ok(stream) = tokio::net::UnixStream::connect(&path).await {
                return await_greeting(stream).await.map_err(unusable);
            }
            tokio::time::sleep(CONNECT_INTERVAL).await;
        }
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        let _ = rustix::fs::fchmod(&*self.image, rustix::fs::Mode::RUSR | rustix::fs::Mode::WUSR);
    }
}

async fn await_greeting(connection: tokio::net::UnixStream) -> io::Result<OwnedFd> {
    connection.readable().await?;
    connection.into_std().map(OwnedFd::from)
}

/// A listening socket without a name, and a connection to it.
fn connected_listener(dir: &Path) -> io::Result<(UnixListener, UnixStream)> {
    // A socket's path may have only 107 bytes.
    let dir = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/{SOCKET}", dir.as_raw_fd());
    let (listener, connection) = (UnixListener::bind(&path)?, UnixStream::connect(&path)?);
    std::fs::remove_file(path)?;
    connection.set_nonblocking(true).map(|()| (listener, connection))
}

/// An NBD server for a raw image in `dir`, and the only connection to it. The connection is returned once the server has
/// started, because a hypervisor would stall its guest while it waits for that.
pub(super) fn serve<'a>(
    programs: &'a Programs,
    dir: &Path,
    image: &Path,
) -> Result<(Pending<'a, ()>, Pending<'a, OwnedFd>), CopyError> {
    let unusable = failed("create a socket in", dir);
    let (listener, connection) = connected_listener(dir).map_err(&unusable)?;
    let cache = &format!("--cache={}", cache_mode(image));
    let arguments = ["--format=raw", cache, DISCARD, DETECT_ZEROES, &split(image).1];
    let access = Access { input: Some(Input(Arc::new(listener.into()))), ..access(dir) };
    let server = run(programs, NBD, nbd_command(programs, ACTIVATE, &arguments, access)?, |_| ());
    let greeted = async move {
        let connection = tokio::net::UnixStream::from_std(connection).map_err(&unusable)?;
        await_greeting(connection).await.map_err(unusable)
    };
    Ok((Box::pin(server), Box::pin(greeted)))
}
