//! Tests failed starts, with fakes for all ports.

use std::assert_matches;
use std::sync::Arc;

use blixard_core::host::reconcile::Exit;
use blixard_core::ports::units::UnitError;
use blixard_fakes::devices::contract::DISK;
use blixard_fakes::nix::FakeNix;
use blixard_fakes::units::{FakeUnits, Operation, UnitCall};
use blixard_fakes::volumes::FakeVolumes;
use blixard_model::VmId;
use futures_util::FutureExt;

use super::cleanup::clean;
use super::start::start;
use super::*;
use crate::epoch_tombstone;
use crate::fixture::{host, order};

fn no_credential() -> UnitError {
    UnitError::NoCredential { name: "key".to_owned(), file: "/etc/blixard/credentials/key".to_owned() }
}

#[tokio::test]
async fn host_failure_leaves_no_new_volume() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    for epoch in 1..=3 {
        units.fail_next(Operation::Start, no_credential());
        let outcome = start(host.clone(), vm.clone(), order(epoch, epoch)).await;
        let Outcome::Ended(ended) = outcome else { panic!("{outcome:?}") };
        assert_eq!(ended.exit, Exit::HostFailed, "{}", ended.reason);
        assert_eq!(volumes.files(&vm), [""; 0]);
    }
}

#[tokio::test]
async fn possibly_used_volume_survives_failed_start() {
    let job =
        |result: &str| UnitError::Job { action: "start", unit: "db".to_owned(), result: result.to_owned() };
    let unreachable_systemd = || UnitError::Unreachable { reason: "the connection is closed".to_owned() };
    // The volume is kept if an earlier placement reserved it or the VM may have run. After a host failure, the servers
    // would forget a volume that this placement reserved.
    for (error, instance, exit) in [
        (no_credential(), 1, Exit::HostFailed),
        (unreachable_systemd(), 1, Exit::HostFailed),
        (unreachable_systemd(), 2, Exit::Failed),
        (job("timeout"), 1, Exit::Failed),
        (job("timeout"), 2, Exit::Failed),
        (job("dependency"), 1, Exit::HostFailed),
        (job("dependency"), 2, Exit::Failed),
        (UnitError::Companion { units: vec!["net".to_owned()] }, 1, Exit::HostFailed),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
        let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
        units.fail_next(Operation::Start, error);
        let outcome = start(host, vm.clone(), order(2, instance)).await;
        let Outcome::Ended(ended) = outcome else { panic!("{outcome:?}") };
        assert_eq!(ended.exit, exit, "{} of {instance}", ended.reason);
        assert_eq!(volumes.files(&vm), ["data.img"]);
    }
}

#[tokio::test]
async fn volume_of_cancelled_start_is_not_forgotten() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let cancelled = order(1, 1);
    cancelled.cancel.cancel();
    let outcome = start(host.clone(), vm.clone(), cancelled).await;
    assert_matches!(outcome, Outcome::Stopped);
    units.fail_next(Operation::Start, no_credential());
    let outcome = start(host, vm.clone(), order(1, 1)).await;
    let Outcome::Ended(ended) = outcome else { panic!("{outcome:?}") };
    assert_eq!((ended.exit, volumes.files(&vm).len()), (Exit::Failed, 1), "{}", ended.reason);
}

#[tokio::test]
async fn failed_fetch_does_not_end_epoch() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let outcome = fetch::fetch(host.clone(), vm.clone(), Epoch(1), order(1, 1).run).await;
    assert_matches!(&outcome, Outcome::FetchFailed(ended) if ended.exit == Exit::HostFailed);
    assert_eq!(units.calls(), []);
    assert!(!epoch_tombstone::is_over(host.files(), &vm, Epoch(1)).await.unwrap());
}

#[tokio::test]
async fn vm_gets_only_devices_that_host_allows() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (mut host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let with_disk = |epoch| {
        let mut order = order(epoch, epoch);
        order.run.spec.devices = vec![DISK.to_owned()];
        order
    };
    let outcome = start(host.clone(), vm.clone(), with_disk(1)).await;
    let Outcome::Ended(ended) = outcome else { panic!("{outcome:?}") };
    assert!(ended.reason.starts_with("the host does not offer device 0000:01:00.0"), "{}", ended.reason);
    host.hello.facts.policy.devices = [DISK.to_owned()].into();
    let outcome = start(host, vm, with_disk(2)).await;
    assert_matches!(outcome, Outcome::Started { .. });
    let Some(UnitCall::Start(unit)) = units.calls().pop() else { panic!("{:?}", units.calls()) };
    assert_eq!(unit.devices, ["/dev/kvm", "/dev/vfio/vfio", "/dev/vfio/7"]);
}

#[tokio::test]
async fn failed_root_removal_does_not_block_vm() {
    let dir = tempfile::tempdir().unwrap();
    let (volumes, units) = (FakeVolumes::default(), FakeUnits::new());
    let (mut host, vm): (_, VmId) = (host(dir.path(), &volumes, &units), "db".parse().unwrap());
    let nix = FakeNix::new();
    nix.keep_roots();
    host.store = Arc::new(nix);
    let leftovers = VmFiles { generations: [GenerationNumber(1)].into(), state_dir: false };
    let outcome = clean(host, vm, leftovers).now_or_never();
    // These generations are not planned again until a sweep finds them.
    assert_matches!(&outcome, Some(Outcome::Cleaned(files)) if files.generations.len() == 1);
}
