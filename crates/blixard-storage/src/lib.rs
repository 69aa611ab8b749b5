//! Volume images on the host's disk, the register that records which images Blixard created, and their snapshots and
//! backups.
//!
//! Images are created, grown, set aside and removed atomically, also across a power cut.
//!
//! ```text
//! <state>/vms/<tenant>/<vm>/<image>                the image, in the runner's directory, which its account can write
//! <state>/vms/<tenant>/<vm>/<volume>.life-<n>      abandoned instance n, set aside for a newer one
//! <state>/vms/<tenant>/<vm>/<volume>.import        an imported disk, which becomes the image at the next start
//! <state>/vms/<tenant>/<vm>/<volume>.replaced-<n>  the file that an imported disk replaced
//! <state>/vms/<tenant>/<vm>/.<volume>.overlay      the writes that the image lacks, during an update
//! <state>/volumes/<tenant>/<vm>/<volume>.json      register entry: image, kind and instance; root only
//! <state>/volumes/<tenant>/<vm>/<volume>.origin    recognizes the file or the directory itself
//! <state>/volumes/<tenant>/<vm>/<volume>.size      the measured size of a share, in MiB
//! ```
//! The entry is written before the image is created, so an image without an entry is foreign. An entry without an image
//! is an interrupted creation, unless the cluster has recorded the volume as created.

mod ceph;
mod copies;
mod disk;
mod ext4;
mod format;
mod image;
mod import;
mod overlay;
mod places;
mod program;
mod register;
mod restic;
mod tree;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::data::state::{FoundVolume, Identities, Image};
use blixard_core::host::shares::share_name;
use blixard_core::model::Creation;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::volumes::{ImageOrigin, Import, ImportWriter, VolumeError, VolumeImage, Volumes};
use blixard_model::codec::HasBacking;
use blixard_model::definition::{Account, DIRECTORY_SIZE_MIB, OwnNumber};
use blixard_model::{Epoch, VmId, VolumeId, VolumeName, chain};
use tokio::sync::Mutex;

use format::Formatter;
use image::{Owner, VmDir};
use register::{Entry, Kind, Register};

pub use ceph::{Ceph, CephAccess};
pub use copies::DiskCopies;
pub use ext4::program::read_files;
pub use places::{ListedPaths, MountTable, inspect_files};
pub use program::Programs;
pub use restic::Restic;
pub use restic::mount::run_mount_helper;

/// The directories in the state directory that have the data of volumes, or describe it. They move together.
pub const DATA_DIRECTORIES: [&str; 5] = ["vms", "volumes", places::SHARES, places::PLACES, "copies"];

/// Manages the VM volumes below a state directory. Operations are serialized per VM, also across clones, so a hung
/// operation does not block other VMs.
#[derive(Debug, Clone)]
pub struct DiskVolumes {
    state_dir: PathBuf,
    formatter: Formatter,
    locks: VmLocks,
    /// Held while a VM's [deferred](copies::deferred) copies are made, which does not keep it from starting.
    settling: VmLocks,
    /// The VMs whose hypervisor runs, or is about to.
    started: Arc<parking_lot::Mutex<BTreeSet<VmId>>>,
    script: places::Script,
    listed: Arc<ListedPaths>,
    /// Held from the check of an absolute path until it is registered.
    claiming: Arc<Mutex<()>>,
    measuring: Arc<Mutex<()>>,
}

/// One lock for each VM that has running or queued work.
#[derive(Debug, Clone, Default)]
struct VmLocks(Arc<parking_lot::Mutex<BTreeMap<VmId, Arc<Mutex<()>>>>>);

impl VmLocks {
    fn of(&self, vm: &VmId) -> Arc<Mutex<()>> {
        let mut locks = self.0.lock();
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        Arc::clone(locks.entry(vm.clone()).or_default())
    }
}

impl DiskVolumes {
    /// Creates the volume manager without any I/O. Directories are created on demand.
    pub fn new(state_dir: impl Into<PathBuf>) -> Self {
        Self {
            state_dir: state_dir.into(),
            formatter: Formatter::default(),
            locks: VmLocks::default(),
            settling: VmLocks::default(),
            started: Arc::default(),
            script: places::Script::default(),
            listed: Arc::default(),
            claiming: Arc::default(),
            measuring: Arc::default(),
        }
    }

    /// Uses the `mkfs` programs in `dir`, with the given timeout.
    #[must_use]
    pub fn formatting_by(self, dir: impl Into<PathBuf>, limit: Duration) -> Self {
        Self { formatter: Formatter::new(dir.into(), limit), ..self }
    }

    /// Allows shares that hold state, and images at absolute paths. `daemon` is the program that has [`inspect_files`].
    #[must_use]
    pub fn with_places(self, programs: Programs, daemon: String, listed: ListedPaths) -> Self {
        Self { script: places::Script { programs: Some(programs), daemon }, listed: Arc::new(listed), ..self }
    }

    fn inventory(&self) -> Vec<FoundVolume> {
        let found = |(volume, image): (VolumeId, Image)| {
            let register = Register::read(&self.state_dir, &volume.vm).ok();
            let identity = register.and_then(|register| register.identity(&volume.name));
            FoundVolume { volume, image, identity }
        };
        self.local_volumes().into_iter().filter(|(_, image)| image.size_mib > 0).map(found).collect()
    }

    async fn record_identities(&self, vm: &VmId, identities: Identities) -> Result<(), VolumeError> {
        for (name, identity) in identities {
            let id = vm.clone();
            let record =
                move |state_dir: &Path| Register::read(state_dir, &id)?.set_identity(&name, identity);
            self.with_vm_lock(vm, record).await?;
        }
        Ok(())
    }

    /// The local volumes in the register. Entries that cannot be read are left out, and a missing image has the size 0.
    pub fn local_volumes(&self) -> Vec<(VolumeId, Image)> {
        let mut volumes = Vec::new();
        for vm in self.registered_vms() {
            let entries = Register::read(&self.state_dir, &vm).map_or_default(|register| register.all());
            for (name, entry) in entries.into_iter().filter(|(_, entry)| entry.kind == Kind::Local) {
                let volume = VolumeId { vm: vm.clone(), name };
                let path = places::data_path(&self.state_dir, &volume, &entry);
                let size_mib = if entry.backing().is_directory() {
                    if entry.backing().is_in_place() || path.exists() { DIRECTORY_SIZE_MIB } else { 0 }
                } else {
                    path.symlink_metadata().map_or(0, |file| file.len().div_ceil(1 << 20))
                };
                volumes.push((volume, Image { image: entry.image, size_mib, instance: entry.instance }));
            }
        }
        volumes
    }

    fn registered_vms(&self) -> impl Iterator<Item = VmId> {
        let below = |dir: PathBuf| std::fs::read_dir(dir).into_iter().flatten().flatten();
        below(self.state_dir.join("volumes")).flat_map(move |tenant| {
            below(tenant.path()).filter_map(move |vm| {
                format!("{}/{}", tenant.file_name().display(), vm.file_name().display()).parse().ok()
            })
        })
    }

    /// Runs `work` on a blocking thread while holding the VM's lock.
    fn with_vm_lock<T: Send + 'static>(
        &self,
        vm: &VmId,
        work: impl FnOnce(&Path) -> Result<T, VolumeError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, VolumeError>> {
        let lock = self.locks.of(vm);
        Box::pin(async move {
            let guard = lock.lock_owned().await;
            let state_dir = self.state_dir.clone();
            let done = tokio::task::spawn_blocking(move || {
                let _guard = guard;
                work(&state_dir)
            });
            done.await.unwrap_or_else(|panic| {
                let path = self.state_dir.display().to_string();
                Err(VolumeError::Disk { action: "update", path, cause: std::io::Error::other(panic) })
            })
        })
    }
}

#[async_trait]
impl Volumes for DiskVolumes {
    async fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        images: Vec<VolumeImage>,
    ) -> Result<Vec<VolumeName>, VolumeError> {
        if images.is_empty() {
            return self.end(vm).await.map(|()| Vec::new());
        }
        let formatter = self.formatter.clone();
        let owner = account.map(|account| owner_of(&account)).transpose()?;
        self.started.lock().insert(vm.clone());
        self.settle_for_start(&vm, &images).await?;
        let in_place = images.iter().filter(|volume| volume.backing().is_in_place());
        let placed: Vec<VolumeName> = in_place.map(|volume| volume.name.clone()).collect();
        let _claiming = if placed.is_empty() { None } else { Some(self.claiming.lock().await) };
        for wanted in images.iter().filter(|volume| !volume.backing().is_managed_image()) {
            self.stage(&vm, owner, wanted).await?;
        }
        let id = vm.clone();
        let prepared = self.with_vm_lock(&id, move |state_dir| {
            let mut work = VmVolumes { owner, formatter, ..VmVolumes::open(state_dir, vm)? };
            work.clear_conflicts(&images)?;
            let (imported, others) = work.split_imported(images)?;
            for volume in others.iter().filter(|volume| volume.has_data()) {
                places::check_origin(state_dir, &work.register, &work.vm, &volume.name)?;
            }
            let made = work.prepare(&others)?;
            work.prepare_overlays(state_dir, &others).inspect_err(|_| work.roll_back(&made))?;
            // Turn imported disks into volumes last. If a later step failed, the disk would be registered for a
            // placement of the VM that the cluster then discards.
            work.adopt_imports(&imported).inspect_err(|_| work.roll_back(&made))?;
            work.record_origins(state_dir, imported.iter().chain(&others));
            Ok(made)
        });
        let made = prepared.await?;
        for name in made.iter().filter(|name| placed.contains(name)) {
            if let Err(error) = self.record_origin(&id, name).await {
                tracing::warn!(vm = %id, volume = %name, error = chain(&error), "cannot record where a volume's data is");
            }
        }
        Ok(made)
    }

    async fn import(&self, import: Import) -> Result<Box<dyn ImportWriter>, VolumeError> {
        import::begin(self.clone(), import).await
    }

    async fn end(&self, vm: VmId) -> Result<(), VolumeError> {
        self.started.lock().remove(&vm);
        self.with_vm_lock(&vm.clone(), move |state_dir| {
            let mut register = Register::read(state_dir, &vm)?;
            for (name, entry) in register.entries() {
                let volume = VolumeId { vm: vm.clone(), name: name.clone() };
                if let Err(error) = register.end_loan(name, &places::data_path(state_dir, &volume, entry)) {
                    tracing::warn!(%volume, error = chain(&error), "cannot record where a volume's data is");
                }
            }
            if register.entries().all(|(_, entry)| entry.kind != Kind::Ephemeral) {
                return Ok(());
            }
            let vm_dir = VmDir::make(state_dir, &vm)?;
            for (name, entry) in register.all() {
                if entry.kind == Kind::Ephemeral {
                    vm_dir.remove(&entry.image)?;
                    register.drop_entry(&name)?;
                }
            }
            Ok(())
        })
        .await
    }

    async fn delete(&self, vm: VmId, volume: VolumeName, instance: Epoch) -> Result<(), VolumeError> {
        self.settle_stopped(&vm, |name, entry| Ok((name, entry.instance) == (&volume, instance))).await?;
        let share = places::vm_shares_dir(&self.state_dir, &vm).join(share_name(&volume, instance));
        self.script.remove(&share).await?;
        self.with_vm_lock(&vm.clone(), move |state_dir| {
            let mut register = Register::read(state_dir, &vm)?;
            let entry =
                register.get(&volume).filter(|entry| entry.instance == instance && entry.kind == Kind::Local);
            let known = entry.is_some();
            let image = entry.map_or_else(|| life_name(&volume, instance), |entry| entry.image.clone());
            // Do not delete the file if it is another volume's image, which may happen to have the name used for a
            // set-aside image.
            if !known && register.entries().any(|(_, other)| other.image == image) {
                return Ok(());
            }
            VmDir::make(state_dir, &vm)?.discard(&image)?;
            if known {
                register.drop_entry(&volume)?;
            }
            tracing::info!(%vm, %volume, image, "deleted volume");
            Ok(())
        })
        .await
    }

    async fn forget(&self, vm: VmId) -> Result<(), VolumeError> {
        self.script.remove(&places::vm_shares_dir(&self.state_dir, &vm)).await?;
        self.with_vm_lock(&vm.clone(), move |state_dir| Register::read(state_dir, &vm)?.remove()).await
    }
}

/// The file name to which a volume's old disk image is moved to make room for a newer instance of the volume.
fn life_name(volume: &VolumeName, instance: Epoch) -> String {
    format!("{volume}.life-{instance}")
}

/// An operation on the volumes of one stopped VM.
struct VmVolumes {
    vm: VmId,
    vm_dir: VmDir,
    /// The directory of its relative shares.
    shares: PathBuf,
    register: Register,
    owner: Option<Owner>,
    formatter: Formatter,
}

impl VmVolumes {
    /// The images that it creates belong to root.
    fn open(state_dir: &Path, vm: VmId) -> Result<Self, VolumeError> {
        let vm_dir = VmDir::make(state_dir, &vm)?;
        let register = Register::read(state_dir, &vm)?;
        let shares = places::vm_shares_dir(state_dir, &vm);
        Ok(Self { vm, vm_dir, shares, register, owner: None, formatter: Formatter::default() })
    }

    /// Does nothing for a shared volume.
    fn register_image(&mut self, wanted: &VolumeImage) -> Result<(), VolumeError> {
        Entry::of(wanted).map_or(Ok(()), |entry| self.register.add(&wanted.name, entry))
    }

    /// Clears existing disk images that this VM start must not reuse. Removes ephemeral images that are from another
    /// placement or too large, and renames images of other instances of a local volume.
    fn clear_conflicts(&mut self, images: &[VolumeImage]) -> Result<(), VolumeError> {
        for (name, entry) in self.register.all() {
            let wanted = images.iter().find(|image| image.name == name);
            let same = wanted.filter(|image| Entry::of(image).as_ref() == Some(&entry));
            if let Some(image) = same
                && !self.is_too_large(&entry, image)?
            {
                continue;
            }
            let blocks = wanted.is_some() || images.iter().any(|image| image.image == entry.image);
            match entry.kind {
                Kind::Ephemeral => self.vm_dir.remove(&entry.image)?,
                Kind::Local if blocks => {
                    self.vm_dir.set_aside(&entry.image, &life_name(&name, entry.instance))?;
                }
                Kind::Local => continue,
            }
            self.register.drop_entry(&name)?;
        }
        Ok(())
    }

    /// Keeps the guest from writing to the images that serve as snapshots.
    fn prepare_overlays(&self, state_dir: &Path, images: &[VolumeImage]) -> Result<(), VolumeError> {
        for wanted in images {
            if !copies::deferred::dependents(state_dir, &self.vm, &wanted.name).is_empty() {
                overlay::prepare(&self.vm_dir, wanted, self.owner)?;
            }
        }
        Ok(())
    }

    /// A failure does not keep the VM from starting, as on a full disk.
    fn record_origins<'a>(&self, state_dir: &Path, started: impl Iterator<Item = &'a VolumeImage>) {
        for wanted in started.filter(|volume| !volume.backing().is_in_place()) {
            let Some(entry) = self.register.get(&wanted.name).filter(|entry| entry.kind == Kind::Local)
            else {
                continue;
            };
            let volume = VolumeId { vm: self.vm.clone(), name: wanted.name.clone() };
            let account = self.owner.map_or(0, |owner| owner.user);
            let lent_to = entry.backing().is_managed_image().then_some(account);
            let path = places::data_path(state_dir, &volume, entry);
            if let Err(error) = self.register.record_origin(&wanted.name, &path, lent_to) {
                tracing::warn!(%volume, error = chain(&error), "cannot record where a volume's data is");
            }
        }
    }

    /// Whether an ephemeral image is larger than requested. The scheduler only reserves the requested size
    /// (docs/design/scheduling.md).
    fn is_too_large(&self, entry: &Entry, wanted: &VolumeImage) -> Result<bool, VolumeError> {
        let ephemeral = entry.kind == Kind::Ephemeral;
        Ok(ephemeral && self.vm_dir.size_of(&entry.image)? > Some(wanted.size_mib << 20))
    }

    /// Prepares all disk images of a VM and returns the newly created ones. On failure, removes those again, because
    /// the cluster would not know about them.
    fn prepare(&mut self, images: &[VolumeImage]) -> Result<Vec<VolumeName>, VolumeError> {
        let mut made = Vec::new();
        for image in images {
            if self.prepare_one(image).inspect_err(|_| self.roll_back(&made))? {
                made.push(image.name.clone());
            }
        }
        Ok(made)
    }

    fn roll_back(&mut self, made: &[VolumeName]) {
        for name in made {
            let Some(image) = self.register.get(name).map(|entry| entry.image.clone()) else { continue };
            let removed = self.vm_dir.discard(&image).and_then(|()| self.register.drop_entry(name));
            if let Err(error) = removed {
                tracing::error!(image, error = chain(&error), "cannot remove an unused new image");
            }
        }
    }

    /// Prepares one volume for a VM start. Returns whether its disk image was newly created.
    fn prepare_one(&mut self, wanted: &VolumeImage) -> Result<bool, VolumeError> {
        let made = match &wanted.origin {
            ImageOrigin::Shared { path } => {
                return self.vm_dir.link(wanted, path, self.owner).map(|()| false);
            }
            ImageOrigin::Local { made, .. } => *made,
            ImageOrigin::Ephemeral { .. } => Creation::Reserved,
        };
        if wanted.backing().is_directory() {
            return self.prepare_share(wanted, false);
        }
        let known = self.register.get(&wanted.name).is_some();
        if !known && made == Creation::Reserved {
            // Remove any symlink at the image's path. It is left over from a shared volume, because Blixard's own
            // images are never symlinks.
            self.vm_dir.remove_link(&wanted.image)?;
        }
        match (self.vm_dir.exists(&wanted.image)?, known) {
            (true, true) => self.vm_dir.adopt(wanted, self.owner).map(|()| false),
            (true, false) if wanted.backing().is_in_place() => {
                self.vm_dir.adopt(wanted, self.owner)?;
                self.register_image(wanted)?;
                Ok(made == Creation::Reserved)
            }
            (true, false) if matches!(wanted.origin, ImageOrigin::Local { .. }) => {
                let volume = VolumeId { vm: self.vm.clone(), name: wanted.name.clone() };
                Err(VolumeError::NotImported { volume, path: self.vm_dir.path_of(&wanted.image) })
            }
            (true, false) => {
                Err(VolumeError::Foreign { volume: wanted.name.clone(), image: wanted.image.clone() })
            }
            (false, _) if made == Creation::Created => {
                Err(VolumeError::Missing { volume: wanted.name.clone(), image: wanted.image.clone() })
            }
            (false, _) => {
                if !known {
                    self.register_image(wanted)?;
                }
                let created = self.vm_dir.create(wanted, self.owner, &self.formatter);
                if created.is_err() && !known {
                    self.roll_back(std::slice::from_ref(&wanted.name));
                }
                created.map(|()| true)
            }
        }
    }
}

/// Returns an account's UID and GID. An unreadable /etc/passwd or /etc/group is treated as empty.
fn owner_of(account: &Account) -> Result<Owner, VolumeError> {
    let [users, groups] =
        ["/etc/passwd", "/etc/group"].map(|file| std::fs::read_to_string(file).unwrap_or_default());
    let (user, group) = account.numbers(&users, &groups)?;
    Ok(Owner { user, group, own_number: OwnNumber::of(account) })
}
