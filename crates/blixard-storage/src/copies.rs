//! Snapshots, the working files of operations, and the hashes of each VM's last backup.
//!
//! ```text
//! <state>/copies/<tenant>/<vm>/work/<operation>.<time>/<volume>.img    the copy that an operation makes
//! <state>/copies/<tenant>/<vm>/snapshots/<name>.<time>/<volume>.img
//! <state>/copies/<tenant>/<vm>/chain/                                  see `backup`
//! ```
//! Only root can enter `copies`. Everything in it is readable, for the confined programs that get one directory mounted.

pub(crate) mod backup;
mod capture;
pub(crate) mod deferred;
pub(crate) mod file;
mod files;
mod install;
mod moves;
mod paused;
mod preflight;
pub(crate) mod qemu;
mod rbd;
mod rename;
mod shares;
mod sparse;
#[cfg(test)]
mod tests;
mod undo;

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::{FoundVolume, Image, Images, SnapshotKey};
use blixard_core::fencing::assignment::data::{Export, Step, WorkKey};
use blixard_core::model::Creation;
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{
    BackupQuery, Copies, CopyError, ImageReader, Job, ProgressSink, RepositoryAccess,
};
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::migration::Migrations;
use blixard_core::ports::mirror::{DiskFiles, Mirrors};
use blixard_core::ports::pause::Pauses;
use blixard_core::ports::volumes::{ImageOrigin, VolumeError, VolumeImage};
use blixard_model::codec::HasBacking;
use blixard_model::{VmId, VolumeId, VolumeName};

use crate::DiskVolumes;
use crate::disk::{blocking, failed, make_dir, names, remove, remove_except, sync};
use crate::places::Purpose;
use crate::program::Programs;
use crate::restic::Restic;

/// The copies of the volumes below one state directory.
#[derive(Clone)]
pub struct DiskCopies {
    volumes: DiskVolumes,
    mirrors: Arc<dyn Mirrors>,
    migrations: Arc<dyn Migrations>,
    pauses: Option<Arc<dyn Pauses>>,
    /// Runs `qemu-nbd` and `qemu-img`, which read data that a tenant controls.
    programs: Programs,
    restic: Restic,
    ceph: Option<Arc<crate::Ceph>>,
    /// Guards the number of links to the record of a frozen share.
    releasing: Arc<tokio::sync::Mutex<()>>,
}

/// The file of a volume in a work directory or a snapshot.
fn image_in(dir: &Path, volume: &VolumeName) -> PathBuf {
    dir.join(format!("{volume}.img"))
}

fn copies_dir(state_dir: &Path, vm: &VmId) -> PathBuf {
    state_dir.join("copies").join(vm.tenant().as_str()).join(vm.name().as_str())
}

/// An image that needs no file system, because a copy fills it.
fn unformatted(name: &VolumeName, image: &Image, made: Creation) -> VolumeImage {
    VolumeImage {
        name: name.clone(),
        image: image.image.clone(),
        size_mib: image.size_mib,
        origin: ImageOrigin::Local { instance: image.instance, made },
        fs_type: None,
        label: None,
        is_9p: false,
        may_have_overlay: false,
    }
}

/// For work that belongs to no operation.
fn unreported() -> ProgressSink {
    Arc::new(|_, _| ())
}

impl DiskCopies {
    /// Creates the manager without any I/O. `programs` must run as another user than `restic`.
    pub fn new(
        volumes: DiskVolumes,
        mirrors: Arc<dyn Mirrors>,
        migrations: Arc<dyn Migrations>,
        programs: Programs,
        restic: Restic,
    ) -> Self {
        let releasing = Arc::default();
        Self { volumes, mirrors, migrations, pauses: None, programs, restic, ceph: None, releasing }
    }

    #[must_use]
    pub fn with_ceph(self, ceph: Option<Arc<crate::Ceph>>) -> Self {
        Self { ceph, ..self }
    }

    /// Allows copies of running guests whose hypervisors have no mirrors.
    #[must_use]
    pub fn with_pauses(self, pauses: Arc<dyn Pauses>) -> Self {
        Self { pauses: Some(pauses), ..self }
    }

    /// The directories that hold the snapshots of the VMs below a state directory.
    pub fn snapshot_dirs(state_dir: &Path) -> Vec<PathBuf> {
        vms_in(&state_dir.join("copies")).map(|(_, dir)| dir.join("snapshots")).collect()
    }

    fn root(&self) -> PathBuf {
        self.volumes.state_dir.join("copies")
    }

    fn dir_of(&self, vm: &VmId) -> PathBuf {
        copies_dir(&self.volumes.state_dir, vm)
    }

    fn work_dir(&self, job: &Job) -> PathBuf {
        self.dir_of(&job.vm).join("work").join(job.order.key.to_string())
    }

    fn snapshot_dir(&self, vm: &VmId, snapshot: &SnapshotKey) -> PathBuf {
        self.dir_of(snapshot.origin.as_ref().unwrap_or(vm)).join("snapshots").join(snapshot.to_string())
    }

    fn guest(&self, vm: &VmId) -> RunningGuest {
        let directory = self.volumes.state_dir.join("vms").join(vm.to_string());
        RunningGuest { vm: vm.clone(), directory: directory.display().to_string() }
    }

    /// Creates an empty work directory. A repeated phase trusts none of the earlier attempt's files.
    async fn fresh_work_dir(&self, job: &Job) -> Result<PathBuf, CopyError> {
        let (root, dir) = (self.root(), self.work_dir(job));
        self.release(&dir).await?;
        blocking(move || remove(&dir).and_then(|()| make_dir(&root, &dir)).map(|()| dir)).await
    }

    async fn exported_dir(&self, job: &Job) -> Result<PathBuf, CopyError> {
        match &job.order.step {
            Some(Step::Send(Some(snapshot)) | Step::Offer { snapshot: Some(snapshot), .. }) => {
                self.settle_snapshot(&job.vm, snapshot, &job.progress).await?;
                Ok(self.snapshot_dir(&job.vm, snapshot))
            }
            _ => Ok(self.work_dir(job)),
        }
    }

    async fn copy_snapshot(&self, job: &Job, vm: &VmId, snapshot: &SnapshotKey) -> Result<(), CopyError> {
        deferred::release_space(&self.snapshot_dir(vm, snapshot))?;
        let work = self.fresh_work_dir(job).await?;
        let deferred = self.defer_revert(job, &self.snapshot_dir(vm, snapshot)).await?;
        if deferred.is_empty() {
            self.settle_snapshot(vm, snapshot, &job.progress).await?;
        }
        self.copy_images(job, self.snapshot_dir(vm, snapshot), work, &deferred).await
    }

    async fn copy_images(
        &self,
        job: &Job,
        from: PathBuf,
        work: PathBuf,
        except: &BTreeSet<VolumeName>,
    ) -> Result<(), CopyError> {
        self.link_shares(job, &from).await?;
        let mut order = job.order.clone();
        order.volumes.retain(|name, volume| !volume.backing().is_directory() && !except.contains(name));
        let pairs = blocking(move || {
            let open =
                |name| file::Pair::new(file::open(&from, order.stored_name(name))?, &image_in(&work, name));
            order.volumes.keys().map(open).collect()
        });
        file::copy_all(pairs.await?, Arc::clone(&job.progress)).await?;
        self.finish_copy(job).await
    }

    async fn keep(&self, job: &Job, snapshot: &SnapshotKey) -> Result<(), CopyError> {
        let (root, work, kept) = (self.root(), self.work_dir(job), self.snapshot_dir(&job.vm, snapshot));
        let snapshots = self.dir_of(&job.vm).join("snapshots");
        blocking(move || {
            make_dir(&root, &snapshots)?;
            if !kept.exists() {
                fs::rename(&work, &kept).map_err(failed("rename", &work))?;
            }
            sync(&snapshots)
        })
        .await
    }

    /// Makes the VM's images current. Fails if a volume's path has other data than the VM has run on, or than it will start
    /// with.
    async fn prepare_sources(&self, job: &Job) -> Result<(), CopyError> {
        self.settle(&job.vm, &job.progress).await?;
        for (name, volume) in job.order.volumes.iter().filter(|(_, volume)| volume.backing().is_in_place()) {
            self.volumes.claim(&job.vm, name, &volume.image, Purpose::Use).await?;
        }
        let files = job.order.volumes.keys().map(crate::import::import_name);
        for file in files.filter(|file| job.order.volumes.values().all(|ordered| ordered.image != *file)) {
            let path = format!("{}/{file}", self.guest(&job.vm).directory);
            if tokio::fs::symlink_metadata(&path).await.is_ok() {
                return Err(CopyError::PendingImport { path });
            }
        }
        Ok(())
    }

    async fn run_step(&self, job: Job) -> Result<PhaseResult, CopyError> {
        match &job.order.step {
            Some(Step::Capture { attached }) => {
                self.prepare_sources(&job).await?;
                self.capture(&job, attached).await?;
                self.finish_copy(&job).await?;
            }
            Some(Step::CaptureChanges { attached, upload }) => {
                self.prepare_sources(&job).await?;
                self.prepare_backup(&job, attached, upload).await?;
            }
            Some(Step::Rename(rename)) => self.rename(&job, rename).await?,
            Some(Step::CopySnapshot(snapshot)) => self.copy_snapshot(&job, &job.vm, snapshot).await?,
            Some(Step::CopyExport(Export { vm, snapshot: Some(snapshot), .. })) => {
                self.copy_snapshot(&job, vm, snapshot).await?;
            }
            Some(Step::CopyExport(Export { vm, key, snapshot: None })) => {
                let from = self.dir_of(vm).join("work").join(key.to_string());
                self.copy_images(&job, from, self.fresh_work_dir(&job).await?, &BTreeSet::new()).await?;
            }
            Some(Step::Download(id)) => return self.download(&job, id).await,
            Some(Step::Undo(snapshot)) => return self.undo_restore(&job, snapshot).await,
            Some(Step::Keep(snapshot)) => self.keep(&job, snapshot).await?,
            Some(Step::Install { vm, kept }) => return self.install(&job, vm, kept.as_ref()).await,
            Some(Step::Upload(upload)) => return self.upload(&job, upload).await,
            Some(Step::Reserve) => self.reserve(&job).await?,
            Some(
                Step::Send(_)
                | Step::DigestClosure(_)
                | Step::Receive(_)
                | Step::Transfer(_)
                | Step::Offer { .. }
                | Step::Fetch { .. },
            )
            | None => {}
        }
        Ok(PhaseResult::default())
    }

    /// The last part of each step that fills the work directory.
    async fn finish_copy(&self, job: &Job) -> Result<(), CopyError> {
        if let Some(replaced) = &job.order.replaces {
            self.check_restore(job, replaced).await?;
        }
        let work = self.work_dir(job);
        blocking(move || file::finish(&work)).await
    }

    async fn remove_unused(
        &self,
        vm: &VmId,
        kept: Option<WorkKey>,
        keeps_backup: bool,
    ) -> Result<(), CopyError> {
        self.release_guest(vm, kept).await?;
        let (dir, kept) = (self.dir_of(vm), kept.map(|key| key.to_string()));
        let (work, marker) = (dir.join("work"), dir.join(capture::MARKER));
        let has_mirrors = tokio::fs::try_exists(&marker).await.unwrap_or(true);
        let unused = dir.clone();
        // The files go first, because the disk may be full.
        for name in names(&work)? {
            if Some(&name) != kept.as_ref() {
                self.release(&work.join(name)).await?;
            }
        }
        blocking(move || {
            remove_except(&work, |path| kept.as_ref().is_some_and(|kept| path.ends_with(kept)))?;
            // Release 0.2 kept a whole copy of the last backup.
            remove(&unused.join("backup"))?;
            if keeps_backup { Ok(()) } else { remove(&unused.join(backup::CHAIN)) }
        })
        .await?;
        self.resume_merge(vm).await?;
        if has_mirrors {
            match self.mirrors.remove(self.guest(vm)).await {
                Ok(()) | Err(HypervisorError::NoSocket) => blocking(move || remove(&marker)).await?,
                // The next copy removes them, and a broken mirror does no harm until then.
                Err(error) => tracing::warn!(%vm, %error, "cannot remove the mirrors of a cancelled copy"),
            }
        }
        blocking(move || {
            remove_if_empty(&dir);
            Ok(())
        })
        .await
    }
}

fn remove_if_empty(vm_dir: &Path) {
    for dir in [&vm_dir.join("work"), &vm_dir.join("snapshots"), vm_dir] {
        // This fails unless the directory is empty.
        let _ = fs::remove_dir(dir);
    }
}

fn repository_of(job: &Job) -> Result<&RepositoryAccess, CopyError> {
    let missing =
        || CopyError::Program { program: "restic", reason: "the operation has no repository".to_owned() };
    job.repository.as_ref().ok_or_else(missing)
}

fn vms_in(root: &Path) -> impl Iterator<Item = (VmId, PathBuf)> {
    names(root).unwrap_or_default().into_iter().flat_map(move |tenant| {
        let vms = names(&root.join(&tenant)).unwrap_or_default().into_iter();
        vms.filter_map(move |vm| Some((format!("{tenant}/{vm}").parse().ok()?, root.join(&tenant).join(vm))))
    })
}

#[async_trait]
impl Copies for DiskCopies {
    async fn run(&self, job: Job) -> Result<PhaseResult, CopyError> {
        let (vm, identities) = (job.vm.clone(), job.order.identities.clone());
        let result = self.run_step(job).await.map_err(|error| match error {
            CopyError::Volume(VolumeError::Disk { cause, path, .. })
                if matches!(cause.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) =>
            {
                let is_copy = Path::new(&path).starts_with(self.root());
                file::no_space(&if is_copy { self.root() } else { path.into() })
            }
            other => other,
        })?;
        self.volumes.record_identities(&vm, identities).await?;
        Ok(result)
    }

    async fn open(&self, job: Job) -> Result<Box<dyn ImageReader>, CopyError> {
        let dir = self.exported_dir(&job).await?;
        let volume = job.order.volumes.into_keys().next();
        let volume = volume.ok_or_else(|| failed("read", &dir)(ErrorKind::NotFound.into()))?;
        let reader = blocking(move || file::Reader::new(file::open(&dir, &volume)?, image_in(&dir, &volume)));
        Ok(Box::new(reader.await?) as Box<dyn ImageReader>)
    }

    async fn tidy(&self, vm: VmId, kept: Option<WorkKey>, keeps_backup: bool) -> Result<(), CopyError> {
        self.remove_unused(&vm, kept, keeps_backup).await
    }

    async fn delete_snapshot(&self, vm: VmId, snapshot: SnapshotKey) -> Result<(), CopyError> {
        let dir = self.snapshot_dir(&vm, &snapshot);
        // Nothing else tidies the directory of a VM's former name.
        let former = snapshot.origin.filter(|origin| *origin != vm).map(|origin| self.dir_of(&origin));
        self.release(&dir).await?;
        blocking(move || {
            remove(&dir)?;
            if let Some(former) = former {
                remove_if_empty(&former);
            }
            Ok(())
        })
        .await?;
        self.settle_after_update(&vm).await
    }

    async fn grow(&self, volume: VolumeId, image: String, size_mib: u64) -> Result<(), CopyError> {
        let disk = DiskFiles { image, overlay: crate::overlay::name_of(&volume.name) };
        Ok(self.mirrors.grow(self.guest(&volume.vm), disk, size_mib << 20).await?)
    }

    async fn vms(&self) -> BTreeSet<VmId> {
        let root = self.root();
        blocking(move || Ok(vms_in(&root).map(|(vm, _)| vm).collect())).await.unwrap_or_default()
    }

    async fn inventory(&self) -> Vec<FoundVolume> {
        let volumes = self.volumes.clone();
        blocking(move || Ok(volumes.inventory())).await.unwrap_or_default()
    }

    async fn query_backups(
        &self,
        repository: RepositoryAccess,
        query: BackupQuery,
    ) -> Result<Vec<ListedBackup>, CopyError> {
        self.restic.query(&repository, &query).await
    }

    async fn read_secrets(&self, repository: RepositoryAccess, id: String) -> Result<Vec<u8>, CopyError> {
        self.restic.read(&repository, &id, crate::restic::SECRETS).await
    }

    async fn read_backup(&self, repository: RepositoryAccess, id: String) -> Result<Images, CopyError> {
        Ok(self.manifest_of(&repository, &id).await?.images())
    }
}
