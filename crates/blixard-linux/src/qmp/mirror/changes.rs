//! Tracks a guest's writes in dirty bitmaps, and copies the dirty blocks with backup jobs.

use std::io;
use std::os::fd::{AsFd as _, OwnedFd};

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::mirror::{ChangeTarget, ChangedBlocks, MirrorProgress};
use rustix::fs::OFlags;
use serde_json::{Value, json};

use super::{BUFFER_BYTES, Disk, Job, PREFIX, QmpMirrors, TIMEOUT, broken, find};
use crate::qmp::QmpSession;

/// The name of a bitmap, before that of its mark.
const BITMAP: &str = "blixard-since-";
/// A backup job copies no less at a time.
const GRANULARITY: u64 = 64 << 10;
/// At this rate, a job adds about 5 MiB to QEMU's memory.
const BYTES_PER_S: u64 = 50 << 20;

fn new_bitmap(device: &str, mark: &str) -> Value {
    json!({ "node": device, "name": format!("{BITMAP}{mark}"), "granularity": GRANULARITY })
}

#[async_trait]
impl ChangedBlocks for QmpMirrors {
    async fn mark(
        &self,
        guest: RunningGuest,
        images: Vec<String>,
        name: String,
        kept: Option<String>,
    ) -> Result<(), HypervisorError> {
        let directory = guest.directory.clone();
        self.qmp
            .call(guest, TIMEOUT, async move |session| {
                session.remove_mirrors().await?;
                let disks: Vec<Disk> = session.execute("query-block").await?;
                for image in &images {
                    let (device, node) = find(&disks, &directory, image)?;
                    for bitmap in &node.dirty_bitmaps {
                        if bitmap.name.strip_prefix(BITMAP).is_some_and(|mark| Some(mark) != kept.as_deref())
                        {
                            let old = json!({ "node": device, "name": bitmap.name });
                            session.order("block-dirty-bitmap-remove", old).await?;
                        }
                    }
                    session.order("block-dirty-bitmap-add", new_bitmap(device, &name)).await?;
                }
                Ok(())
            })
            .await
    }

    async fn changed_bytes(
        &self,
        guest: RunningGuest,
        image: String,
        since: String,
    ) -> Result<Option<u64>, HypervisorError> {
        let (directory, name) = (guest.directory.clone(), format!("{BITMAP}{since}"));
        self.qmp
            .call(guest, TIMEOUT, async move |session| {
                let disks: Vec<Disk> = session.execute("query-block").await?;
                let (_, node) = find(&disks, &directory, &image)?;
                let bitmap = node.dirty_bitmaps.iter().find(|bitmap| bitmap.name == name && bitmap.recording);
                Ok(bitmap.map(|bitmap| bitmap.count))
            })
            .await
    }

    async fn copy_changes(
        &self,
        guest: RunningGuest,
        targets: Vec<ChangeTarget>,
        mark: String,
    ) -> Result<(), HypervisorError> {
        let directory = guest.directory.clone();
        self.qmp
            .call(guest, TIMEOUT, async move |session| {
                let disks: Vec<Disk> = session.execute("query-block").await?;
                let mut jobs = Vec::new();
                for (index, ChangeTarget { image, file, since }) in targets.into_iter().enumerate() {
                    let name = format!("{PREFIX}{index}");
                    session.open_target(&name, &file).await?;
                    jobs.push((find(&disks, &directory, &image)?.0.clone(), name, since));
                }
                // Without a limit, the buffers of a job exceed the VM's memory overhead. `x-perf` is not a stable interface.
                let buffers = json!({ "max-workers": 2, "max-chunk": BUFFER_BYTES });
                if session.order("transaction", transaction(&jobs, &mark, "x-perf", &buffers)).await.is_ok() {
                    return Ok(());
                }
                session.order("transaction", transaction(&jobs, &mark, "speed", &json!(BYTES_PER_S))).await
            })
            .await
    }

    async fn changes_progress(
        &self,
        guest: RunningGuest,
        count: usize,
    ) -> Result<MirrorProgress, HypervisorError> {
        self.qmp
            .call(guest, TIMEOUT, async move |session| {
                let jobs = session.jobs().await?;
                if jobs.len() != count || jobs.iter().any(|job| job.error.is_some()) {
                    return Err(broken());
                }
                let sum = |bytes: fn(&Job) -> u64| jobs.iter().map(bytes).fold(0, u64::saturating_add);
                Ok(MirrorProgress {
                    done_bytes: sum(|job| job.offset),
                    total_bytes: sum(|job| job.len),
                    is_ready: jobs.iter().all(Job::has_ended),
                })
            })
            .await
    }
}

/// Each job has its device, its name and its mark. The old bitmaps stay, because the upload may still fail.
fn transaction(jobs: &[(String, String, String)], mark: &str, limit: &str, value: &Value) -> Value {
    let bitmaps = jobs
        .iter()
        .map(|(device, ..)| json!({ "type": "block-dirty-bitmap-add", "data": new_bitmap(device, mark) }));
    let copies = jobs.iter().map(|(device, name, since)| {
        let data = json!({
            "job-id": name, "device": device, "target": name, "auto-dismiss": false, limit: value,
            "sync": "bitmap", "bitmap": format!("{BITMAP}{since}"), "bitmap-mode": "never",
        });
        json!({ "type": "blockdev-backup", "data": data })
    });
    json!({ "actions": bitmaps.chain(copies).collect::<Vec<_>>() })
}

impl QmpSession {
    async fn open_target(&mut self, name: &str, file: &OwnedFd) -> io::Result<()> {
        let added: Value = self.request("add-fd", json!({}), Some(file.as_fd())).await?;
        let set = added.get("fdset-id").and_then(Value::as_u64).ok_or_else(broken)?;
        let is_direct = rustix::fs::fcntl_getfl(file)?.contains(OFlags::DIRECT);
        let node = json!({
            "driver": "qcow2", "node-name": name, "backing": null, "l2-cache-size": BUFFER_BYTES,
            "cache": { "direct": is_direct, "no-flush": true },
            "file": { "driver": "file", "filename": format!("/dev/fdset/{set}"), "locking": "off" },
        });
        let opened = self.order("blockdev-add", node).await;
        self.order("remove-fd", json!({ "fdset-id": set })).await.and(opened)
    }
}
