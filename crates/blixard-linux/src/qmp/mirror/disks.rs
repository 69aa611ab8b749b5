//! Grows a running guest's disks, and merges their overlays.

use std::io;

use async_trait::async_trait;
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::mirror::{DiskFiles, InPause, LiveDisks, MirrorProgress};
use serde::de::IgnoredAny;
use serde_json::json;

use super::{Disk, Job, Node, POLL_INTERVAL, QmpMirrors, TIMEOUT, find};
use crate::qmp::QmpSession;

/// The name of a job, before that of its overlay.
const PREFIX: &str = "blixard-merge-";

#[async_trait]
impl LiveDisks for QmpMirrors {
    async fn grow(
        &self,
        guest: RunningGuest,
        disk: DiskFiles,
        size_bytes: u64,
    ) -> Result<(), HypervisorError> {
        let directory = guest.directory.clone();
        self.qmp
            .call(guest, TIMEOUT, async move |session| {
                let disks: Vec<Disk> = session.execute("query-block").await?;
                let (device, node) =
                    with_overlay(&disks, &disk).map_or_else(|| find(&disks, &directory, &disk.image), Ok)?;
                if node.image.virtual_size >= size_bytes {
                    return Ok(());
                }
                session.order("block_resize", json!({ "device": device, "size": size_bytes })).await
            })
            .await
    }

    async fn merge(&self, guest: RunningGuest, disk: DiskFiles) -> Result<MirrorProgress, HypervisorError> {
        self.qmp.call(guest, TIMEOUT, async move |session| session.merge(&disk).await).await
    }

    async fn end_merge(
        &self,
        guest: RunningGuest,
        disk: DiskFiles,
        remove_overlay: InPause,
    ) -> Result<(), HypervisorError> {
        let qmp = self.qmp.clone();
        let directory = guest.directory.clone();
        let end =
            async move |session: &mut QmpSession| session.end_merge(&directory, &disk, remove_overlay).await;
        self.pauses.run(async move { qmp.call(guest, TIMEOUT, end).await }).await
    }
}

fn with_overlay<'a>(disks: &'a [Disk], files: &DiskFiles) -> Option<(&'a String, &'a Node)> {
    disks.iter().find_map(|disk| {
        let node = disk.inserted.as_ref().filter(|node| node.file == files.overlay)?;
        Some((&disk.device, node))
    })
}

impl QmpSession {
    async fn merge_job(&mut self, files: &DiskFiles) -> io::Result<Option<Job>> {
        let jobs: Vec<Job> = self.execute("query-block-jobs").await?;
        Ok(jobs.into_iter().find(|job| job.device == job_name(files)))
    }

    async fn merge(&mut self, files: &DiskFiles) -> io::Result<MirrorProgress> {
        let id = job_name(files);
        match self.merge_job(files).await? {
            Some(job) if job.error.is_some() => {
                self.order("job-dismiss", json!({ "id": id })).await?;
                Err(io::Error::other(format!(
                    "QEMU cannot write to {}; check that its disk has space",
                    files.image
                )))
            }
            Some(job) => Ok(MirrorProgress {
                done_bytes: job.offset,
                total_bytes: job.len,
                is_ready: job.status == "ready" || job.has_ended(),
            }),
            None => {
                let disks: Vec<Disk> = self.execute("query-block").await?;
                let Some((device, _)) = with_overlay(&disks, files) else {
                    return Ok(MirrorProgress { is_ready: true, ..MirrorProgress::default() });
                };
                self.order("block-commit", json!({ "job-id": id, "device": device, "auto-dismiss": false }))
                    .await?;
                Ok(MirrorProgress::default())
            }
        }
    }

    async fn end_merge(
        &mut self,
        directory: &str,
        files: &DiskFiles,
        remove_overlay: InPause,
    ) -> io::Result<()> {
        let id = job_name(files);
        self.execute::<IgnoredAny>("stop").await?;
        let mut delay = POLL_INTERVAL;
        while let Some(job) = self.merge_job(files).await? {
            match job.status.as_str() {
                "concluded" => self.order("job-dismiss", json!({ "id": id })).await?,
                // A job that is already completing refuses this.
                "ready" => drop(self.order("job-complete", json!({ "id": id })).await),
                _ => {}
            }
            tokio::time::sleep(delay).await;
            delay = (delay * 3 / 2).min(super::POLL_INTERVAL_MAX);
        }
        let disks: Vec<Disk> = self.execute("query-block").await?;
        // After a failed job or a restart, the guest is still on its overlay.
        if let Err(error) = find(&disks, directory, &files.image) {
            if with_overlay(&disks, files).is_some() {
                self.resume().await?;
            }
            return Err(error);
        }
        remove_overlay.await?;
        self.resume().await
    }
}

/// The name of an overlay has only characters that QEMU allows in an ID.
fn job_name(files: &DiskFiles) -> String {
    format!("{PREFIX}{}", files.overlay)
}
