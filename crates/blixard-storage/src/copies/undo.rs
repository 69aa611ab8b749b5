//! Returns a VM to the data that an unfinished restore has kept. After a crash, a repetition continues where it stopped.
//!
//! It keeps nothing, because the restore's source still has what it overwrites. So it also works on a full disk.

use std::path::Path;

use blixard_core::data::state::{Image, SnapshotKey};
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::codec::HasBacking;
use blixard_model::{VolumeId, VolumeName};

use super::install::{lost_marker, move_image_in};
use super::shares::is_complete;
use super::{DiskCopies, image_in};
use crate::image::VmDir;
use crate::places::{Purpose, Transfer};

impl DiskCopies {
    /// The result has the volumes whose own data was lost before the restore.
    pub(super) async fn undo_restore(
        &self,
        job: &Job,
        snapshot: &SnapshotKey,
    ) -> Result<PhaseResult, CopyError> {
        self.volumes.settle_stopped(&job.vm, |_, _| Ok(true)).await?;
        let kept = self.snapshot_dir(&job.vm, snapshot);
        let mut missing = Vec::new();
        for (name, volume) in &job.order.volumes {
            if lost_marker(&kept, name).exists() {
                missing.push(name.clone());
            }
            if volume.backing().is_in_place() {
                self.volumes.claim(&job.vm, name, &volume.image, Purpose::Restore { had_data: true }).await?;
            }
            if !volume.backing().is_directory() {
                let id = VolumeId { vm: job.vm.clone(), name: name.clone() };
                let image = volume.image.clone();
                let kept = kept.clone();
                let work = move |state_dir: &Path| Ok(return_image(state_dir, &id, &image, &kept));
                self.volumes.with_vm_lock(&job.vm, work).await??;
            } else if is_complete(&kept, name) {
                self.return_share(job, (name, volume), &kept).await?;
            }
            if !missing.contains(name) {
                self.volumes.record_origin(&job.vm, name).await?;
            }
        }
        Ok(PhaseResult { missing, ..PhaseResult::default() })
    }

    async fn return_share(
        &self,
        job: &Job,
        (name, volume): (&VolumeName, &Image),
        kept: &Path,
    ) -> Result<(), CopyError> {
        let live = self.volumes.share_path(&job.vm, name, volume);
        let preserved = self.volumes.script.layout(&live).await?.preserved;
        let source = self.open_share(kept, name, &job.order.key.to_string()).await?;
        let transfer = Transfer { from: &source.path, to: &live, preserved: &preserved };
        self.volumes.script.restore(transfer, None).await?;
        self.close(source).await;
        Ok(())
    }
}

/// The restore has not touched an image that the snapshot lacks.
fn return_image(state_dir: &Path, volume: &VolumeId, image: &str, kept: &Path) -> Result<(), CopyError> {
    if !image_in(kept, &volume.name).exists() {
        return Ok(());
    }
    let vm_dir = VmDir::make(state_dir, &volume.vm)?;
    vm_dir.remove(image)?;
    move_image_in(kept, &vm_dir, &volume.name, image)
}
