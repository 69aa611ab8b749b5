//! Chooses where restic restores the shares of a backup.
//!
//! On ZFS and btrfs that is a writable snapshot of the share, in which restic downloads and writes only what differs.
//! Otherwise it is the work directory, which needs room for all files.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use blixard_core::ports::copies::{CopyError, Job};
use blixard_model::VolumeName;
use blixard_model::codec::HasBacking;

use super::manifest::Manifest;
use crate::DiskCopies;
use crate::copies::shares::{record_in, shares_of};
use crate::disk::failed;
use crate::import::RESERVE_MIB;
use crate::places::{ADMIN_SNAPSHOTS, Amount, Attributes, Purpose, Room, refused};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Staging {
    BesideShares,
    InWorkDirectory,
}

/// A writable snapshot of a share.
#[derive(Clone)]
pub(super) struct StagedShare {
    /// The share's name in the backup.
    pub(super) stored_name: VolumeName,
    pub(super) snapshot: PathBuf,
    share: PathBuf,
    is_absolute: bool,
}

impl StagedShare {
    /// Fails before the download takes the last space from the running guest.
    pub(super) fn check_room(&self) -> Result<(), CopyError> {
        let room = Room::at(&self.snapshot).map_err(failed("inspect", &self.share))?;
        let reserve_mib = if self.is_absolute { room.share_reserve_mib() } else { RESERVE_MIB };
        room.check(&self.share, Amount::default(), reserve_mib)
    }
}

/// Refuses a restore that would lose attributes without an error. Returns a warning if that cannot be known.
///
/// `needed` is `None` for a backup of release 0.3.0. `staged` is what the download's file system supports.
fn check_attributes(
    needed: Option<Attributes>,
    (download, staged): (&Path, Attributes),
    (share, supported): (&Path, Attributes),
) -> Result<Option<String>, CopyError> {
    let lacks = |path: &Path, kind, remedy: &str| {
        let reason =
            format!("its file system has no {kind}, so the restored files would lose theirs; {remedy}");
        refused(&path.to_string_lossy(), reason)
    };
    if let Some(kind) = needed.and_then(|needed| needed.lacking_in(supported)) {
        return Err(lacks(share, kind, "turn them on, as with `zfs set acltype=posix xattr=sa`").into());
    }
    if let Some(kind) = needed.unwrap_or(supported).lacking_in(staged) {
        return Err(lacks(download, kind, "turn them on, or mount another file system there").into());
    }
    let unknown = if needed.is_none() { Attributes::ALL.lacking_in(supported) } else { None };
    Ok(unknown.map(|kind| {
        format!("the file system of {} has no {kind}, so any in this older backup are lost", share.display())
    }))
}

impl DiskCopies {
    /// Checks what can be known before the download, and makes the snapshots. Returns a warning.
    pub(super) async fn stage_shares(
        &self,
        job: &Job,
        manifest: &Manifest,
        replaced: &BTreeSet<VolumeName>,
        staging: Staging,
    ) -> Result<Option<String>, CopyError> {
        let work = self.work_dir(job);
        let mut warning = None;
        for (name, volume) in shares_of(job) {
            let Some(stored) = manifest.shares.get(job.order.stored_name(name)) else { continue };
            let live = self.volumes.share_path(&job.vm, name, volume);
            if volume.backing().is_in_place() {
                let purpose = Purpose::Restore { had_data: replaced.contains(name) };
                self.volumes.claim(&job.vm, name, &volume.image, purpose).await?;
            }
            let layout = self.volumes.script.layout(&live).await?;
            let can_branch = staging == Staging::BesideShares
                && layout.snapshot.is_some()
                && (volume.backing().is_in_place() || live.exists());
            let staged = if can_branch { layout.attributes } else { Attributes::supported_at(&work) };
            let found =
                check_attributes(stored.attributes, (&self.root(), staged), (&live, layout.attributes))?;
            warning = warning.or(found);
            if can_branch {
                self.branch(&layout, &work, name).await?;
                let snapshot = self.open_work_share(job, name).await?.path;
                // A clone hides its `.zfs`, which cannot be removed.
                if layout.preserved.contains(ADMIN_SNAPSHOTS) {
                    self.volumes.script.remove(&snapshot.join(ADMIN_SNAPSHOTS)).await?;
                }
                self.volumes.script.seed(&snapshot).await?;
            }
        }
        Ok(warning)
    }

    pub(super) async fn staged_shares(&self, job: &Job) -> Result<Vec<StagedShare>, CopyError> {
        let work = self.work_dir(job);
        let mut staged = Vec::new();
        for (name, volume) in shares_of(job).filter(|(name, _)| record_in(&work, name).exists()) {
            staged.push(StagedShare {
                stored_name: job.order.stored_name(name).clone(),
                snapshot: self.open_work_share(job, name).await?.path,
                share: self.volumes.share_path(&job.vm, name, volume),
                is_absolute: volume.backing().is_in_place(),
            });
        }
        Ok(staged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn attributes_are_never_lost_silently() {
        let plain = Attributes { acls: false, user: true };
        let check = |needed, staged, supported| {
            check_attributes(needed, (Path::new("/copies"), staged), (Path::new("/tank"), supported))
                .map_or_else(|error| error.to_string(), Option::unwrap_or_default)
        };
        assert_eq!(check(Some(plain), plain, plain), "");
        let refusal = check(Some(Attributes::ALL), Attributes::ALL, plain);
        assert!(refusal.starts_with("cannot use /tank: its file system has no ACLs"));
        assert!(check(Some(Attributes::ALL), plain, Attributes::ALL).starts_with("cannot use /copies"));
        assert!(check(None, plain, Attributes::ALL).starts_with("cannot use /copies"));
        assert!(check(None, plain, plain).ends_with("in this older backup are lost"));
    }
}
