//! Copies a VM's own images from one instant.
//!
//! A running guest's hypervisor mirrors each disk to a confined `qemu-nbd`. With reflinks it mirrors only the new
//! writes, while the daemon clones the rest. A mirror writes its source first, so either order gives the same data.

use std::collections::BTreeSet;
use std::fs::File;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::data::state::Image;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::copies::{CopyError, Job, ProgressSink};
use blixard_core::ports::hypervisor::HypervisorError;
use blixard_core::ports::mirror::{MirrorProgress, MirrorScope, MirrorSpeed, MirrorTarget};
use blixard_core::ports::volumes::VolumeError;
use blixard_model::codec::HasBacking;
use blixard_model::{VmId, VolumeName};
use futures_util::future::try_join_all;
use tokio::time::Instant;

use super::backup::qcow2;
use super::file::{self, Pair};
use super::{DiskCopies, deferred, image_in, qemu};
use crate::disk::{blocking, failed, remove};
use crate::image::VmDir;
use crate::places::check_origin;
use crate::register::{Kind, Register};

/// A file in a VM's directory of copies that exists while its hypervisor may have mirrors.
pub(super) const MARKER: &str = "mirrors";
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(250);
/// A hung target would also hang the guest's writes.
const STALL_TIMEOUT: Duration = Duration::from_mins(1);

/// The path of an image in its VM's directory, and its copy.
pub(super) type Disk = (String, Arc<Pair>);

const CANNOT_CLONE: &str = "clone";

/// Fails unless the register has this instance of the volume, and the image has all of its data.
pub(super) fn open_image(
    state_dir: &Path,
    vm: &VmId,
    name: &VolumeName,
    image: &Image,
) -> Result<File, CopyError> {
    crate::overlay::check_merged(&VmDir::make(state_dir, vm)?, name)?;
    open_registered(state_dir, vm, name, image)
}

/// The image, which may have an overlay. `None` if it is missing, or has been replaced.
pub(super) fn open_unless_lost(
    state_dir: &Path,
    vm: &VmId,
    name: &VolumeName,
    image: &Image,
) -> Result<Option<File>, CopyError> {
    match open_registered(state_dir, vm, name, image) {
        Err(CopyError::Missing { .. } | CopyError::Volume(VolumeError::Lost { .. })) => Ok(None),
        opened => opened.map(Some),
    }
}

fn open_registered(state_dir: &Path, vm: &VmId, name: &VolumeName, image: &Image) -> Result<File, CopyError> {
    let (vm_dir, register) = (VmDir::make(state_dir, vm)?, Register::read(state_dir, vm)?);
    let is_own =
        register.get(name).is_some_and(|entry| entry.kind == Kind::Local && entry.instance == image.instance);
    let missing = || CopyError::Missing { volume: name.clone(), path: vm_dir.path_of(&image.image) };
    if !is_own {
        return Err(missing());
    }
    check_origin(state_dir, &register, vm, name)?;
    vm_dir.open(&image.image)?.ok_or_else(missing)
}

impl DiskCopies {
    pub(super) async fn capture(&self, job: &Job, attached: &BTreeSet<VolumeName>) -> Result<(), CopyError> {
        if let Some(pauses) = self.pauses_for(job, attached).await {
            return self.capture_paused(job, attached, pauses).await;
        }
        match self.capture_once(job, attached, true).await {
            // ZFS refuses to clone blocks that it has not written yet.
            Err(CopyError::Volume(VolumeError::Disk { action: CANNOT_CLONE, .. })) => {
                self.capture_once(job, attached, false).await
            }
            result => result,
        }
    }

    async fn capture_once(
        &self,
        job: &Job,
        attached: &BTreeSet<VolumeName>,
        may_clone: bool,
    ) -> Result<(), CopyError> {
        let work = self.fresh_work_dir(job).await?;
        let mut shares = self.begin_shares(job, attached).await?;
        // One share has one instant by itself.
        if attached.len() <= 1 {
            self.freeze(std::mem::take(&mut shares), None).await?;
        }
        let in_ceph = self.capture_rbd(job, &work, attached).await?;
        let (vm, mut volumes, dir, attached) =
            (job.vm.clone(), job.order.volumes.clone(), work.clone(), attached.clone());
        volumes.retain(|name, volume| !job.order.rbd.contains_key(name) && !volume.backing().is_directory());
        let may_clone = may_clone && in_ceph.is_empty();
        let state_dir = self.volumes.state_dir.clone();
        let defers_copy = job.order.defers_copy;
        let (live, idle, clones) = blocking(move || {
            let (mut live, mut idle, mut allocated, mut clones) = (in_ceph, Vec::new(), 0, may_clone);
            for (name, image) in volumes {
                let source = open_image(&state_dir, &vm, &name, &image)?;
                let pair = Pair::new(source, &image_in(&dir, &name))?;
                let can_defer = defers_copy && pair.size <= qcow2::SIZE_MAX;
                if can_defer && !attached.contains(&name) && !pair.can_clone() {
                    deferred::defer(&dir, &name, &image)?;
                    deferred::reserve_space(&dir);
                    continue;
                }
                allocated += pair.allocated;
                clones = clones && pair.can_clone();
                if attached.contains(&name) {
                    live.push((image.image, Arc::new(pair)));
                } else {
                    idle.push(pair);
                }
            }
            file::check_space(&dir, if clones { 0 } else { allocated })?;
            Ok((live, idle, clones))
        })
        .await?;
        file::copy_all(idle, Arc::clone(&job.progress)).await?;
        if live.is_empty() {
            return self.freeze(shares, Some((&job.vm, 0))).await;
        }
        let marker = self.dir_of(&job.vm).join(MARKER);
        tokio::fs::write(&marker, "").await.map_err(failed("create", &marker))?;
        let scope = if clones { MirrorScope::NewWrites } else { MirrorScope::Everything };
        file::within_space(&work, self.mirror(job, &work, &live, scope, shares)).await?;
        blocking(move || remove(&marker)).await
    }

    async fn mirror(
        &self,
        job: &Job,
        work: &Path,
        disks: &[Disk],
        scope: MirrorScope,
        shares: super::shares::Pending,
    ) -> Result<(), CopyError> {
        let (mut servers, mut connections) = (Vec::new(), Vec::new());
        for (_, pair) in disks {
            let (server, connection) = qemu::serve(&self.programs, work, &pair.path)?;
            servers.push(server);
            connections.push(connection);
        }
        let mirrored = async {
            let sockets = try_join_all(connections).await?;
            let target =
                |((image, _), socket): (&Disk, _)| MirrorTarget { image: image.clone(), socket, scope };
            let targets: Vec<_> = disks.iter().zip(sockets).map(target).collect();
            let guest = self.guest(&job.vm);
            self.mirrors.start(guest.clone(), targets).await?;
            let mut progress = Arc::clone(&job.progress);
            if scope == MirrorScope::NewWrites {
                let pairs: Vec<_> = disks.iter().map(|(_, pair)| Arc::clone(pair)).collect();
                let step =
                    |pair: &Pair, offset| pair.clone_from(offset).map_err(failed(CANNOT_CLONE, &pair.path));
                file::in_steps(&pairs, &progress, step).await?;
                progress = Arc::new(|_, _| ());
            }
            self.catch_up(job, disks.len(), MirrorSpeed::Half, &progress).await?;
            if shares.is_empty() {
                Ok(self.mirrors.seal(guest, disks.len(), None).await?)
            } else {
                self.freeze(shares, Some((&job.vm, disks.len()))).await
            }
        };
        // Each server exits when the hypervisor disconnects, after it has written everything.
        tokio::try_join!(try_join_all(servers), mirrored).map(drop)
    }

    pub(super) async fn catch_up(
        &self,
        job: &Job,
        count: usize,
        speed: MirrorSpeed,
        report: &ProgressSink,
    ) -> Result<(), CopyError> {
        await_ready(report, || self.mirrors.progress(self.guest(&job.vm), count, speed)).await
    }
}

pub(super) async fn await_ready<'a>(
    report: &ProgressSink,
    poll: impl Fn() -> BoxFuture<'a, Result<MirrorProgress, HypervisorError>>,
) -> Result<(), CopyError> {
    let (mut delay, mut done_bytes, mut moved) = (POLL_INTERVAL, 0, Instant::now());
    loop {
        let progress = poll().await?;
        report(progress.done_bytes, progress.total_bytes);
        if progress.is_ready {
            return Ok(());
        }
        if progress.done_bytes != done_bytes {
            (done_bytes, moved) = (progress.done_bytes, Instant::now());
        } else if moved.elapsed() > STALL_TIMEOUT {
            let reason = format!("it has made no progress for {} s", STALL_TIMEOUT.as_secs());
            return Err(CopyError::Mirror { reason });
        }
        tokio::time::sleep(delay).await;
        delay = (delay * 2).min(POLL_INTERVAL_MAX);
    }
}
