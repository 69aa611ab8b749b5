//! A machine's part in moves: hypervisors that wait or are paused, and a copy that takes a random time.
//!
//! A volume holds one number, which its guest raises at every step of the simulation.

use std::collections::{BTreeMap, BTreeSet};
use std::future::ready;
use std::sync::Arc;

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
    Err(CopyError::Move { reason: reason.to_owned() })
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

impl Hypervisor for Mover {
    fn pause_of(&self, _: RunningGuest) -> BoxFuture<'_, Result<Option<Pause>, HypervisorError>> {
        Box::pin(ready(Err(HypervisorError::NoSocket)))
    }

    fn resume(&self, _: RunningGuest) -> BoxFuture<'_, Result<(), HypervisorError>> {
        Box::pin(ready(Err(HypervisorError::NoSocket)))
    }

    fn activate(&self, guest: RunningGuest) -> BoxFuture<'_, Result<bool, HypervisorError>> {
        let is_reserved = matches!(self.machine.halt_of(&guest.vm), Some((_, Halt::Reserved)));
        if is_reserved {
            self.machine.resume(&guest.vm);
        }
        Box::pin(ready(Ok(is_reserved)))
    }
}

impl Copies for Mover {
    fn run(&self, job: Job) -> BoxFuture<'_, Result<PhaseResult, CopyError>> {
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
        Box::pin(async move {
            self.machine.volumes().prepare(job.vm, None, images.collect()).await?;
            Ok(PhaseResult::default())
        })
    }

    fn tidy(&self, vm: VmId, kept: Option<WorkKey>, _: bool) -> BoxFuture<'_, Result<(), CopyError>> {
        if matches!(self.machine.halt_of(&vm), Some((_, Halt::Sealed(key))) if Some(key) != kept) {
            self.machine.resume(&vm);
        }
        Box::pin(ready(Ok(())))
    }

    fn grow(&self, _: blixard_model::VolumeId, _: String, _: u64) -> BoxFuture<'_, Result<(), CopyError>> {
        Box::pin(async { Err(CopyError::NoSocket) })
    }

    fn vms(&self) -> BoxFuture<'_, BTreeSet<VmId>> {
        Box::pin(ready(self.machine.state().halted.keys().cloned().collect()))
    }

    fn open(&self, _: Job) -> BoxFuture<'_, Result<Box<dyn ImageReader>, CopyError>> {
        unused()
    }

    fn delete_snapshot(&self, _: VmId, _: SnapshotKey) -> BoxFuture<'_, Result<(), CopyError>> {
        unused()
    }

    fn inventory(&self) -> BoxFuture<'_, Vec<FoundVolume>> {
        Box::pin(async { Vec::new() })
    }

    fn query_backups(
        &self,
        _: RepositoryAccess,
        _: BackupQuery,
    ) -> BoxFuture<'_, Result<Vec<ListedBackup>, CopyError>> {
        unused()
    }

    fn read_secrets(&self, _: RepositoryAccess, _: String) -> BoxFuture<'_, Result<Vec<u8>, CopyError>> {
        Box::pin(std::future::pending())
    }

    fn read_backup(&self, _: RepositoryAccess, _: String) -> BoxFuture<'_, Result<Images, CopyError>> {
        unused()
    }
}

impl Moves for Mover {
    fn offer(&self, job: Job) -> Arc<dyn MoveTarget> {
        self.receive(job).0
    }

    fn fetch(&self, _: Job, _: Arc<dyn MoveTarget>) -> BoxFuture<'_, Result<(), CopyError>> {
        Box::pin(async {
            Err(CopyError::Move { reason: "the simulation has no copies between VMs".to_owned() })
        })
    }

    fn transfer(&self, job: Job, _: Arc<dyn MoveTarget>) -> Box<dyn Transfer> {
        Box::new(Source { mover: self.clone(), job })
    }

    fn receive(&self, _: Job) -> (Arc<dyn MoveTarget>, BoxFuture<'static, CopyError>) {
        (Arc::new(self.clone()), Box::pin(std::future::pending()))
    }
}

/// The source writes to the target's machine itself.
impl MoveTarget for Mover {
    fn call(&self, _: MoveCall, _: Vec<u8>) -> BoxFuture<'_, Result<Vec<Sha256Hash>, CopyError>> {
        unused()
    }

    fn connect(&self, _: MoveStream) -> BoxFuture<'_, Result<std::os::fd::OwnedFd, CopyError>> {
        unused()
    }
}

impl Pace for Mover {
    fn pace(&self, _: usize) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }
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
        if let Some(epoch) = part.epoch.filter(|_| is_last) {
            if !machine.running().iter().any(|run| (&run.vm, run.epoch) == (vm, epoch)) {
                return failure("the hypervisor has exited");
            }
            machine.state().halted.insert(vm.clone(), (epoch, Halt::Sealed(self.job.order.key)));
        }
        if part.method == MoveMethod::Live && !matches!(target.halt_of(vm), Some((_, Halt::Reserved))) {
            return failure("the target's hypervisor does not wait");
        }
        let is_mirrored = !is_last || machine.state().broken != Some(BrokenRule::SealsStaleCopy);
        for image in self.job.order.volumes.values().filter(|_| is_mirrored) {
            let [Some(source), Some(_)] = [machine, target].map(|host| host.volumes().read(vm, &image.image))
            else {
                return failure("an image is missing");
            };
            target.volumes().write(vm, &image.image, &source.text);
        }
        Ok(())
    }
}

impl Transfer for Source {
    fn run(
        &mut self,
        phase: OperationPhase,
        _: ProgressSink,
    ) -> BoxFuture<'_, Result<PhaseResult, CopyError>> {
        Box::pin(async move {
            let rng = &self.mover.machine.0.rng;
            tokio::time::sleep(rng.millis(1, 200)).await;
            self.step(phase)?;
            tokio::time::sleep(rng.millis(1, 200)).await;
            Ok(PhaseResult::default())
        })
    }

    fn check_sealed(&mut self) -> BoxFuture<'_, Result<(), CopyError>> {
        let halt = self.mover.machine.halt_of(&self.job.vm).map(|(_, halt)| halt);
        let is_sealed = halt == Some(Halt::Sealed(self.job.order.key));
        Box::pin(ready(if is_sealed { Ok(()) } else { failure("the guest has restarted") }))
    }
}
