//! A machine's part in moves: hypervisors that wait or are paused, and a copy that takes a random time.
//!
//! A volume holds one number, which its guest raises at every step of the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::data::backups::ListedBackup;
use blixard_core::data::state::{FoundVolume, Images, MoveMethod, OperationPhase, SnapshotKey};
use blixard_core::fencing::assignment::data::{Step, WorkKey};
use blixard_core::model::Creation;
use blixard_core::model::command::PhaseResult;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::copies::{
    BackupQuery, Copies, CopyError, ImageReader, Job, ProgressSink, RepositoryAccess,
};
use blixard_core::ports::hypervisor::{Hypervisor, HypervisorError, Pause, RunningGuest};
use blixard_core::ports::moves::{MoveCall, MoveStream, MoveTarget, Moves, Pace, Transfer};
use blixard_core::ports::volumes::{ImageOrigin, VolumeImage, Volumes as _};
use blixard_fakes::volumes::contract::Fixture as _;
use blixard_model::{Epoch, NodeId, Sha256Hash, VmId};

use super::SimMachine;
use crate::profile::BrokenRule;

/// Why the hypervisor of an epoch does not execute its guest.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Halt {
    Reserved,
    /// This move has paused it.
    Sealed(WorkKey),
}

#[derive(Clone)]
pub(crate) struct Mover {
    pub(crate) machine: SimMachine,
    pub(crate) machines: Arc<BTreeMap<NodeId, SimMachine>>,
}

fn failure<T>(reason: &str) -> Result<T, CopyError> {
    Err(CopyError::Move { reason: reason.into() })
}

fn unused<T: Send + 'static>() -> BoxFuture<'static, Result<T, CopyError>> {
    Box::pin(ready(failure("the simulation has no such call")))
}

impl SimMachine {
    fn halt_of(&self, vm: &VmId) -> Option<(Epoch, Halt)> {
        self.state().halted.get(vm).copied()
    }

    fn resume(&self, vm: &VmId) {
        self.state().halted.remove(vm);
        let running = self.running().into_iter().filter(|run| run.vm == *vm);
        self.state().resumed.extend(running);
    }
}

#[async_trait]
impl Hypervisor for Mover {
    async fn pause_of(&self, _: RunningGuest) -> Result<Option<Pause>, HypervisorError> {
        Err(HypervisorError::NoSocket)
    }

    async fn resume(&self, _: RunningGuest) -> Result<(), HypervisorError> {
        Err(HypervisorError::NoSocket)
    }

    async fn activate(&self, guest: RunningGuest) -> Result<bool, HypervisorError> {
        let is_reserved = matches!(self.machine.halt_of(&guest.vm), Some((_, Halt::Reserved)));
        if is_reserved {
            self.machine.resume(&guest.vm);
        }
        Ok(is_reserved)
    }
}

#[async_trait]
impl Copies for Mover {
    async fn run(&self, job: Job) -> Result<PhaseResult, CopyError> {
        let images = job.order.volumes.into_iter().map(|(name, image)| VolumeImage {
            name,
            image: image.image,
            size_mib: image.size_mib,
            origin: ImageOrigin::Local { instance: image.instance, made: Creation::Reserved },
            fs_type: None,
            label: None,
            is_9p: false,
            may_have_overlay: false,
        });
        self.machine.volumes().prepare(job.vm, None, images.collect()).await?;
        Ok(PhaseResult::default())
    }

    async fn tidy(&self, vm: VmId, kept: Option<WorkKey>, _: bool) -> Result<(), CopyError> {
        if matches!(self.machine.halt_of(&vm), Some((_, Halt::Sealed(key))) if Some(key) != kept) {
            self.machine.resume(&vm);
        }
        Ok(())
    }

    async fn grow(&self, _: blixard_model::VolumeId, _: String, _: u64) -> Result<(), CopyError> {
        Err(CopyError::NoSocket)
    }

    async fn vms(&self) -> BTreeSet<VmId> {
        self.machine.state().halted.keys().cloned().collect()
    }

    async fn open(&self, _: Job) -> Result<Box<dyn ImageReader>, CopyError> {
        unused().await
    }

    async fn delete_snapshot(&self, _: VmId, _: SnapshotKey) -> Result<(), CopyError> {
        unused().await
    }

    async fn inventory(&self) -> Vec<FoundVolume> {
        Vec::new()
    }

    async fn query_backups(
        &self,
        _: RepositoryAccess,
        _: BackupQuery,
    ) -> Result<Vec<ListedBackup>, CopyError> {
        unused().await
    }

    async fn read_secrets(&self, _: RepositoryAccess, _: String) -> Result<Vec<u8>, CopyError> {
        std::future::pending().await
    }

    async fn read_backup(&self, _: RepositoryAccess, _: String) -> Result<Images, CopyError> {
        unused().await
    }
}

#[async_trait]
impl Moves for Mover {
    fn offer(&self, job: Job) -> Arc<dyn MoveTarget> {
        self.receive(job).0
    }

    async fn fetch(&self, _: Job, _: Arc<dyn MoveTarget>) -> Result<(), CopyError> {
        Err(CopyError::Move { reason: "the simulation has no copies between VMs".into() })
    }

    fn transfer(&self, job: Job, _: Arc<dyn MoveTarget>) -> Box<dyn Transfer> {
        Box::new(Source { mover: self.clone(), job })
    }

    fn receive(&self, _: Job) -> (Arc<dyn MoveTarget>, BoxFuture<'static, CopyError>) {
        (Arc::new(self.clone()), Box::pin(std::future::pending()))
    }
}

/// The source writes to the target's machine itself.
#[async_trait]
impl MoveTarget for Mover {
    async fn call(&self, _: MoveCall, _: Vec<u8>) -> Result<Vec<Sha256Hash>, CopyError> {
        unused().await
    }

    async fn connect(&self, _: MoveStream) -> Result<std::os::fd::OwnedFd, CopyError> {
        unused().await
    }
}

#[async_trait]
impl Pace for Mover {
    async fn pace(&self, _: usize) {}
}

struct Source {
    mover: Mover,
    job: Job,
}

impl Source {
    fn step(&self, phase: OperationPhase) -> Result<(), CopyError> {
        let (Mover { machine, machines }, vm) = (&self.mover, &self.job.vm);
        let Some(Step::Transfer(part)) = &self.job.order.step else { return failure("no move") };
        let Some(target) = machines.get(&part.peer) else { return failure("no target") };
        if machine.0.rng.chance(50) {
            return failure("the link is down");
        }
        let is_last = part.method.transfer_phases().last() == Some(&phase);
        if is_last && let Some(epoch) = part.epoch {
            if !machine.running().iter().any(|run| (&run.vm, run.epoch) == (vm, epoch)) {
                return failure("the hypervisor has exited");
            }
            machine.state().halted.insert(vm.clone(), (epoch, Halt::Sealed(self.job.order.key)));
        }
        if part.method == MoveMethod::Live && !matches!(target.halt_of(vm), Some((_, Halt::Reserved))) {
            return failure("the target's hypervisor does not wait");
        }
        if is_last && machine.state().broken == Some(BrokenRule::SealsStaleCopy) {
            return Ok(());
        }
        for image in self.job.order.volumes.values() {
            let [Some(source), Some(_)] = [machine, target].map(|host| host.volumes().read(vm, &image.image))
            else {
                return failure("an image is missing");
            };
            target.volumes().write(vm, &image.image, &source.text);
        }
        Ok(())
    }
}

#[async_trait]
impl Transfer for Source {
    async fn run(&mut self, phase: OperationPhase, _: ProgressSink) -> Result<PhaseResult, CopyError> {
        let rng = &self.mover.machine.0.rng;
        tokio::time::sleep(rng.millis(1, 200)).await;
        self.step(phase)?;
        tokio::time::sleep(rng.millis(1, 200)).await;
        Ok(PhaseResult::default())
    }

    async fn check_sealed(&mut self) -> Result<(), CopyError> {
        let halt = self.mover.machine.halt_of(&self.job.vm).map(|(_, halt)| halt);
        let is_sealed = halt == Some(Halt::Sealed(self.job.order.key));
        if is_sealed { Ok(()) } else { failure("the guest has restarted") }
    }
}
