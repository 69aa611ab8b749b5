//! The copies of shares that hold state. In a work directory or a snapshot, each is one of these:
//!
//! ```text
//! <volume>.frozen    names a snapshot of ZFS or btrfs, which is destroyed with the last hard link to this file
//! <volume>.files/    the files themselves
//! ```

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::model::data::Image;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::mirror::InPause;
use blixard_model::Backing;
use blixard_model::codec::HasBacking;
use blixard_types::{VmId, VolumeName};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::{DiskCopies, file};
use crate::disk::{failed, make_dir, names, read_json, remove, sync, write_json};
use crate::places::{make_home, refused, replaced, short_hash};
use crate::register::Register;

const FROZEN: &str = "frozen";
const FILES: &str = "files";

#[derive(Serialize, Deserialize)]
pub(super) struct Frozen {
    id: String,
    /// A mount point of the file system. Unlike a device's name, it survives a reboot.
    mount: String,
    subvolume: String,
    /// The share's path in the snapshot.
    path: String,
    /// The seconds in which the snapshot began and ended.
    pub(super) window: Vec<i64>,
}

/// The snapshots that are still to be taken, each with the path of its record.
pub(super) type Pending = Vec<(PathBuf, Frozen)>;

/// The files of a copy, readable until [`DiskCopies::close`] or its removal.
pub(super) struct Opened {
    pub(super) path: PathBuf,
    mount: Option<String>,
}

pub(super) fn files_in(dir: &Path, volume: &VolumeName) -> PathBuf {
    dir.join(format!("{volume}.{FILES}"))
}

pub(super) fn record_in(dir: &Path, volume: &VolumeName) -> PathBuf {
    dir.join(format!("{volume}.{FROZEN}"))
}

pub(super) fn has_share(dir: &Path, volume: &VolumeName) -> bool {
    files_in(dir, volume).exists() || record_in(dir, volume).exists()
}

pub(super) fn is_share_copy(path: &Path) -> bool {
    path.extension().is_some_and(|end| end == FROZEN || end == FILES)
}

pub(super) fn shares_of(job: &Job) -> impl Iterator<Item = (&VolumeName, &Image)> {
    job.order.volumes.iter().filter(|(_, volume)| volume.backing().is_directory())
}

impl DiskCopies {
    /// Copies the shares that cannot be frozen, and returns the others.
    pub(super) async fn begin_shares(
        &self,
        job: &Job,
        attached: &BTreeSet<VolumeName>,
    ) -> Result<Pending, CopyError> {
        let mut pending = Pending::new();
        for (name, Image { image, instance, .. }) in shares_of(job) {
            let live = self.volumes.share_path(&job.vm, name, image, *instance);
            if Register::read(&self.volumes.state_dir, &job.vm)?
                .get(name)
                .is_none_or(|own| own.instance != *instance)
            {
                return Err(CopyError::Missing { volume: name.clone(), path: live.display().to_string() });
            }
            if Backing::decode(image).is_in_place() {
                self.volumes.claim(&job.vm, name, image, true).await?;
            }
            pending
                .extend(self.begin_share(&live, &self.work_dir(job), name, attached.contains(name)).await?);
        }
        Ok(pending)
    }

    async fn begin_share(
        &self,
        live: &Path,
        dir: &Path,
        name: &VolumeName,
        is_used: bool,
    ) -> Result<Pending, CopyError> {
        match <[String; 3]>::try_from(self.volumes.script.on_path("inspect", live).await?) {
            Ok([mount, subvolume, path]) => {
                let record = record_in(dir, name);
                let id = format!("blixard-{}", short_hash(&record.to_string_lossy()));
                let frozen = Frozen { id, mount, subvolume, path, window: Vec::new() };
                // The record comes first, so that a crash leaves no snapshot behind.
                write_json(&record, &frozen).map_err(failed("write", &record))?;
                Ok(vec![(record, frozen)])
            }
            Err(_) if is_used => Err(CopyError::NotFreezable { path: live.display().to_string() }),
            Err(_) => self.copy_files(live, &files_in(dir, name)).await.map(|()| Pending::new()),
        }
    }

    async fn copy_files(&self, from: &Path, to: &Path) -> Result<(), CopyError> {
        fs::create_dir(to).map_err(failed("create", to))?;
        file::within_space(to, async { Ok(self.volumes.script.between("copy", from, to).await?) }).await
    }

    /// Takes the snapshots. With `pause`, that is at the instant at which this many of the VM's mirrors end.
    pub(super) async fn freeze(
        &self,
        pending: Pending,
        pause: Option<(&VmId, usize)>,
    ) -> Result<(), CopyError> {
        if pending.is_empty() {
            return Ok(());
        }
        let broken = failed("snapshot a share for", &self.root());
        let (mut socket, other) = UnixStream::pair().map_err(&broken)?;
        let other =
            other.into_std().and_then(|own| own.set_nonblocking(false).map(|()| own)).map_err(&broken)?;
        let mut words = vec!["freeze"];
        for (_, own) in &pending {
            words.extend([&own.mount, &own.subvolume, &own.id].map(String::as_str));
        }
        let control = async {
            socket.read_u8().await.map_err(&broken)?;
            let instant: InPause = Box::pin(async move {
                socket.write_u8(b'\n').await?;
                socket.read_u8().await.map(drop)
            });
            match pause {
                Some((vm, count)) => Ok(self.mirrors.seal(self.guest(vm), count, Some(instant)).await?),
                None => instant.await.map_err(&broken),
            }
        };
        let (times, sealed) =
            tokio::join!(self.volumes.script.with_input(&words, Some(other.into())), control);
        let window: Vec<i64> = times?.iter().filter_map(|line| line.parse().ok()).collect();
        sealed?;
        pending.into_iter().try_for_each(|(record, own)| {
            write_json(&record, &Frozen { window: window.clone(), ..own }).map_err(failed("write", &record))
        })
    }

    /// `user` tells simultaneous readers apart.
    pub(super) async fn open_share(
        &self,
        dir: &Path,
        name: &VolumeName,
        user: &str,
    ) -> Result<Opened, CopyError> {
        if let Some(Frozen { id, mount, path, .. }) = read_json(&record_in(dir, name)) {
            let at = self.volumes.script.on_host(&["attach", &mount, &id, user]).await?.concat();
            return Ok(Opened { path: format!("{at}{path}").into(), mount: Some(at) });
        }
        let missing = || CopyError::Missing { volume: name.clone(), path: dir.display().to_string() };
        Some(Opened { path: files_in(dir, name), mount: None })
            .filter(|own| own.path.exists())
            .ok_or_else(missing)
    }

    pub(super) async fn close(&self, opened: Opened) {
        if let Some(mount) = opened.mount
            && let Err(error) = self.volumes.script.on_host(&["detach", &mount]).await
        {
            tracing::warn!(%error, "cannot unmount the snapshot of a share");
        }
    }

    /// Gives the work directory the shares of another copy, without copying their data.
    pub(super) async fn link_shares(&self, job: &Job, from: &Path) -> Result<(), CopyError> {
        for (name, _) in shares_of(job) {
            let (stored, work) = (job.order.stored_name(name), self.work_dir(job));
            if record_in(from, stored).exists() {
                let _alone = self.releasing.lock().await;
                fs::hard_link(record_in(from, stored), record_in(&work, name))
                    .map_err(failed("write to", &work))?;
            } else {
                let [from, to] =
                    [files_in(from, stored), files_in(&work, name)].map(|path| path.display().to_string());
                self.volumes.script.on_host(&["duplicate", &from, &to]).await?;
            }
            // A snapshot that another program has destroyed must fail the restore before its commit.
            self.close(self.open_share(&work, name, &job.order.key.to_string()).await?).await;
        }
        Ok(())
    }

    /// Removes the shares in a work directory or a snapshot.
    pub(super) async fn release(&self, dir: &Path) -> Result<(), CopyError> {
        for name in names(dir)? {
            self.release_one(&dir.join(name)).await?;
        }
        Ok(())
    }

    async fn release_one(&self, path: &Path) -> Result<(), CopyError> {
        if path.extension().is_some_and(|end| end == FILES) {
            self.volumes.script.remove(path).await?;
        } else if is_share_copy(path)
            && let Some(Frozen { id, mount, .. }) = read_json(path)
        {
            let _alone = self.releasing.lock().await;
            if fs::metadata(path).is_ok_and(|found| found.nlink() == 1) {
                self.volumes.script.on_host(&["destroy", &mount, &id]).await?;
            }
            remove(path)?;
        }
        Ok(())
    }

    /// Gives a share of a VM that does not run the files in the work directory. `kept` is the snapshot for its present ones.
    pub(super) async fn install_share(
        &self,
        job: &Job,
        vm: &VmId,
        (name, own): (&VolumeName, &Image),
        kept: Option<&Path>,
    ) -> Result<(), CopyError> {
        let (work, script) = (self.work_dir(job), &self.volumes.script);
        let [is_kept, is_done] = ["kept", "installed"].map(|step| work.join(format!("{name}.{step}")));
        if is_done.exists() {
            return Ok(());
        }
        let live = self.volumes.share_path(vm, name, &own.image, own.instance);
        let home = make_home(&self.volumes.state_dir, vm)?;
        let has_data = if own.backing().is_in_place() {
            if *vm != job.vm {
                return Err(refused(&own.image, "it belongs to another VM").into());
            }
            self.volumes.claim(vm, name, &own.image, kept.is_some()).await?
        } else {
            if !live.exists() {
                script.on_path("create", &live).await?;
            }
            !names(&live)?.is_empty()
        };
        script.on_path("inspect", &live).await?;
        if !is_kept.exists() {
            if let Some(dir) = kept {
                make_dir(&self.root(), dir)?;
                for unfinished in [record_in(dir, name), files_in(dir, name)] {
                    self.release_one(&unfinished).await?;
                }
                self.freeze(self.begin_share(&live, dir, name, false).await?, None).await?;
            } else if has_data {
                let new = home.join(format!("{name}.new"));
                script.remove(&new).await?;
                self.copy_files(&live, &new).await?;
                let path = replaced(&new);
                fs::rename(&new, &path).map_err(failed("rename", &new)).and_then(|()| sync(&home))?;
                tracing::warn!(kept = %path.display(), "a restore replaces the files of a directory, which are kept");
            }
            write_json(&is_kept, &()).map_err(failed("write to", &work))?;
        }
        let source = self.open_share(&work, name, &job.order.key.to_string()).await?;
        script.between("restore", &source.path, &live).await?;
        self.close(source).await;
        write_json(&is_done, &()).map_err(failed("write to", &work))
    }
}
