//! Checks before the commit of a restore that its installation can finish. The guest may still run, so this changes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::data::state::Image;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::VolumeName;
use blixard_model::codec::HasBacking;
use rustix::fs::{AtFlags, CWD, StatxFlags};

use super::DiskCopies;
use super::file::{self, SYNC_BYTES};
use super::shares::notes_in;
use crate::disk::{failed, make_dir, remove};
use crate::image::VmDir;
use crate::import::RESERVE_MIB;
use crate::places::{
    Amount, MountTable, Purpose, Room, Transfer, clone_file, create_vm_shares_dir, has_reflinks, is_on_zfs,
};

/// What a restore writes to one file system.
struct Demand {
    /// One of the directories, for messages.
    path: PathBuf,
    room: Room,
    needed: Amount,
    reserve_mib: u64,
}

/// By the file system's device.
#[derive(Default)]
struct Demands(BTreeMap<String, Demand>);

impl Demands {
    fn add(&mut self, device: &str, demand: Demand) {
        match self.0.get_mut(device) {
            Some(known) => {
                known.needed = known.needed + demand.needed;
                known.reserve_mib = known.reserve_mib.max(demand.reserve_mib);
            }
            None => drop(self.0.insert(device.to_owned(), demand)),
        }
    }

    /// For a directory that the daemon itself writes to.
    fn add_at(&mut self, directory: &Path, needed: Amount) -> Result<(), CopyError> {
        let unreadable = failed("inspect", directory);
        let real = fs::canonicalize(directory).map_err(&unreadable)?;
        let mounts = MountTable::read().map_err(&unreadable)?;
        let device = mounts.containing(&real.to_string_lossy()).map(|mount| mount.device.as_str());
        let room = Room::at(directory).map_err(&unreadable)?;
        let demand = Demand { path: directory.to_owned(), room, needed, reserve_mib: RESERVE_MIB };
        self.add(device.unwrap_or_default(), demand);
        Ok(())
    }

    fn check(&self) -> Result<(), CopyError> {
        let mut demands = self.0.values();
        demands.try_for_each(|demand| demand.room.check(&demand.path, demand.needed, demand.reserve_mib))
    }
}

/// A file can be renamed only within one mount.
fn is_same_mount(first: &Path, second: &Path) -> bool {
    let mount = |path| {
        rustix::fs::statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).map(|found| found.stx_mnt_id)
    };
    mount(first).is_ok_and(|id| mount(second) == Ok(id))
}

fn allocated(image: &File) -> u64 {
    image.metadata().map_or(0, |found| found.blocks() * 512)
}

impl DiskCopies {
    /// `replaced` has the volumes whose data becomes a snapshot.
    pub(super) async fn check_restore(
        &self,
        job: &Job,
        replaced: &BTreeSet<VolumeName>,
    ) -> Result<(), CopyError> {
        let mut demands = Demands::default();
        for (name, volume) in job.order.volumes.iter().filter(|(name, _)| !job.order.rbd.contains_key(*name))
        {
            let had_data = replaced.contains(name);
            let purpose = Purpose::Restore { had_data };
            let has_data = !volume.backing().is_in_place()
                || self.volumes.claim(&job.vm, name, &volume.image, purpose).await?.has_data;
            if volume.backing().is_directory() {
                self.check_share(job, (name, volume), (had_data, has_data), &mut demands).await?;
            } else if !super::deferred::is_deferred(&self.work_dir(job), name) {
                self.check_image(job, (name, volume), had_data, &mut demands)?;
            }
        }
        demands.check()
    }

    fn check_image(
        &self,
        job: &Job,
        (name, volume): (&VolumeName, &Image),
        is_kept: bool,
        demands: &mut Demands,
    ) -> Result<(), CopyError> {
        let work = self.work_dir(job);
        let vm_dir = VmDir::make(&self.volumes.state_dir, &job.vm)?;
        let parent = vm_dir.containing_dir(&volume.image)?.0;
        let directory = PathBuf::from(parent.path_of(""));
        let path = PathBuf::from(vm_dir.path_of(&volume.image));
        let present = match vm_dir.open(&volume.image) {
            // The installation replaces the link to a shared volume.
            Err(_) if path.is_symlink() && !volume.backing().is_in_place() => None,
            present => present?,
        };
        if is_same_mount(&work, &directory) {
            return demands.add_at(&directory, Amount::file(0));
        }
        let new = file::open(&work, name)?;
        let can_clone = clone_file(&new, &parent.create_unnamed(0)?).is_ok();
        let copied = |image: &File| Amount::file(if can_clone { 0 } else { allocated(image) + SYNC_BYTES });
        let mut needed = copied(&new);
        if is_kept && let Some(present) = present {
            demands.add_at(&work, copied(&present))?;
            let is_shared = is_on_zfs(&present) || has_reflinks(&directory);
            needed =
                needed.without(Amount { bytes: if is_shared { 0 } else { allocated(&present) }, inodes: 0 });
        }
        demands.add_at(&directory, needed)
    }

    async fn check_share(
        &self,
        job: &Job,
        (name, volume): (&VolumeName, &Image),
        (is_kept, has_data): (bool, bool),
        demands: &mut Demands,
    ) -> Result<(), CopyError> {
        let work = self.work_dir(job);
        let script = &self.volumes.script;
        let vm_shares = create_vm_shares_dir(&self.volumes.state_dir, &job.vm)?;
        let live = self.volumes.share_path(&job.vm, name, volume);
        let source = self.open_work_share(job, name).await?.path;
        if !volume.backing().is_in_place() && !live.exists() {
            return demands.add_at(&vm_shares, self.check_copy(&source, &vm_shares, &BTreeSet::new()).await?);
        }
        let layout = script.layout(&live).await?;
        let notes = File::create(notes_in(&work, name)).map_err(failed("write to", &work))?;
        let transfer = Transfer { from: &source, to: &live, preserved: &layout.preserved };
        let estimate = script.check(transfer, Some(notes)).await?;
        let mut needed = estimate.written;
        if layout.snapshot.is_none() {
            needed = needed.without(estimate.freed);
        }
        let reserve_mib =
            if volume.backing().is_in_place() { layout.room.share_reserve_mib() } else { RESERVE_MIB };
        demands
            .add(&layout.mount.device, Demand { path: live.clone(), room: layout.room, needed, reserve_mib });
        // The present files are kept in a snapshot, or else beside the relative shares.
        let kept_in = match (is_kept, &layout.snapshot) {
            (true, None) => &work,
            (false, _) if has_data => &vm_shares,
            _ => return Ok(()),
        };
        demands.add_at(kept_in, self.check_copy(&live, kept_in, &layout.preserved).await?)
    }

    /// What a copy of a share needs in one of the daemon's directories.
    async fn check_copy(
        &self,
        from: &Path,
        directory: &Path,
        preserved: &BTreeSet<String>,
    ) -> Result<Amount, CopyError> {
        let empty = directory.join(".check");
        make_dir(directory, &empty)?;
        let estimate = self.volumes.script.check(Transfer { from, to: &empty, preserved }, None).await;
        remove(&empty)?;
        Ok(estimate?.written)
    }
}
