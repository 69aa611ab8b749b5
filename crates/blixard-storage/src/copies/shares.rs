//! The copies of shares that hold state. In a work directory or a snapshot, each is one of these:
//!
//! ```text
//! <volume>.frozen    names a snapshot of ZFS or btrfs, which is destroyed with the last hard link to this file
//! <volume>.files/    the files themselves; `<volume>.partial/` until they are complete
//! ```

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use blixard_core::data::state::Image;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::hypervisor::HypervisorError;
use blixard_core::ports::mirror::InPause;
use blixard_model::codec::HasBacking;
use blixard_model::{VmId, VolumeName};
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;

use super::install::lost_marker;
use super::{DiskCopies, file};
use crate::disk::{failed, make_dir, names, read_json, remove, sync, write_json};
use crate::places::{
    Claimed, Layout, Purpose, Transfer, check_origin, create_vm_shares_dir, free_replaced_path, has_data,
    refused, short_hash,
};
use crate::register::Register;

const FROZEN: &str = "frozen";
const FILES: &str = "files";
const PARTIAL: &str = "partial";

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
    /// Whether a backup is restored into it. Set only from state machine version 12.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_writable: bool,
}

impl Frozen {
    fn of(layout: &Layout, record: &Path) -> Option<Self> {
        let source = layout.snapshot.clone()?;
        Some(Self {
            id: format!("blixard-{}", short_hash(&record.to_string_lossy())),
            mount: layout.mount.point.clone(),
            subvolume: source.subvolume,
            path: source.path,
            window: Vec::new(),
            is_writable: false,
        })
    }
}

/// The snapshots that are still to be taken, each with the path of its record.
pub(super) type Pending = Vec<(PathBuf, Frozen)>;

/// The files of a copy, readable until [`DiskCopies::close`] or its removal.
pub(super) struct Opened {
    pub(super) path: PathBuf,
    pub(super) mount: Option<String>,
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

/// Whether the copy of a share has been made, and not only begun.
pub(super) fn is_complete(dir: &Path, volume: &VolumeName) -> bool {
    files_in(dir, volume).exists()
        || read_json::<Frozen>(&record_in(dir, volume)).is_some_and(|frozen| !frozen.window.is_empty())
}

/// What the check of a restore has learned about a share's files.
pub(super) fn notes_in(work: &Path, volume: &VolumeName) -> PathBuf {
    work.join(format!("{volume}.notes"))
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
        for (name, volume) in shares_of(job) {
            let live = self.volumes.share_path(&job.vm, name, volume);
            let register = Register::read(&self.volumes.state_dir, &job.vm)?;
            let is_managed = !volume.backing().is_in_place();
            if register.get(name).is_none_or(|entry| entry.instance != volume.instance)
                || is_managed && !live.exists()
            {
                return Err(CopyError::Missing { volume: name.clone(), path: live.display().to_string() });
            }
            check_origin(&self.volumes.state_dir, &register, &job.vm, name)?;
            let layout = self.volumes.script.layout(&live).await?;
            if attached.contains(name) && layout.snapshot.is_none() {
                return Err(CopyError::NotFreezable { path: live.display().to_string() });
            }
            pending.extend(self.begin_share(&live, &layout, &self.work_dir(job), name).await?);
        }
        Ok(pending)
    }

    async fn begin_share(
        &self,
        live: &Path,
        layout: &Layout,
        dir: &Path,
        name: &VolumeName,
    ) -> Result<Pending, CopyError> {
        let planned = Self::plan_snapshot(layout, dir, name)?;
        if planned.is_none() {
            self.copy_files(live, layout, &files_in(dir, name)).await?;
        }
        Ok(planned.into_iter().collect())
    }

    /// Writes the record of a snapshot before it is taken, so that a crash leaves none behind.
    pub(super) fn plan_snapshot(
        layout: &Layout,
        dir: &Path,
        name: &VolumeName,
    ) -> Result<Option<(PathBuf, Frozen)>, CopyError> {
        let record = record_in(dir, name);
        let Some(frozen) = Frozen::of(layout, &record) else { return Ok(None) };
        write_json(&record, &frozen).map_err(failed("write", &record))?;
        Ok(Some((record, frozen)))
    }

    /// Makes the copy of a share in `dir` a writable snapshot of it.
    pub(super) async fn branch(
        &self,
        layout: &Layout,
        dir: &Path,
        name: &VolumeName,
    ) -> Result<(), CopyError> {
        let record = record_in(dir, name);
        let Some(frozen) = Frozen::of(layout, &record) else { return Ok(()) };
        let frozen = Frozen { is_writable: true, ..frozen };
        write_json(&record, &frozen).map_err(failed("write", &record))?;
        self.volumes.script.on_host(&["branch", &frozen.mount, &frozen.subvolume, &frozen.id]).await?;
        Ok(())
    }

    /// The copy gets its name only when it is complete.
    async fn copy_files(&self, from: &Path, layout: &Layout, to: &Path) -> Result<(), CopyError> {
        let partial = to.with_extension(PARTIAL);
        self.volumes.script.remove(&partial).await?;
        fs::create_dir(&partial).map_err(failed("create", &partial))?;
        let transfer = Transfer { from, to: &partial, preserved: &layout.preserved };
        file::within_space(&partial, async { Ok(self.volumes.script.copy(transfer).await?) }).await?;
        fs::rename(&partial, to).map_err(failed("rename", &partial))?;
        to.parent().map_or(Ok(()), sync)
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
        self.freeze_at(pending, |instant| async move {
            match pause {
                Some((vm, count)) => self.mirrors.seal(self.guest(vm), count, Some(instant)).await,
                None => instant.await.map_err(|error| HypervisorError::Failed { reason: error.to_string() }),
            }
        })
        .await
    }

    /// Prepares the snapshots, and lets `choose` run the work that takes them.
    pub(super) async fn freeze_at<Chosen: Future<Output = Result<(), HypervisorError>>>(
        &self,
        pending: Pending,
        choose: impl FnOnce(InPause) -> Chosen,
    ) -> Result<(), CopyError> {
        if pending.is_empty() {
            return Ok(choose(Box::pin(async { Ok(()) })).await?);
        }
        let broken = failed("snapshot a share for", &self.root());
        let (mut socket, other) = UnixStream::pair().map_err(&broken)?;
        let other = other.into_std().map_err(&broken)?;
        other.set_nonblocking(false).map_err(&broken)?;
        let mut words = vec!["freeze"];
        for (_, frozen) in &pending {
            words.extend([&frozen.mount, &frozen.subvolume, &frozen.id].map(String::as_str));
        }
        let control = async {
            socket.read_u8().await.map_err(&broken)?;
            let instant: InPause = Box::pin(async move {
                socket.write_u8(b'\n').await?;
                socket.read_u8().await.map(drop)
            });
            Ok::<_, CopyError>(choose(instant).await?)
        };
        let (times, sealed) =
            tokio::join!(self.volumes.script.with_input(&words, Some(other.into())), control);
        let window: Vec<i64> = times?.iter().filter_map(|line| line.parse().ok()).collect();
        sealed?;
        pending.into_iter().try_for_each(|(record, frozen)| {
            write_json(&record, &Frozen { window: window.clone(), ..frozen })
                .map_err(failed("write", &record))
        })
    }

    /// `user` tells simultaneous readers apart.
    pub(super) async fn open_share(
        &self,
        dir: &Path,
        name: &VolumeName,
        user: &str,
    ) -> Result<Opened, CopyError> {
        if let Some(Frozen { id, mount, path, is_writable, .. }) = read_json(&record_in(dir, name)) {
            let access = if is_writable { "rw" } else { "ro" };
            let at = self.volumes.script.on_host(&["attach", &mount, &id, user, access]).await?.concat();
            return Ok(Opened { path: format!("{at}{path}").into(), mount: Some(at) });
        }
        let path = files_in(dir, name);
        if !path.exists() {
            return Err(CopyError::Missing { volume: name.clone(), path: dir.display().to_string() });
        }
        Ok(Opened { path, mount: None })
    }

    /// Opens a share in the job's work directory.
    pub(super) async fn open_work_share(&self, job: &Job, name: &VolumeName) -> Result<Opened, CopyError> {
        self.open_share(&self.work_dir(job), name, &job.order.key.to_string()).await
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
                let _releasing = self.releasing.lock().await;
                fs::hard_link(record_in(from, stored), record_in(&work, name))
                    .map_err(failed("write to", &work))?;
            } else {
                let [from, to] =
                    [files_in(from, stored), files_in(&work, name)].map(|path| path.display().to_string());
                self.volumes.script.on_host(&["duplicate", &from, &to]).await?;
            }
            // A snapshot that another program has destroyed must fail the restore before its commit.
            self.close(self.open_work_share(job, name).await?).await;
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

    pub(super) async fn release_one(&self, path: &Path) -> Result<(), CopyError> {
        if path.extension().is_some_and(|end| end == FILES || end == PARTIAL) {
            self.volumes.script.remove(path).await?;
        } else if is_share_copy(path)
            && let Some(Frozen { id, mount, .. }) = read_json(path)
        {
            let _releasing = self.releasing.lock().await;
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
        (name, share): (&VolumeName, &Image),
        kept: Option<&Path>,
    ) -> Result<(), CopyError> {
        let (work, script) = (self.work_dir(job), &self.volumes.script);
        let [is_kept, is_done] = ["kept", "installed"].map(|step| work.join(format!("{name}.{step}")));
        if is_done.exists() {
            return Ok(());
        }
        let live = self.volumes.share_path(vm, name, share);
        let vm_shares = create_vm_shares_dir(&self.volumes.state_dir, vm)?;
        let claimed = if share.backing().is_in_place() {
            if *vm != job.vm {
                return Err(refused(&share.image, "it belongs to another VM").into());
            }
            self.volumes.claim(vm, name, &share.image, Purpose::Restore { had_data: kept.is_some() }).await?
        } else {
            let is_recognized =
                live.exists() && !Register::read(&self.volumes.state_dir, vm)?.is_replaced(name, &live);
            Claimed { has_data: has_data(&live), is_recognized }
        };
        if let Some(dir) = kept {
            make_dir(&self.root(), dir)?;
            if !claimed.is_recognized && !is_kept.exists() {
                write_json(&lost_marker(dir, name), &()).map_err(failed("write to", dir))?;
            }
        }
        if !share.backing().is_in_place() && !live.exists() {
            script.on_path("create", &live).await?;
        }
        let layout = script.layout(&live).await?;
        if !is_kept.exists() {
            match kept {
                // An empty directory in the place of lost data is no copy of the volume.
                Some(dir) if claimed.has_data || !lost_marker(dir, name).exists() => {
                    for unfinished in [record_in(dir, name), files_in(dir, name)] {
                        self.release_one(&unfinished).await?;
                    }
                    self.freeze(self.begin_share(&live, &layout, dir, name).await?, None).await?;
                }
                None if claimed.has_data => {
                    let path = free_replaced_path(&vm_shares.join(format!("{name}.new")));
                    self.copy_files(&live, &layout, &path).await?;
                    tracing::warn!(kept = %path.display(), "a restore replaces the files of a directory, which are kept");
                }
                _ => {}
            }
            write_json(&is_kept, &()).map_err(failed("write to", &work))?;
        }
        let source = self.open_work_share(job, name).await?;
        let transfer = Transfer { from: &source.path, to: &live, preserved: &layout.preserved };
        script.restore(transfer, File::open(notes_in(&work, name)).ok()).await?;
        self.close(source).await;
        write_json(&is_done, &()).map_err(failed("write to", &work))
    }
}
