//! Copies the volumes of a running guest whose hypervisor has no mirrors, but can pause it.
//!
//! During the pause, each image is cloned beside itself, or its ZFS dataset is snapshotted. The slow part follows while the
//! guest runs. A write that is still in progress at the pause was not acknowledged, so the copy may lack it.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::mirror::InPause;
use blixard_core::ports::pause::Pauses;
use blixard_model::VolumeName;
use blixard_model::codec::HasBacking;
use rustix::fs::{Mode, OFlags};

use super::capture::open_image;
use super::file::{self, Pair};
use super::shares::{Pending, record_in};
use super::{DiskCopies, image_in};
use crate::disk::{blocking, failed};
use crate::image::VmDir;
use crate::places::{clone_file, has_reflinks, is_on_zfs};

/// An image, and where it is at the instant of the pause.
struct Source {
    name: VolumeName,
    image: Arc<File>,
    path: PathBuf,
    /// `None` if it is in a snapshot of ZFS.
    clone: Option<Arc<File>>,
}

impl DiskCopies {
    /// The hypervisor's control, if the copy of these volumes needs a pause through it. A single share has one instant by
    /// itself.
    pub(super) async fn pauses_for(&self, job: &Job, attached: &BTreeSet<VolumeName>) -> Option<&dyn Pauses> {
        let mut images = job.order.volumes.iter().filter(|(_, volume)| !volume.backing().is_directory());
        let has_image = images.any(|(name, _)| attached.contains(name));
        if !has_image && attached.len() <= 1 {
            return None;
        }
        let pauses = self.pauses.as_deref()?;
        pauses.controls(self.guest(&job.vm)).await.then_some(pauses)
    }

    pub(super) async fn capture_paused(
        &self,
        job: &Job,
        attached: &BTreeSet<VolumeName>,
        pauses: &dyn Pauses,
    ) -> Result<(), CopyError> {
        let work = self.fresh_work_dir(job).await?;
        let mut pending = self.begin_shares(job, attached).await?;
        let mut sources = Vec::new();
        let mut pairs = Vec::new();
        for (name, volume) in job.order.volumes.iter().filter(|(_, volume)| !volume.backing().is_directory())
        {
            let image = open_image(&self.volumes.state_dir, &job.vm, name, volume)?;
            if attached.contains(name) {
                sources.push(self.prepare_source(job, (name, &volume.image), image, &mut pending).await?);
            } else {
                pairs.push(Pair::new(image, &image_in(&work, name))?);
            }
        }
        let with_clone = |source: &Source| Some((Arc::clone(&source.image), source.clone.clone()?));
        let clones: Vec<_> = sources.iter().filter_map(with_clone).collect();
        let clone_all = move || clones.iter().try_for_each(|(image, clone)| clone_file(image, clone));
        self.freeze_at(pending, |snapshots| {
            let instant: InPause = Box::pin(async {
                tokio::task::spawn_blocking(clone_all).await??;
                snapshots.await
            });
            pauses.while_paused(self.guest(&job.vm), instant)
        })
        .await?;
        for source in &sources {
            pairs.push(Pair::new(self.open_source(job, source).await?, &image_in(&work, &source.name))?);
        }
        file::copy_all(pairs, Arc::clone(&job.progress)).await?;
        for source in &sources {
            self.release_one(&record_in(&work, &source.name)).await?;
        }
        Ok(())
    }

    async fn prepare_source(
        &self,
        job: &Job,
        (name, image): (&VolumeName, &str),
        file: File,
        pending: &mut Pending,
    ) -> Result<Source, CopyError> {
        let vm_dir = VmDir::make(&self.volumes.state_dir, &job.vm)?;
        let path = PathBuf::from(vm_dir.path_of(image));
        let parent = vm_dir.containing_dir(image)?.0;
        let not_clonable = || CopyError::NotClonable { path: path.display().to_string() };
        let clone = if is_on_zfs(&file) {
            let layout = self.volumes.script.file_system(&path).await?;
            pending.push(Self::plan_snapshot(&layout, &self.work_dir(job), name)?.ok_or_else(not_clonable)?);
            None
        } else if has_reflinks(Path::new(&parent.path_of(""))) {
            Some(Arc::new(parent.create_unnamed(0)?))
        } else {
            return Err(not_clonable());
        };
        // A clone first writes the cached data, which would prolong the pause.
        let image = Arc::new(file);
        let synced = Arc::clone(&image);
        let unwritable = failed("sync", &path);
        blocking(move || synced.sync_data().map_err(unwritable)).await?;
        Ok(Source { name: name.clone(), image, path, clone })
    }

    async fn open_source(&self, job: &Job, source: &Source) -> Result<File, CopyError> {
        let unreadable = failed("open the copy of", &source.path);
        if let Some(clone) = &source.clone {
            return clone.try_clone().map_err(unreadable);
        }
        let opened = self.open_work_share(job, &source.name).await?;
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        let open = || {
            let file = File::from(rustix::fs::open(&opened.path, flags, Mode::empty())?);
            // A runner can put a link on the way to its image.
            let found = file.metadata()?;
            let device = Path::new(opened.mount.as_deref().unwrap_or_default()).metadata()?.dev();
            if (found.dev(), found.ino()) == (device, source.image.metadata()?.ino()) {
                Ok(file)
            } else {
                Err(io::Error::other("another file has taken its place"))
            }
        };
        open().map_err(unreadable)
    }
}
