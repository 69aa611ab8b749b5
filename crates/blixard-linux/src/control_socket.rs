//! Finds the control socket of a VM on its hypervisor's command line, so that plain microvm.nix guests need no declaration.
//!
//! The runner chooses that path, and the daemon is root. So the socket must belong to the process's user before it is
//! connected, and the same process must listen on it before anything is sent.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use blixard_core::ports::hypervisor::RunningGuest;
use blixard_model::unit::RunUnitName;
use rustix::fs::{FileType, Mode, OFlags};
use tokio::net::UnixStream;

/// How many processes of a unit are examined. The hypervisor is among the first, because the relay and the runner start it.
const PROCESSES_MAX: usize = 32;
/// The most that is read from one file in `/proc` or `/sys`.
const READ_MAX: u64 = 256 * 1024;

/// Returns the protocol and the path of the socket that a process with these arguments listens on.
type Finder<Protocol> = fn(&[&[u8]]) -> Option<(Protocol, Vec<u8>)>;

/// Returns `None` if no process of the VM has such a socket.
pub(crate) async fn connect<Protocol: Send + 'static>(
    root: PathBuf,
    guest: RunningGuest,
    find: Finder<Protocol>,
) -> io::Result<Option<(Protocol, UnixStream)>> {
    let Some((protocol, pid, socket)) =
        tokio::task::spawn_blocking(move || open(&root, &guest, find)).await??
    else {
        return Ok(None);
    };
    let stream = UnixStream::connect(format!("/proc/self/fd/{}", socket.as_raw_fd())).await?;
    if stream.peer_cred()?.pid() != Some(pid) {
        return Err(io::Error::other("another process listens on it"));
    }
    Ok(Some((protocol, stream)))
}

fn open<Protocol>(
    root: &Path,
    guest: &RunningGuest,
    find: Finder<Protocol>,
) -> io::Result<Option<(Protocol, i32, OwnedFd)>> {
    let groups = RunUnitName::of(&guest.vm).control_groups();
    let lists =
        groups.iter().filter_map(|group| read(&root.join(format!("sys/fs/cgroup{group}/cgroup.procs"))));
    let list = String::from_utf8_lossy_owned(lists.flatten().collect());
    // A wrapper such as `timeout` has the hypervisor's arguments too, and precedes it.
    let pids = list.lines().take(PROCESSES_MAX).filter_map(|pid| pid.parse::<i32>().ok());
    let found = |pid| {
        let process = root.join(format!("proc/{pid}"));
        let command_line = read(&process.join("cmdline"))?;
        let (protocol, path) = find(&command_line.split(|byte| *byte == 0).collect::<Vec<_>>())?;
        Some((protocol, pid, path, user_of(&process)?))
    };
    let Some((protocol, pid, path, user)) = pids.filter_map(found).last() else { return Ok(None) };
    let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let socket =
        rustix::fs::open(Path::new(&guest.directory).join(OsStr::from_bytes(&path)), flags, Mode::empty())?;
    let status = rustix::fs::fstat(&socket)?;
    if FileType::from_raw_mode(status.st_mode) != FileType::Socket || status.st_uid != user {
        return Err(io::Error::other("it is not a socket of the VM's user"));
    }
    Ok(Some((protocol, pid, socket)))
}

fn user_of(process: &Path) -> Option<u32> {
    let status = read(&process.join("status"))?;
    let status = String::from_utf8_lossy(&status);
    status.lines().find_map(|line| line.strip_prefix("Uid:"))?.split_whitespace().next()?.parse().ok()
}

fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path).ok()?.take(READ_MAX).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Creates the files below `root` that show a process in the VM's unit. `arguments` are separated by spaces.
#[cfg(test)]
pub(crate) fn fake_process(root: &Path, guest: &RunningGuest, pid: u32, user: u32, arguments: &str) {
    let group = RunUnitName::of(&guest.vm).control_groups().remove(0);
    for (path, text) in [
        (format!("sys/fs/cgroup{group}/cgroup.procs"), format!("{pid}\n")),
        (format!("proc/{pid}/cmdline"), arguments.replace(' ', "\0") + "\0"),
        (format!("proc/{pid}/status"), format!("Name:\tvmm\nUid:\t{user}\t{user}\n")),
    ] {
        let path = root.join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }
}
