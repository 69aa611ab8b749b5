//! Copies between a work directory and the images in Ceph.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use blixard_core::fencing::assignment::data::Kept;
use blixard_core::host::unit::RBD_DIR;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::VolumeName;

use super::capture::Disk;
use super::file::{self, Pair};
use super::{DiskCopies, image_in};
use crate::Ceph;
use crate::disk::{blocking, failed, make_dir, remove, sync};

/// The volumes of an operation that are in Ceph, with their names there.
fn images(job: &Job) -> impl Iterator<Item = (&VolumeName, &String)> {
    job.order.rbd.iter().filter(|(name, _)| job.order.volumes.contains_key(*name))
}

/// The file name by which a hypervisor knows a volume.
pub(super) fn disk_of(name: &VolumeName) -> String {
    format!("nbd+unix:///{name}?socket={RBD_DIR}/nbd.sock")
}

impl DiskCopies {
    pub(super) async fn rbd_size(&self, image: &str) -> Result<u64, CopyError> {
        let ceph = self.ceph(image)?;
        ceph.size(image).await?.ok_or_else(|| ceph.missing(image))
    }

    fn ceph(&self, image: &str) -> Result<&Ceph, CopyError> {
        let reason = "this host has no `host.ceph` in its configuration".to_owned();
        self.ceph.as_deref().ok_or_else(|| CopyError::Ceph { image: image.to_owned(), reason })
    }

    /// Copies the images that no guest has open. Returns the others, with their empty copies.
    pub(super) async fn capture_rbd(
        &self,
        job: &Job,
        work: &Path,
        attached: &BTreeSet<VolumeName>,
    ) -> Result<Vec<Disk>, CopyError> {
        let mut live = Vec::new();
        for (name, image) in images(job) {
            let (ceph, path) = (self.ceph(image)?, image_in(work, name));
            let size = self.rbd_size(image).await?;
            let copy = blocking(move || {
                let target = file::create(&path, size)?;
                Pair::of(target.try_clone().map_err(failed("open", &path))?, target, &path)
            })
            .await?;
            if attached.contains(name) {
                live.push((disk_of(name), Arc::new(copy)));
            } else {
                let progress = |part| (job.progress)(size / 10_000 * part, size);
                file::within_space(work, ceph.download(image, &copy.path, progress)).await?;
            }
        }
        Ok(live)
    }

    /// Replaces the images with the copies in the work directory. A repetition continues where it stopped.
    pub(super) async fn install_rbd(&self, job: &Job, kept: Option<&Kept>) -> Result<(), CopyError> {
        let work = self.work_dir(job);
        for (name, image) in images(job) {
            let (ceph, copy) = (self.ceph(image)?, image_in(&work, name));
            let [saved, installed] = ["saved", "installed"].map(|step| work.join(format!("{name}.{step}")));
            if !saved.exists() {
                if let Some(kept) = kept.filter(|kept| kept.volumes.contains(name)) {
                    self.save_rbd(image, &image_in(&self.snapshot_dir(&job.vm, &kept.snapshot), name))
                        .await?;
                }
                mark(&saved).await?;
            }
            if !installed.exists() {
                file::open(&work, name)?;
                ceph.upload(&copy, image, 0, true).await?;
                mark(&installed).await?;
            }
        }
        Ok(())
    }

    /// Copies an image to a file in a snapshot, unless the image is missing.
    async fn save_rbd(&self, image: &str, path: &Path) -> Result<(), CopyError> {
        let ceph = self.ceph(image)?;
        let Some(size) = ceph.size(image).await? else { return Ok(()) };
        let root = self.root();
        let image_path = path.to_owned();
        let dir = path.parent().unwrap_or(path).to_owned();
        let dir = blocking(move || {
            make_dir(&root, &dir).and_then(|()| remove(&image_path))?;
            file::create(&image_path, size).map(|_| dir)
        })
        .await?;
        file::within_space(&dir, ceph.download(image, path, |_| ())).await?;
        blocking(move || file::finish(&dir)).await
    }
}

/// Durably creates an empty file.
async fn mark(path: &Path) -> Result<(), CopyError> {
    let path = path.to_owned();
    blocking(move || {
        std::fs::write(&path, "").map_err(failed("create", &path))?;
        path.parent().map_or(Ok(()), sync)
    })
    .await
}
