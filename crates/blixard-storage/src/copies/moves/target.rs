//! The target of a move: answers the source's calls.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::data::state::MoveMethod;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::migration::GuestState;
use blixard_core::ports::moves::{MoveCall, MoveStream, MoveTarget};
use blixard_model::{Sha256Hash, VolumeName, chain};
use futures_util::future::try_join_all;
use parking_lot::Mutex;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::chunks::Chunks;
use super::{cpu_limits, failure, part_of};
use crate::copies::{DiskCopies, file, qemu};
use crate::disk::{blocking, failed, make_dir, set_mode};

/// How long the hypervisor may take to start, and to load the last of the memory.
const HYPERVISOR_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Written chunks are synced after this many, so that they fill no page cache.
const SYNC_CHUNKS: u64 = 32;

pub(super) struct Target {
    copies: DiskCopies,
    job: Job,
    /// Set by the first call. A source that repeats it has lost track of the copy.
    images: OnceCell<BTreeMap<VolumeName, Arc<Chunks>>>,
    servers: Mutex<JoinSet<()>>,
}

#[async_trait]
impl MoveTarget for Target {
    async fn call(&self, call: MoveCall, data: Vec<u8>) -> Result<Vec<Sha256Hash>, CopyError> {
        match call {
            MoveCall::Begin { sizes, allocated_bytes } => {
                self.begin(sizes, allocated_bytes).await?;
                return cpu_limits(&self.copies, &self.job).await;
            }
            MoveCall::Write { volume, chunk } => {
                let write = move |image: &Chunks| {
                    image.write(chunk, &data)?;
                    if chunk % SYNC_CHUNKS == 0 {
                        file::flush(&image.file)?;
                    }
                    Ok(())
                };
                self.image(&volume)?.with("write", write).await?;
            }
            MoveCall::Digests { volume, chunks } => {
                return self.image(&volume)?.with("read", move |image| image.digests(&chunks)).await;
            }
            MoveCall::Confirm => {
                let images = self.images.get().ok_or_else(|| failure("the target has received nothing"))?;
                let synced = images.values().map(|image| image.with("sync", |image| image.file.sync_all()));
                let synced: Vec<_> = synced.collect();
                tokio::try_join!(try_join_all(synced), self.await_hypervisor(GuestState::Halted))?;
            }
        }
        Ok(Vec::new())
    }

    async fn connect(&self, stream: MoveStream) -> Result<OwnedFd, CopyError> {
        let MoveStream::Volume(volume) = stream else {
            let (local_end, hypervisor) = UnixStream::pair().map_err(|error| failure(error.to_string()))?;
            self.copies.migrations.receive(self.copies.guest(&self.job.vm), hypervisor.into()).await?;
            return Ok(local_end.into());
        };
        self.serve(&volume).await
    }
}

impl Target {
    pub(super) fn new(copies: DiskCopies, job: Job) -> Self {
        Self { copies, job, images: OnceCell::new(), servers: Mutex::default() }
    }

    fn image(&self, name: &VolumeName) -> Result<&Arc<Chunks>, CopyError> {
        let found = self.images.get().and_then(|images| images.get(name));
        found.ok_or_else(|| failure(format!("the target expects no volume {name}")))
    }

    async fn begin(&self, sizes: BTreeMap<VolumeName, u64>, allocated_bytes: u64) -> Result<(), CopyError> {
        if self.images.initialized() || !sizes.keys().eq(self.job.order.volumes.keys()) {
            return Err(failure("the source and the target disagree about the move"));
        }
        self.await_hypervisor(GuestState::Incoming).await?;
        let (state_dir, vm, volumes) =
            (self.copies.volumes.state_dir.clone(), self.job.vm.clone(), self.job.order.volumes.clone());
        let images = blocking(move || {
            let mut images = BTreeMap::new();
            for ((name, image), size) in volumes.into_iter().zip(sizes.into_values()) {
                let image = Chunks::open(&state_dir, &vm, &name, &image)?;
                // The start of the waiting hypervisor has formatted the ephemeral volumes.
                let resized = image.file.set_len(0).and_then(|()| image.file.set_len(size));
                resized.map_err(failed("resize", &image.path))?;
                file::check_space(image.path.parent().unwrap_or(&state_dir), allocated_bytes)?;
                images.insert(name, Arc::new(image));
            }
            Ok(images)
        });
        self.images.set(images.await?).map_err(|_| failure("the source has begun twice"))
    }

    /// Waits until the hypervisor of a live move is in this state.
    async fn await_hypervisor(&self, wanted: GuestState) -> Result<(), CopyError> {
        let (started, mut delay) = (Instant::now(), POLL_INTERVAL);
        while part_of(&self.job)?.method == MoveMethod::Live {
            match self.copies.migrations.state(self.copies.guest(&self.job.vm)).await {
                Ok(state) if state == wanted => break,
                Ok(GuestState::Active | GuestState::Halted) => {
                    return Err(failure(
                        "the VM's runner does not pass `$BLIXARD_QEMU_ARGS` to QEMU; move it with `--restart`",
                    ));
                }
                Err(error) if started.elapsed() > HYPERVISOR_TIMEOUT => {
                    return Err(failure(error.to_string()));
                }
                Ok(_) if started.elapsed() > HYPERVISOR_TIMEOUT => {
                    return Err(failure("the hypervisor has not loaded the guest's memory"));
                }
                Ok(_) | Err(_) => sleep(delay).await,
            }
            delay = delay * 9 / 8;
        }
        Ok(())
    }

    async fn serve(&self, volume: &VolumeName) -> Result<OwnedFd, CopyError> {
        let (image, programs) = (Arc::clone(self.image(volume)?), self.copies.programs.clone());
        let (root, dir) = (self.copies.root(), self.copies.work_dir(&self.job).join(volume.as_str()));
        let dir = blocking(move || make_dir(&root, &dir).and_then(|()| set_mode(&dir, 0o777)).map(|()| dir))
            .await?;
        let (sender, mut ended) = tokio::sync::oneshot::channel();
        let (served, vm) = (qemu::Served::new(&image.file, &image.path, dir)?, self.job.vm.clone());
        let server = served.server(programs)?;
        self.servers.lock().spawn(async move {
            let warn =
                |error: &CopyError| tracing::warn!(%vm, error = chain(error), "cannot receive a volume");
            drop(sender.send(server.await.inspect_err(warn)));
        });
        tokio::select! {
            connected = served.connect() => connected,
            ended = &mut ended => Err(ended.ok().and_then(Result::err).unwrap_or_else(|| failure("qemu-nbd has exited"))),
        }
    }
}
