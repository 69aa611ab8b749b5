//! Moves between two directories, of volumes that no hypervisor has open. The scenarios run QEMU.

use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::{assert_matches, fs};

use blixard_core::data::state::MoveMethod;
use blixard_core::data::state::OperationPhase::{self, Copying, Stopping, Verifying};
use blixard_core::fencing::assignment::data::Transfer as Part;
use blixard_core::ports::copies::Copies as _;
use blixard_core::ports::moves::MoveCall;
use blixard_fakes::migration::FakeMigrations;
use blixard_model::NodeId;

use super::*;
use crate::copies::tests::{copies_in, job, vm, write_at};

struct Host {
    dir: tempfile::TempDir,
    copies: DiskCopies,
    guest: FakeMigrations,
}

impl Host {
    /// Has two empty images of 8 MiB.
    async fn new() -> Self {
        let (dir, guest) = (tempfile::tempdir().unwrap(), FakeMigrations::default());
        let copies = copies_in(dir.path(), guest.clone());
        copies.run(job(1, 8, Step::Reserve)).await.unwrap();
        Self { dir, copies, guest }
    }

    fn image(&self) -> PathBuf {
        self.dir.path().join("vms/shop/db/disks/data.img")
    }

    fn write(&self, offset: u64, text: &str) {
        write_at(&self.image(), offset, text.as_bytes());
    }
}

fn part(method: MoveMethod) -> Part {
    Part { peer: NodeId(2), method, epoch: None, attached: [].into(), can_shutdown: false }
}

async fn begin(method: MoveMethod) -> (Host, Host, Box<dyn Transfer>) {
    let (source, target) = (Host::new().await, Host::new().await);
    source.write((3 << 20) - 2, "across chunks");
    let (receiver, _) = target.copies.receive(job(1, 8, Step::Receive(part(method))));
    let transfer = source.copies.transfer(job(1, 8, Step::Transfer(part(method))), receiver);
    (source, target, transfer)
}

async fn run(transfer: &mut dyn Transfer, phases: &[OperationPhase]) -> Result<(), String> {
    for phase in phases {
        transfer.run(*phase, Arc::new(|_, _| ())).await.map_err(|error| error.to_string())?;
    }
    Ok(())
}

#[tokio::test]
async fn copy_is_equal_and_sparse() {
    let (source, target, mut transfer) = begin(MoveMethod::Offline).await;
    target.write(6 << 20, "from an earlier attempt");
    run(&mut *transfer, &[Copying, Verifying]).await.unwrap();
    assert!(fs::read(source.image()).unwrap() == fs::read(target.image()).unwrap());
    assert!(fs::metadata(target.image()).unwrap().blocks() * 512 < 1 << 20);
}

#[tokio::test]
#[ignore = "needs a temporary directory on ext4, XFS or btrfs"]
async fn replaced_image_is_not_moved() {
    let (source, _target, mut transfer) = begin(MoveMethod::Offline).await;
    let register = crate::register::Register::read(source.dir.path(), &"shop/db".parse().unwrap()).unwrap();
    register.record_origin(&"data".parse().unwrap(), &source.image(), None).unwrap();
    let other = source.dir.path().join("other");
    fs::copy(source.image(), &other).and_then(|_| fs::rename(other, source.image())).unwrap();
    let error = run(&mut *transfer, &[Copying]).await.unwrap_err();
    assert!(error.contains("has been replaced"), "{error}");
}

#[tokio::test]
async fn damaged_copy_is_not_confirmed() {
    for offset in [3 << 20, 7 << 20] {
        let (_source, target, mut transfer) = begin(MoveMethod::Offline).await;
        run(&mut *transfer, &[Copying]).await.unwrap();
        target.write(offset, "damage");
        let error = run(&mut *transfer, &[Verifying]).await.unwrap_err();
        assert!(error.contains("the copy of volume data differs"), "{error}");
    }
}

#[tokio::test]
async fn sealed_guest_stays_paused_until_its_move_is_withdrawn() {
    let (source, _target, mut transfer) = begin(MoveMethod::Restart).await;
    run(&mut *transfer, &[Copying, Verifying, Stopping]).await.unwrap();
    source.copies.tidy(vm(), Some(job(1, 8, Step::Reserve).order.key), true).await.unwrap();
    transfer.check_sealed().await.unwrap();
    source.copies.tidy(vm(), None, true).await.unwrap();
    assert!(!source.guest.is_halted.load(Ordering::SeqCst));
    assert!(transfer.check_sealed().await.is_err());
}

#[tokio::test]
async fn target_refuses_what_does_not_fit() {
    let target = Host::new().await;
    let (receiver, _) = target.copies.receive(job(1, 8, Step::Receive(part(MoveMethod::Offline))));
    let sizes: std::collections::BTreeMap<_, _> =
        ["data", "log"].map(|name| (name.parse().unwrap(), 8 << 20)).into();
    let begin = |allocated_bytes| {
        receiver.call(MoveCall::Begin { sizes: sizes.clone(), allocated_bytes }, Vec::new())
    };
    assert_matches!(begin(1 << 60).await, Err(CopyError::NoSpace { .. }));
    begin(0).await.unwrap();
    for (volume, chunk) in [("data", 8), ("data", u64::MAX), ("other", 0)] {
        let write = MoveCall::Write { volume: volume.parse().unwrap(), chunk };
        assert!(receiver.call(write, vec![1]).await.is_err(), "{volume}, {chunk}");
    }
}
