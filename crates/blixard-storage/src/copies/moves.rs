//! A host's part in the move of a VM. The source drives it, and the target answers its calls.
//!
//! The target writes to registered images in the VM's directory, so the commit needs no further step on the host.

mod chunks;
mod offer;
mod source;
mod target;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::data::state::MoveMethod;
use blixard_core::fencing::assignment::data::{Step, WorkKey};
use blixard_core::model::Creation;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::copies::{CopyError, Job};
use blixard_core::ports::hypervisor::HypervisorError;
use blixard_core::ports::moves::{MoveTarget, Moves, Transfer};
use blixard_core::ports::volumes::IMPORT_SUFFIX;
use blixard_model::{FailureReason, Sha256Hash, VmId};

use super::{DiskCopies, unformatted};
use crate::VmVolumes;
use crate::disk::{blocking, remove};

/// A file in a VM's directory of copies that names the move which may have paused its guest.
const MARKER: &str = "moving";
const RELEASE_DELAY: Duration = Duration::from_secs(1);

fn failure(reason: impl Into<String>) -> CopyError {
    CopyError::Move { reason: FailureReason::other(reason) }
}

#[async_trait]
impl Moves for DiskCopies {
    fn offer(&self, job: Job) -> Arc<dyn MoveTarget> {
        Arc::new(offer::Offer::new(self, job))
    }

    async fn fetch(&self, job: Job, source: Arc<dyn MoveTarget>) -> Result<(), CopyError> {
        offer::fetch(self, &job, &*source).await
    }

    fn transfer(&self, job: Job, target: Arc<dyn MoveTarget>) -> Box<dyn Transfer> {
        Box::new(source::SendingHost::new(self.clone(), job, target))
    }

    fn receive(&self, job: Job) -> (Arc<dyn MoveTarget>, BoxFuture<'static, CopyError>) {
        let dir = self.guest(&job.vm).directory;
        let full = async move {
            let Err(error) = super::file::within_space::<!>(dir.as_ref(), std::future::pending()).await;
            error
        };
        let is_empty = job.order.volumes.is_empty();
        let full: BoxFuture<'_, _> = if is_empty { Box::pin(std::future::pending()) } else { Box::pin(full) };
        (Arc::new(target::Target::new(self.clone(), job)), full)
    }
}

fn part_of(job: &Job) -> Result<&blixard_core::fencing::assignment::data::Transfer, CopyError> {
    match &job.order.step {
        Some(Step::Transfer(part) | Step::Receive(part)) => Ok(part),
        _ => Err(failure("the operation is not a move")),
    }
}

impl DiskCopies {
    /// Creates the empty images of a VM that moves here. Older images of its volumes are set aside.
    pub(super) async fn reserve(&self, job: &Job) -> Result<(), CopyError> {
        let images =
            job.order.volumes.iter().map(|(name, image)| unformatted(name, image, Creation::Reserved));
        self.volumes.settle_stopped(&job.vm, |_, _| Ok(true)).await?;
        let (vm, images): (_, Vec<_>) = (job.vm.clone(), images.collect());
        let reserved = self.volumes.with_vm_lock(&job.vm, move |state_dir| {
            let mut work = VmVolumes::open(state_dir, vm)?;
            for waiting in images.iter().map(|image| format!("{}{IMPORT_SUFFIX}", image.name)) {
                if work.vm_dir.exists(&waiting)? {
                    let path = work.vm_dir.path_of(&waiting);
                    let reason =
                        format!("the imported disk {path} on the target would replace the volume; remove it");
                    return Ok(Err(failure(reason)));
                }
            }
            work.clear_conflicts(&images)?;
            work.prepare(&images).map(|_| Ok(()))
        });
        reserved.await?
    }

    /// Resumes a guest that another move than `kept` has paused. Nothing else may happen to the VM before that.
    pub(super) async fn release_guest(&self, vm: &VmId, kept: Option<WorkKey>) -> Result<(), CopyError> {
        let marker = self.dir_of(vm).join(MARKER);
        let Ok(owner) = tokio::fs::read_to_string(&marker).await else { return Ok(()) };
        if kept.is_some_and(|key| key.to_string() == owner) {
            return Ok(());
        }
        while let Err(error @ HypervisorError::Failed { .. }) = self.migrations.release(self.guest(vm)).await
        {
            tracing::warn!(%vm, %error, "cannot resume the guest of a move that has ended; retrying");
            tokio::time::sleep(RELEASE_DELAY).await;
        }
        blocking(move || remove(&marker)).await
    }
}

/// Empty unless the move is live.
async fn cpu_limits(copies: &DiskCopies, job: &Job) -> Result<Vec<Sha256Hash>, CopyError> {
    if part_of(job)?.method != MoveMethod::Live {
        return Ok(Vec::new());
    }
    let limits = copies.migrations.cpu_limits(copies.guest(&job.vm)).await?;
    Ok(limits.iter().map(|limit| Sha256Hash::of(limit.as_bytes())).collect())
}
