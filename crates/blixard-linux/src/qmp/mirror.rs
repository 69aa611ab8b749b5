//! Mirrors a running guest's disks to NBD servers. QEMU gets each connection as a file descriptor, so it needs no access
//! to the copies.

mod changes;
mod disks;

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::mirror::{InPause, MirrorProgress, MirrorScope, MirrorSpeed, MirrorTarget, Mirrors};
use blixard_core::ports::sandbox::{Input, Sandbox};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::json;
use tokio::sync::Notify;

use super::{Qmp, QmpSession};
use crate::pause_guard::{PAUSE_MAX, PauseTasks, await_start, guard, too_long};

/// The name of a job, its target node and its file descriptor, before the number of the disk.
const PREFIX: &str = "blixard-copy-";
/// A larger buffer copies faster, but starves the guest.
const BUFFER_BYTES: u64 = 1 << 20;
/// A guest counts as busy if it has used a disk within this time.
const BUSY_IDLE_MAX: Duration = Duration::from_millis(100);
/// Longer than the longest pause.
const TIMEOUT: Duration = Duration::from_secs(20);
const RESUME_TIMEOUT: Duration = Duration::from_mins(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Resumes the guest through standard input, when the daemon no longer reads its output or after about 10 s. QEMU drops
/// the commands of a connection that has closed, so it stays a little longer. It exits once the daemon has ended the
/// connection, which it finds out by sending spaces.
const GUARD_SCRIPT: &str = r#"trap '' PIPE; n=0
while [ $n -lt 200 ] && printf . >&2; do sleep 0.05; printf ' ' >&0 || exit 0; n=$((n + 1)); done
printf '\n{"execute":"cont","id":0}\n' >&0; sleep 5"#;

/// The mirrors of this machine's QEMU processes.
#[derive(Debug)]
pub struct QmpMirrors {
    qmp: Qmp,
    sandbox: Arc<dyn Sandbox>,
    pauses: PauseTasks,
}

impl QmpMirrors {
    /// `sandbox` runs the program that resumes a guest if the daemon dies.
    pub fn new(qmp: Qmp, sandbox: Arc<dyn Sandbox>) -> Self {
        Self { qmp, sandbox, pauses: PauseTasks::default() }
    }
}

#[async_trait]
impl Mirrors for QmpMirrors {
    async fn start(&self, guest: RunningGuest, targets: Vec<MirrorTarget>) -> Result<(), HypervisorError> {
        let directory = guest.directory.clone();
        self.qmp
            .call(guest, TIMEOUT, async move |session| session.start_mirrors(&directory, targets).await)
            .await
    }

    async fn progress(
        &self,
        guest: RunningGuest,
        count: usize,
        speed: MirrorSpeed,
    ) -> Result<MirrorProgress, HypervisorError> {
        self.qmp.call(guest, TIMEOUT, async move |session| session.mirror_progress(count, speed).await).await
    }

    async fn seal(
        &self,
        guest: RunningGuest,
        count: usize,
        meanwhile: Option<InPause>,
    ) -> Result<(), HypervisorError> {
        let qmp = self.qmp.clone();
        let sandbox = Arc::clone(&self.sandbox);
        let seal = async move {
            let may_be_paused = Arc::new(AtomicBool::new(false));
            let flag = Arc::clone(&may_be_paused);
            let result = qmp
                .call(guest.clone(), TIMEOUT, async move |session| {
                    session.seal(count, meanwhile, sandbox, flag).await
                })
                .await;
            // A `stop` that waits for a slow disk takes effect even after its connection has ended, and the `cont` that
            // was queued behind it is dropped.
            if may_be_paused.load(Ordering::Relaxed) {
                drop(qmp.call(guest, RESUME_TIMEOUT, QmpSession::resume).await);
            }
            result
        };
        self.pauses.run(seal).await
    }

    async fn remove(&self, guest: RunningGuest) -> Result<(), HypervisorError> {
        self.qmp.call(guest, TIMEOUT, QmpSession::remove_mirrors).await
    }
}

#[derive(Deserialize)]
struct Disk {
    #[serde(default)]
    device: String,
    inserted: Option<Node>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct Node {
    #[serde(rename = "node-name")]
    name: String,
    file: String,
    drv: String,
    dirty_bitmaps: Vec<Bitmap>,
    image: ImageInfo,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "kebab-case", default)]
struct ImageInfo {
    virtual_size: u64,
}

#[derive(Deserialize)]
struct Bitmap {
    #[serde(default)]
    name: String,
    /// The changed bytes.
    count: u64,
    recording: bool,
}

/// The name by which commands address the disk of an image, and its node.
fn find<'a>(disks: &'a [Disk], directory: &str, image: &str) -> io::Result<(&'a String, &'a Node)> {
    let paths = [image.to_owned(), format!("./{image}"), format!("{directory}/{image}")];
    let found = disks.iter().find_map(|disk| {
        let node = disk.inserted.as_ref().filter(|node| node.drv == "raw" && paths.contains(&node.file))?;
        Some((if disk.device.is_empty() { &node.name } else { &disk.device }, node))
    });
    found.ok_or_else(|| io::Error::other(HypervisorError::NoDisk { image: image.to_owned() }))
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Job {
    device: String,
    status: String,
    offset: u64,
    len: u64,
    /// Absent before QEMU 8.2, which cannot change a mirror's mode.
    actively_synced: Option<bool>,
    error: Option<IgnoredAny>,
}

impl Job {
    fn has_ended(&self) -> bool {
        self.status == "concluded"
    }
}

fn broken() -> io::Error {
    io::Error::other("a mirror has failed, or the VM has restarted")
}

impl QmpSession {
    async fn start_mirrors(&mut self, directory: &str, targets: Vec<MirrorTarget>) -> io::Result<()> {
        self.remove_mirrors().await?;
        let disks: Vec<Disk> = self.execute("query-block").await?;
        for (index, MirrorTarget { image, socket, scope }) in targets.into_iter().enumerate() {
            let (device, _) = find(&disks, directory, &image)?;
            let name = format!("{PREFIX}{index}");
            self.request::<IgnoredAny>("getfd", json!({ "fdname": name }), Some(socket.as_fd())).await?;
            let server = json!({ "type": "fd", "str": name });
            let node = json!({ "driver": "nbd", "node-name": name, "server": server, "discard": "unmap" });
            self.order("blockdev-add", node).await?;
            let (sync, mode) = match scope {
                MirrorScope::Everything => ("full", "background"),
                MirrorScope::NewWrites => ("none", "write-blocking"),
            };
            let mirror = json!({
                "job-id": name, "device": device, "target": name, "sync": sync, "copy-mode": mode,
                "buf-size": BUFFER_BYTES, "auto-dismiss": false,
            });
            self.order("blockdev-mirror", mirror).await?;
        }
        Ok(())
    }

    async fn jobs(&mut self) -> io::Result<Vec<Job>> {
        let jobs: Vec<Job> = self.execute("query-block-jobs").await?;
        Ok(jobs.into_iter().filter(|job| job.device.starts_with(PREFIX)).collect())
    }

    async fn ended_jobs(&mut self) -> io::Result<Vec<Job>> {
        let mut delay = POLL_INTERVAL;
        loop {
            let jobs = self.jobs().await?;
            if jobs.iter().all(Job::has_ended) {
                return Ok(jobs);
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 3 / 2).min(POLL_INTERVAL_MAX);
        }
    }

    async fn mirror_progress(&mut self, count: usize, speed: MirrorSpeed) -> io::Result<MirrorProgress> {
        let jobs = self.jobs().await?;
        if jobs.len() != count || jobs.iter().any(Job::has_ended) {
            return Err(broken());
        }
        let mut progress = MirrorProgress { is_ready: true, ..MirrorProgress::default() };
        for job in &jobs {
            progress.done_bytes = progress.done_bytes.saturating_add(job.offset);
            progress.total_bytes = progress.total_bytes.saturating_add(job.len);
            progress.is_ready &= job.status == "ready" && job.actively_synced != Some(false);
        }
        // A guest may write faster than the copy in the background, so its writes wait for the copy near the end.
        let is_near_end = progress.done_bytes > 0 && progress.done_bytes >= progress.total_bytes / 20 * 19;
        for job in jobs.iter().filter(|job| is_near_end && job.actively_synced == Some(false)) {
            let change = json!({ "id": job.device, "type": "mirror", "copy-mode": "write-blocking" });
            self.order("block-job-change", change).await?;
        }
        // While the guest uses a disk, each call pauses or resumes a slow copy in turn.
        let rests = speed == MirrorSpeed::Half
            && !is_near_end
            && jobs.iter().all(|job| job.status != "paused")
            && self.is_guest_busy().await?;
        for job in &jobs {
            match job.status.as_str() {
                "running" if rests => drop(self.order("job-pause", json!({ "id": job.device })).await),
                // A job may have become ready just before it was paused. QEMU itself also pauses jobs for a moment.
                "paused" | "standby" => drop(self.order("job-resume", json!({ "id": job.device })).await),
                _ => {}
            }
        }
        Ok(progress)
    }

    async fn is_guest_busy(&mut self) -> io::Result<bool> {
        #[derive(Deserialize)]
        struct Device {
            stats: Statistics,
        }
        #[derive(Deserialize)]
        struct Statistics {
            idle_time_ns: Option<u64>,
        }
        let devices: Vec<Device> = self.execute("query-blockstats").await?;
        let mut idle_times = devices.iter().filter_map(|device| device.stats.idle_time_ns);
        Ok(idle_times.any(|idle| Duration::from_nanos(idle) < BUSY_IDLE_MAX))
    }

    async fn seal(
        &mut self,
        count: usize,
        meanwhile: Option<InPause>,
        sandbox: Arc<dyn Sandbox>,
        may_be_paused: Arc<AtomicBool>,
    ) -> io::Result<()> {
        // One mirror ends at one instant by itself.
        if count == 1 && meanwhile.is_none() {
            self.complete(count).await?;
        } else if self.is_running().await? {
            return self.seal_in_pause(count, meanwhile, &*sandbox, &may_be_paused).await;
        } else {
            self.complete_while_paused(count, meanwhile).await?;
        }
        self.remove_mirrors().await
    }

    async fn is_running(&mut self) -> io::Result<bool> {
        Ok(self.status().await? == "running")
    }

    async fn seal_in_pause(
        &mut self,
        count: usize,
        meanwhile: Option<InPause>,
        sandbox: &dyn Sandbox,
        may_be_paused: &AtomicBool,
    ) -> io::Result<()> {
        let started = Notify::new();
        let mut output = |_: &[u8]| started.notify_one();
        let input = Input(Arc::new(self.stream().as_fd().try_clone_to_owned()?));
        let mut guard = sandbox.run(guard(GUARD_SCRIPT, "", input), &mut output);
        await_start(&mut guard, &started).await?;
        may_be_paused.store(true, Ordering::Relaxed);
        let stopped = self.execute::<IgnoredAny>("stop").await;
        let completed = async { stopped.and(self.complete_while_paused(count, meanwhile).await) };
        let completed = tokio::time::timeout(PAUSE_MAX, completed).await.unwrap_or_else(|_| Err(too_long()));
        if let Err(error) = self.resume().await {
            drop(guard.await);
            return Err(error);
        }
        may_be_paused.store(false, Ordering::Relaxed);
        completed?;
        self.remove_mirrors().await?;
        // Otherwise the guard would be killed, which systemd logs as a failure.
        self.close();
        drop(tokio::time::timeout(Duration::from_secs(1), guard).await);
        Ok(())
    }

    async fn complete_while_paused(&mut self, count: usize, meanwhile: Option<InPause>) -> io::Result<()> {
        self.complete(count).await?;
        if let Some(work) = meanwhile {
            work.await?;
        }
        if self.is_running().await? {
            Err(io::Error::other("the guest has resumed too early"))
        } else {
            Ok(())
        }
    }

    /// Cancelling a mirror that is ready completes its copy, and leaves the guest on its own disk.
    async fn complete(&mut self, count: usize) -> io::Result<()> {
        let jobs = self.jobs().await?;
        if jobs.len() != count || jobs.iter().any(|job| job.status != "ready") {
            return Err(broken());
        }
        for job in jobs {
            self.order("block-job-cancel", json!({ "device": job.device })).await?;
        }
        let jobs = self.ended_jobs().await?;
        if jobs.len() == count && jobs.iter().all(|job| job.error.is_none()) { Ok(()) } else { Err(broken()) }
    }

    async fn remove_mirrors(&mut self) -> io::Result<()> {
        for job in self.jobs().await?.iter().filter(|job| !job.has_ended()) {
            // The job may have ended meanwhile.
            drop(self.order("job-cancel", json!({ "id": job.device })).await);
        }
        for job in self.ended_jobs().await? {
            self.order("job-dismiss", json!({ "id": job.device })).await?;
        }
        let nodes: Vec<Node> = self.request("query-named-block-nodes", json!({ "flat": true }), None).await?;
        for node in nodes.iter().filter(|node| node.name.starts_with(PREFIX)) {
            self.order("blockdev-del", json!({ "node-name": node.name })).await?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _};
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixStream;
    use std::process::{Child, Stdio};

    /// The guard once it has started, the daemon's end of the connection, and QEMU's.
    #[allow(clippy::disallowed_methods, reason = "the script is under test")]
    fn started() -> (Child, UnixStream, UnixStream) {
        let (daemon, qemu) = UnixStream::pair().unwrap();
        let input = OwnedFd::from(daemon.try_clone().unwrap());
        let mut guard = std::process::Command::new("/bin/sh")
            .args(["-c", super::GUARD_SCRIPT])
            .stdin(input)
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        guard.stderr.as_mut().unwrap().read_exact(&mut [0]).unwrap();
        (guard, daemon, qemu)
    }

    #[test]
    fn guard_resumes_the_guest_when_the_daemon_dies() {
        let (mut guard, daemon, qemu) = started();
        drop((guard.stderr.take(), daemon));
        let command = BufReader::new(qemu).lines().map(Result::unwrap).find(|line| !line.trim().is_empty());
        guard.kill().and_then(|()| guard.wait()).unwrap();
        assert_eq!(command.as_deref(), Some(r#"{"execute":"cont","id":0}"#));
    }

    #[test]
    fn guard_exits_without_a_command_when_the_connection_ends() {
        let (mut guard, daemon, mut qemu) = started();
        daemon.shutdown(std::net::Shutdown::Both).unwrap();
        assert!(guard.wait().unwrap().success());
        let mut sent = String::new();
        qemu.read_to_string(&mut sent).unwrap();
        assert_eq!(sent.trim(), "");
    }
}
