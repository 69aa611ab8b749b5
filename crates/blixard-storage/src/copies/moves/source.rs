//! The source of a move: copies the images, compares them with the target's, and pauses the guest.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::data::state::{MoveMethod, OperationPhase};
use blixard_core::host::convergence::{FIRST_PAUSE_MS, allowed_pause_ms};
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::copies::{CopyError, Job, ProgressSink};
use blixard_core::ports::hypervisor::{HypervisorError, RunningGuest};
use blixard_core::ports::migration::GuestState;
use blixard_core::ports::mirror::{MirrorScope, MirrorSpeed, MirrorTarget};
use blixard_core::ports::moves::{MoveCall, MoveStream, MoveTarget, Transfer};
use blixard_model::{FailureCause, FailureReason, VolumeName};
use futures_util::future::try_join_all;
use futures_util::{TryStreamExt as _, stream};
use tokio::time::{Instant, sleep};

use super::chunks::Chunks;
use super::{MARKER, cpu_limits, failure, part_of};
use crate::copies::file::CHUNK_BYTES;
use crate::copies::{DiskCopies, capture};
use crate::disk::{blocking, failed, make_dir, remove};
use crate::places::check_origin;
use crate::register::Register;

const WRITES_AT_ONCE: usize = 4;
/// The chunks of one comparison. The longer it takes, the more of them the guest changes meanwhile.
const BATCH: usize = 32;
/// How often the chunks that differ are compared again while the guest runs.
const ROUNDS: usize = 5;
/// The most chunks that are left for the comparison in the guest's pause.
const CHANGING_MAX: usize = 256;
const STALL_TIMEOUT: Duration = Duration::from_mins(1);
const SHUTDOWN_POLL: Duration = Duration::from_millis(25);

pub(super) struct SendingHost {
    copies: DiskCopies,
    job: Job,
    target: Arc<dyn MoveTarget>,
    images: BTreeMap<VolumeName, Arc<Chunks>>,
    /// The chunks that have differed in every comparison so far.
    changing: BTreeMap<VolumeName, Vec<u64>>,
}

#[async_trait]
impl Transfer for SendingHost {
    async fn run(&mut self, phase: OperationPhase, progress: ProgressSink) -> Result<PhaseResult, CopyError> {
        let mut result = PhaseResult::default();
        match phase {
            OperationPhase::Copying => self.copy(&progress).await?,
            OperationPhase::Verifying => self.verify(&progress).await?,
            OperationPhase::Migrating => result.downtime_ms = Some(self.migrate(&progress).await?),
            _ => self.await_shutdown().await?,
        }
        if part_of(&self.job)?.method.transfer_phases().last() == Some(&phase) {
            self.target.call(MoveCall::Confirm, Vec::new()).await?;
        }
        Ok(result)
    }

    async fn check_sealed(&mut self) -> Result<(), CopyError> {
        match self.copies.migrations.state(self.guest()).await {
            Ok(GuestState::Halted) => Ok(()),
            _ => Err(failure("the guest has resumed or restarted after the copy")),
        }
    }
}

fn hypervisor(error: HypervisorError) -> CopyError {
    match error {
        HypervisorError::NoSocket => failure("the VM's hypervisor has exited"),
        HypervisorError::NoDisk { .. } => failure(format!("cannot move the running guest: {error}")),
        HypervisorError::Failed { reason } => failure(format!("cannot move the running guest: {reason}")),
    }
}

/// A failure that decides the method of the next move.
fn decisive(cause: FailureCause, detail: &str) -> CopyError {
    CopyError::Move { reason: FailureReason::new(cause, cause.words() + detail) }
}

fn unmirrored(error: HypervisorError) -> CopyError {
    let why = match &error {
        HypervisorError::NoSocket => "its hypervisor has no QMP socket".to_owned(),
        HypervisorError::NoDisk { .. } => error.to_string(),
        HypervisorError::Failed { .. } => return error.into(),
    };
    decisive(FailureCause::NoLiveCopy, &format!(": {why}; another move stops it for the copy"))
}

impl SendingHost {
    pub(super) fn new(copies: DiskCopies, job: Job, target: Arc<dyn MoveTarget>) -> Self {
        Self { copies, job, target, images: BTreeMap::new(), changing: BTreeMap::new() }
    }

    fn guest(&self) -> RunningGuest {
        self.copies.guest(&self.job.vm)
    }

    async fn copy(&mut self, progress: &ProgressSink) -> Result<(), CopyError> {
        self.copies.prepare_sources(&self.job).await?;
        self.open().await?;
        let attached = &part_of(&self.job)?.attached;
        let (mut sizes, mut allocated_bytes) = (BTreeMap::new(), 0);
        for (name, image) in &self.images {
            let (size, allocated) = image.sizes()?;
            sizes.insert(name.clone(), size);
            allocated_bytes += allocated;
        }
        let limits = cpu_limits(&self.copies, &self.job).await?;
        let theirs =
            self.target.call(MoveCall::Begin { sizes: sizes.clone(), allocated_bytes }, Vec::new()).await?;
        // QEMU only warns about a missing feature, and the guest would crash when it uses that.
        if theirs.iter().any(|limit| !limits.contains(limit)) {
            let remedy = "; choose an older `microvm.cpu`, or move it with `--restart`";
            return Err(decisive(FailureCause::CpuDiffers, remedy));
        }
        let (mut done, total) = (0, sizes.values().sum());
        for (name, size) in sizes.iter().filter(|(name, _)| !attached.contains(*name)) {
            self.send(name, |offset| progress(done + offset, total)).await?;
            done += size;
        }
        if attached.is_empty() {
            return Ok(());
        }
        let volumes = self.job.order.volumes.iter().filter(|(name, _)| attached.contains(*name));
        let mirrors = volumes.map(async |(name, image)| {
            let socket = self.target.connect(MoveStream::Volume(name.clone())).await?;
            let scope = MirrorScope::Everything;
            Ok::<_, CopyError>(MirrorTarget { image: image.image.clone(), socket, scope })
        });
        let mirrors: Vec<_> = mirrors.collect();
        self.copies.mirrors.start(self.guest(), try_join_all(mirrors).await?).await.map_err(unmirrored)?;
        self.copies.catch_up(&self.job, attached.len(), MirrorSpeed::Full, progress).await
    }

    /// Opens the images, and records that the hypervisor must be cleaned up if the move ends early.
    async fn open(&mut self) -> Result<(), CopyError> {
        let (copies, vm, order) = (self.copies.clone(), self.job.vm.clone(), self.job.order.clone());
        let is_running = part_of(&self.job)?.method != MoveMethod::Offline;
        self.images = blocking(move || {
            let dir = copies.dir_of(&vm);
            if is_running {
                make_dir(&copies.root(), &dir)?;
                for marker in [MARKER, capture::MARKER].map(|name| dir.join(name)) {
                    std::fs::write(&marker, order.key.to_string()).map_err(failed("create", &marker))?;
                }
            }
            let state_dir = &copies.volumes.state_dir;
            let register = Register::read(state_dir, &vm)?;
            for name in order.volumes.keys() {
                check_origin(state_dir, &register, &vm, name)?;
            }
            let open = |name, image| Chunks::open(state_dir, &vm, name, image).map(Arc::new);
            order.volumes.iter().map(|(name, image)| Ok((name.clone(), open(name, image)?))).collect()
        })
        .await?;
        Ok(())
    }

    fn image(&self, name: &VolumeName) -> Result<&Arc<Chunks>, CopyError> {
        self.images.get(name).ok_or_else(|| failure(format!("volume {name} is not open")))
    }

    /// Copies an image that nothing writes to.
    async fn send(&self, name: &VolumeName, progress: impl Fn(u64) + Sync) -> Result<(), CopyError> {
        let (image, progress) = (self.image(name)?, &progress);
        let chunks = stream::try_unfold(0, move |from| async move {
            let found = image.with("read", move |image| image.next(from)).await?;
            Ok(found.map(|(chunk, data)| ((chunk, data), chunk + 1)))
        });
        let write = |(chunk, data)| async move {
            progress(chunk * CHUNK_BYTES);
            self.target.call(MoveCall::Write { volume: name.clone(), chunk }, data).await.map(drop)
        };
        chunks.try_for_each_concurrent(WRITES_AT_ONCE, write).await
    }

    /// Reads chunks on both hosts at the same time, and returns those that differ.
    async fn differing(&self, name: &VolumeName, chunks: &[u64]) -> Result<Vec<u64>, CopyError> {
        let mut differing = Vec::new();
        for batch in chunks.chunks(BATCH) {
            let owned_batch = batch.to_vec();
            let call = MoveCall::Digests { volume: name.clone(), chunks: batch.to_vec() };
            let (ours, theirs) = tokio::try_join!(
                self.image(name)?.with("read", move |image| image.digests(&owned_batch)),
                self.target.call(call, Vec::new())
            )?;
            let differs = |(index, _): &(usize, &u64)| ours.get(*index) != theirs.get(*index);
            differing.extend(batch.iter().enumerate().filter(differs).map(|(_, chunk)| chunk));
        }
        Ok(differing)
    }

    /// Compares every chunk. One that is equal once stays so, because the mirror repeats each later write or fails.
    async fn verify(&mut self, progress: &ProgressSink) -> Result<(), CopyError> {
        let mut counts = Vec::new();
        for (name, image) in &self.images {
            counts.push((name.clone(), image.sizes()?.0.div_ceil(CHUNK_BYTES)));
        }
        let (mut done, total) = (0, counts.iter().map(|(_, count)| count * CHUNK_BYTES).sum());
        for (name, count) in counts {
            let mut changing = Vec::new();
            for first in (0..count).step_by(BATCH) {
                let mut batch: Vec<u64> = (first..count).take(BATCH).collect();
                done += batch.len() as u64 * CHUNK_BYTES;
                for _ in 0..ROUNDS {
                    batch = self.differing(&name, &batch).await?;
                }
                changing.extend(batch);
                progress(done, total);
                if changing.len() > CHANGING_MAX {
                    return Err(differs(&name));
                }
            }
            self.changing.insert(name, changing);
        }
        let part = part_of(&self.job)?;
        if !part.attached.is_empty() {
            self.copies.mirrors.progress(self.guest(), part.attached.len(), MirrorSpeed::Full).await?;
        }
        match part.method {
            MoveMethod::Offline => self.seal().await,
            MoveMethod::Restart => self.copies.migrations.halt(self.guest(), false).await.map_err(hypervisor),
            MoveMethod::Live => Ok(()),
        }
    }

    /// Completes the copy of a guest that does not execute.
    async fn seal(&self) -> Result<(), CopyError> {
        if let count @ 1.. = part_of(&self.job)?.attached.len() {
            self.copies.mirrors.seal(self.guest(), count, None).await?;
            let marker = self.copies.dir_of(&self.job.vm).join(capture::MARKER);
            blocking(move || remove(&marker)).await?;
        }
        for (name, chunks) in &self.changing {
            if !self.differing(name, chunks).await?.is_empty() {
                return Err(differs(name));
            }
        }
        Ok(())
    }

    /// The host agent asks the guest to shut down, and kills it if it does not.
    async fn await_shutdown(&self) -> Result<(), CopyError> {
        let migrations = &self.copies.migrations;
        if !part_of(&self.job)?.can_shutdown {
            migrations.halt(self.guest(), true).await.map_err(hypervisor)?;
        }
        loop {
            match migrations.state(self.guest()).await {
                Ok(GuestState::Halted) => return self.seal().await,
                // The request for the shutdown uses the same socket. If the guest is killed, the move ends.
                Ok(_) | Err(_) => sleep(SHUTDOWN_POLL).await,
            }
        }
    }

    async fn migrate(&self, progress: &ProgressSink) -> Result<u64, CopyError> {
        let migrations = &self.copies.migrations;
        let memory = self.target.connect(MoveStream::Memory).await?;
        migrations.send(self.guest(), memory).await.map_err(hypervisor)?;
        let (mut sent_bytes, mut moved) = (0, Instant::now());
        let (mut throttled, mut allowed_ms) = (None, FIRST_PAUSE_MS);
        loop {
            let found = migrations.progress(self.guest()).await.map_err(hypervisor)?;
            progress(found.total_bytes.saturating_sub(found.remaining_bytes), found.total_bytes);
            if found.is_paused {
                break;
            }
            throttled = throttled.or(found.is_throttled.then(Instant::now));
            let throttled_ms = throttled.map_or(0, |since| since.elapsed().as_secs() * 1000);
            let pause_ms = allowed_pause_ms(found, throttled_ms).ok_or_else(|| {
                failure("the guest changes its memory faster than it can be sent; move it with `--restart`")
            })?;
            if pause_ms > allowed_ms {
                tracing::info!(vm = %self.job.vm, pause_ms, "allowing a longer pause for a live move");
                migrations.allow_pause(self.guest(), pause_ms).await.map_err(hypervisor)?;
                allowed_ms = pause_ms;
            }
            if found.sent_bytes != sent_bytes {
                (sent_bytes, moved) = (found.sent_bytes, Instant::now());
            } else if moved.elapsed() > STALL_TIMEOUT {
                return Err(failure(format!("no memory was sent for {} s", STALL_TIMEOUT.as_secs())));
            }
        }
        self.seal().await?;
        migrations.complete(self.guest()).await.map_err(hypervisor)
    }
}

fn differs(volume: &VolumeName) -> CopyError {
    failure(format!("the copy of volume {volume} differs from its source; check the disks of both hosts"))
}
