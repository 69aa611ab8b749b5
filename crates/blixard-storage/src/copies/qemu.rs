//! Runs `qemu-nbd` and `qemu-img`. Each command names every format, because a guest can make its raw disk look like any
//! other. The daemon creates the files that they write, so they cannot add or replace one.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::Arc;

use blixard_core::ports::copies::CopyError;
use blixard_core::ports::sandbox::{Access, Input, Mount, MountMode, SandboxedProgram};
use rustix::fs::OFlags;

use crate::disk::failed;
use crate::program::{Program, Programs};

const NBD: Program = Program { name: "qemu-nbd", package: "qemu-utils" };
const IMG: Program = Program { name: "qemu-img", package: "qemu-utils" };

/// Where a program sees the directory that it only reads.
pub(super) const INPUT: &str = "/run/blixard-data/input";
/// Where a program sees the directory of the file that it writes. This is also its working directory.
const OUTPUT: &str = "/run/blixard-data/output";

/// Passes standard input as the listening socket, in the form of systemd's socket activation.
const ACTIVATE: &str = r#"exec 3<&0 </dev/null; LISTEN_FDS=1 LISTEN_PID=$$ exec "$@""#;

type Pending<'a, T> = blixard_core::ports::BoxFuture<'a, Result<T, CopyError>>;

async fn run(
    programs: &Programs,
    program: Program,
    command: SandboxedProgram,
    progress: impl Fn(u64) + Send,
) -> Result<(), CopyError> {
    let mut reason = String::new();
    let last = &mut reason;
    let read = move |line: &str| match line.strip_prefix('(').and_then(|rest| rest.strip_suffix("/100%)")) {
        Some(percent) => progress(percent.replace('.', "").parse().unwrap_or_default()),
        None if line.is_empty() => {}
        None => line.trim_start_matches(program.name).trim_start_matches(": ").clone_into(last),
    };
    match programs.run(program, command, read).await? {
        (0, _) => Ok(()),
        _ => Err(program.failed(reason)),
    }
}

fn access(output: &Path) -> Access {
    let mounts = vec![Mount { from: output.to_owned(), to: OUTPUT, mode: MountMode::Write }];
    Access { mounts, directory: Some(OUTPUT), input: None, merges_output: true }
}

/// Runs `qemu-img`. `progress` gets hundredths of a percent.
pub(super) async fn img(
    programs: &Programs,
    input: &Path,
    output: &Path,
    arguments: &[&str],
    progress: impl Fn(u64) + Send,
) -> Result<(), CopyError> {
    let argv = [programs.find(IMG)?]
        .into_iter()
        .chain(arguments.iter().map(|&argument| argument.to_owned()))
        .collect();
    let mut access = access(output);
    access.mounts.push(Mount { from: input.to_owned(), to: INPUT, mode: MountMode::Read });
    run(programs, IMG, programs.command("image", argv, access), progress).await
}

/// A listening socket without a name, and a connection to it.
fn connected_listener(dir: &Path) -> io::Result<(UnixListener, UnixStream)> {
    // A socket's path may have only 107 bytes.
    let dir = File::open(dir)?;
    let path = format!("/proc/self/fd/{}/nbd.sock", dir.as_raw_fd());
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
    // A copy through the page cache would delay the guest's synced writes.
    let is_direct =
        OpenOptions::new().read(true).custom_flags(OFlags::DIRECT.bits().cast_signed()).open(image).is_ok();
    let cache = if is_direct { "--cache=none" } else { "--cache=writeback" };
    let (program, file) =
        (programs.find(NBD)?, format!("./{}", image.file_name().unwrap_or_default().display()));
    let argv = [
        "/bin/sh",
        "-c",
        ACTIVATE,
        "sh",
        &program,
        "--format=raw",
        cache,
        "--discard=unmap",
        "--detect-zeroes=unmap",
        &file,
    ];
    let access = Access { input: Some(Input(Arc::new(listener.into()))), ..access(dir) };
    let server =
        run(programs, NBD, programs.command("mirror", argv.map(str::to_owned).into(), access), |_| ());
    let greeted = async move {
        let connection = tokio::net::UnixStream::from_std(connection).map_err(&unusable)?;
        connection.readable().await.and_then(|()| connection.into_std()).map(OwnedFd::from).map_err(unusable)
    };
    Ok((Box::pin(server), Box::pin(greeted)))
}
