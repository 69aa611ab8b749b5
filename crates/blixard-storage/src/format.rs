//! Runs `mkfs`, with a timeout, on a newly created image that no other process has opened.

use std::io::Read as _;
use std::os::fd::AsRawFd as _;
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use blixard_core::ports::backoff::Backoff;
use blixard_core::ports::volumes::{VolumeError, VolumeImage};
use blixard_model::definition::FileSystem;
use rustix::fd::OwnedFd;

/// Timeout for `mkfs`. A sparse image of any size is formatted within a second. This bounds how long a hung disk blocks
/// its VM.
const LIMIT: Duration = Duration::from_mins(1);

/// How long to wait for a killed `mkfs`. If it is stuck in the kernel, it is left behind.
const KILL_LIMIT: Duration = Duration::from_secs(2);

const MIN_RETRY_DELAY: Duration = Duration::from_millis(2);
const MAX_RETRY_DELAY: Duration = Duration::from_millis(50);

/// Creates file systems on new disk images.
#[derive(Debug, Clone)]
pub(crate) struct Formatter {
    /// Directory of the `mkfs` programs. `PATH` is searched if it is empty.
    dir: PathBuf,
    limit: Duration,
}

impl Default for Formatter {
    fn default() -> Self {
        Self { dir: PathBuf::new(), limit: LIMIT }
    }
}

impl Formatter {
    pub(crate) fn new(dir: PathBuf, limit: Duration) -> Self {
        Self { dir, limit }
    }

    /// Creates the requested file system, if any, on a new disk image. `mkfs` gets the open descriptor, because a path
    /// could be replaced.
    #[allow(clippy::disallowed_methods, reason = "this is the adapter's one wrapper around processes")]
    pub(crate) fn format(&self, wanted: &VolumeImage, file: &OwnedFd) -> Result<(), VolumeError> {
        let Some(fs_type) = wanted.fs_type else { return Ok(()) };
        let program = format!("mkfs.{}", fs_type.name());
        let failed = |reason: String| VolumeError::Format { volume: wanted.name.clone(), reason };
        let file = format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd());
        let mut command = Command::new(self.dir.join(&program));
        command.args(arguments(fs_type, wanted.label.as_deref())).arg(file);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::piped());
        let cannot = |what: &str, cause| failed(format!("cannot {what} {program}: {cause}"));
        let mut child = command.spawn().map_err(|cause| cannot("start", cause))?;
        let Some(status) = wait_for(&mut child, self.limit).map_err(|cause| cannot("wait for", cause))?
        else {
            let _ = child.kill();
            let has_exited = wait_for(&mut child, KILL_LIMIT).is_ok_and(|status| status.is_some());
            let left = if has_exited { "" } else { ", and cannot be killed" };
            return Err(failed(format!("{program} timed out after {} ms{left}", self.limit.as_millis())));
        };
        if status.success() {
            return Ok(());
        }
        let mut message = String::new();
        if let Some(mut stderr) = child.stderr.take() {
            let _ = stderr.read_to_string(&mut message);
        }
        let last = message.lines().rfind(|line| !line.trim().is_empty()).unwrap_or_default();
        Err(failed(format!("{program} failed with {status}: {last}")))
    }
}

/// Blocks until the child exits. Returns `None` on timeout.
fn wait_for(child: &mut Child, within: Duration) -> std::io::Result<Option<ExitStatus>> {
    let mut waited = Duration::ZERO;
    let mut backoff = Backoff::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY);
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(Some(status));
        }
        if waited >= within {
            return Ok(None);
        }
        let pause = backoff.next_delay();
        std::thread::sleep(pause);
        waited += pause;
    }
}

/// Returns the `mkfs` arguments: flags for a quiet, non-interactive run, and the label if there is one.
fn arguments(fs_type: FileSystem, label: Option<&str>) -> Vec<String> {
    let (flags, of_label): (&[&str], _) = match fs_type {
        FileSystem::Ext2 | FileSystem::Ext3 | FileSystem::Ext4 => (&["-q", "-F"], "-L"),
        FileSystem::Xfs | FileSystem::Btrfs => (&["-q", "-f"], "-L"),
        FileSystem::Vfat => (&[], "-n"),
    };
    let label = label.into_iter().flat_map(|label| [of_label.to_owned(), label.to_owned()]);
    flags.iter().map(|&flag| flag.to_owned()).chain(label).collect()
}
