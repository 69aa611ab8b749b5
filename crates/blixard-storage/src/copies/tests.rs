//! The copies of a stopped VM, on a real file system. The scenarios run QEMU and restic.

mod deferred;

use std::assert_matches;
use std::os::unix::fs::FileExt as _;

use async_trait::async_trait;
use blixard_core::data::state::OperationPhase;
use blixard_core::fencing::assignment::data::{Kept, OperationOrder};
use blixard_core::ports::mirror::{
    ChangeTarget, ChangedBlocks, DiskFiles, InPause, LiveDisks, MirrorProgress, MirrorSpeed, MirrorTarget,
};
use blixard_core::ports::volumes::Volumes as _;
use blixard_core::time::UnixMillis;
use blixard_fakes::migration::FakeMigrations;
use blixard_fakes::sandbox::ChildProcesses;
use blixard_model::{Epoch, OperationId};

use super::backup::manifest::Manifest;
use super::*;
use crate::register::Register;

const VOLUMES: [&str; 2] = ["data", "log"];

type Reply<T = ()> = Result<T, HypervisorError>;

struct NoHypervisor;

#[async_trait]
impl ChangedBlocks for NoHypervisor {
    async fn mark(&self, guest: RunningGuest, _: Vec<String>, _: String, _: Option<String>) -> Reply {
        self.remove(guest).await
    }

    async fn changed_bytes(&self, _: RunningGuest, _: String, _: String) -> Reply<Option<u64>> {
        Err(HypervisorError::NoSocket)
    }

    async fn copy_changes(&self, guest: RunningGuest, _: Vec<ChangeTarget>, _: String) -> Reply {
        self.remove(guest).await
    }

    async fn changes_progress(&self, guest: RunningGuest, count: usize) -> Reply<MirrorProgress> {
        self.progress(guest, count, MirrorSpeed::Full).await
    }
}

#[async_trait]
impl LiveDisks for NoHypervisor {
    async fn grow(&self, guest: RunningGuest, _: DiskFiles, _: u64) -> Reply {
        self.remove(guest).await
    }

    async fn merge(&self, guest: RunningGuest, _: DiskFiles) -> Reply<MirrorProgress> {
        self.progress(guest, 1, MirrorSpeed::Full).await
    }

    async fn end_merge(&self, guest: RunningGuest, _: DiskFiles, _: InPause) -> Reply {
        self.remove(guest).await
    }
}

#[async_trait]
impl Mirrors for NoHypervisor {
    async fn start(&self, guest: RunningGuest, _: Vec<MirrorTarget>) -> Reply {
        self.remove(guest).await
    }

    async fn progress(&self, _: RunningGuest, _: usize, _: MirrorSpeed) -> Reply<MirrorProgress> {
        Err(HypervisorError::NoSocket)
    }

    async fn seal(&self, guest: RunningGuest, _: usize, _: Option<InPause>) -> Reply {
        self.remove(guest).await
    }

    async fn remove(&self, _: RunningGuest) -> Reply {
        Err(HypervisorError::NoSocket)
    }
}

struct Disk {
    dir: tempfile::TempDir,
    copies: DiskCopies,
}

pub(super) fn vm() -> VmId {
    "shop/db".parse().unwrap()
}

fn key(name: &str) -> SnapshotKey {
    SnapshotKey { origin: None, name: name.parse().unwrap(), taken: UnixMillis(1) }
}

pub(super) fn job(operation: u64, size_mib: u64, step: Step) -> Job {
    let image = |name: &str| {
        (name.parse().unwrap(), Image { image: format!("disks/{name}.img"), size_mib, instance: Epoch(1) })
    };
    let key = WorkKey { operation: OperationId(operation), started: UnixMillis(1) };
    let order = OperationOrder {
        identities: [].into(),
        stored_as: [].into(),
        replaces: None,
        defers_copy: false,
        key,
        phase: OperationPhase::Copying,
        volumes: VOLUMES.map(image).into(),
        rbd: [].into(),
        step: Some(step),
    };
    Job::new(&vm(), &order)
}

fn capture() -> Step {
    Step::Capture { attached: BTreeSet::new() }
}

fn install() -> Job {
    let kept = Kept { snapshot: key("kept"), volumes: VOLUMES.map(|name| name.parse().unwrap()).into() };
    job(2, 8, Step::Install { vm: vm(), kept: Some(kept) })
}

pub(super) fn copies_in(dir: &Path, guest: FakeMigrations) -> DiskCopies {
    let programs = Programs(blixard_launcher::Launcher::with_path(Arc::new(ChildProcesses), String::new()));
    let restic = Restic::new(programs.clone(), dir, dir.join("secrets"));
    DiskCopies::new(DiskVolumes::new(dir), Arc::new(NoHypervisor), Arc::new(guest), programs, restic)
}

pub(super) fn write_at(path: &Path, offset: u64, bytes: &[u8]) {
    file::open_writable(path).unwrap().write_all_at(bytes, offset).unwrap();
}

fn text_of(path: &Path) -> String {
    let mut bytes = [0; 3];
    fs::File::open(path).unwrap().read_exact_at(&mut bytes, 3 << 20).unwrap();
    String::from_utf8(bytes.into()).unwrap()
}

impl Disk {
    /// The snapshot `one` has `old`, and the volumes have `new`.
    async fn with_snapshot() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let disk = Self { copies: copies_in(dir.path(), FakeMigrations::default()), dir };
        disk.start(Creation::Reserved).await;
        disk.write("old");
        disk.copies.run(job(1, 4, capture())).await.unwrap();
        disk.copies.run(job(1, 4, Step::Keep(key("one")))).await.unwrap();
        disk.write("new");
        disk
    }

    async fn start(&self, made: Creation) {
        self.start_runner(made, false).await;
    }

    async fn start_runner(&self, made: Creation, may_have_overlay: bool) {
        let image = |(name, image)| VolumeImage { may_have_overlay, ..unformatted(&name, &image, made) };
        let images = job(1, 4, capture()).order.volumes.into_iter().map(image).collect();
        self.copies.volumes.prepare(vm(), None, images).await.unwrap();
    }

    fn images(&self) -> [PathBuf; 2] {
        VOLUMES.map(|name| self.dir.path().join(format!("vms/shop/db/disks/{name}.img")))
    }

    fn snapshot(&self, name: &str) -> [PathBuf; 2] {
        VOLUMES.map(|volume| self.copies.snapshot_dir(&vm(), &key(name)).join(format!("{volume}.img")))
    }

    fn write(&self, text: &str) {
        for path in self.images() {
            write_at(&path, 3 << 20, text.as_bytes());
        }
    }

    async fn copy_snapshot(&self) -> PathBuf {
        self.copies.run(job(2, 8, Step::CopySnapshot(key("one")))).await.unwrap();
        self.copies.work_dir(&install())
    }
}

fn texts(paths: &[PathBuf; 2]) -> [String; 2] {
    [text_of(&paths[0]), text_of(&paths[1])]
}

#[tokio::test]
async fn restore_keeps_the_replaced_images_and_their_size() {
    let disk = Disk::with_snapshot().await;
    disk.copy_snapshot().await;
    for _ in 0..2 {
        assert_eq!(disk.copies.run(install()).await.unwrap(), PhaseResult::default());
        assert_eq!([texts(&disk.images()), texts(&disk.snapshot("kept"))], [["old"; 2], ["new"; 2]]);
    }
    assert_eq!(fs::metadata(&disk.images()[0]).unwrap().len(), 8 << 20);
    disk.start(Creation::Created).await;
    disk.write("3rd");
    assert_eq!(texts(&disk.snapshot("one")), ["old"; 2]);
}

#[tokio::test]
async fn restore_continues_after_a_crash_at_each_rename() {
    for renames in 0..=4 {
        let disk = Disk::with_snapshot().await;
        let (work, images, kept) = (disk.copy_snapshot().await, disk.images(), disk.snapshot("kept"));
        fs::write(work.join("installing"), "").unwrap();
        fs::create_dir_all(kept[0].parent().unwrap()).unwrap();
        let steps = (0..2).flat_map(|at| {
            [(images[at].clone(), &kept[at]), (work.join(format!("{}.img", VOLUMES[at])), &images[at])]
        });
        steps.take(renames).for_each(|(from, to)| fs::rename(from, to).unwrap());
        disk.copies.run(install()).await.unwrap();
        assert_eq!([texts(&images), texts(&kept)], [["old"; 2], ["new"; 2]], "after {renames} renames");
    }
}

#[tokio::test]
async fn restore_without_all_of_its_copies_replaces_nothing() {
    let disk = Disk::with_snapshot().await;
    fs::remove_file(disk.copy_snapshot().await.join("log.img")).unwrap();
    assert_matches!(disk.copies.run(install()).await, Err(CopyError::Missing { .. }));
    assert_eq!(texts(&disk.images()), ["new"; 2]);
}

#[tokio::test]
async fn restore_recreates_a_lost_image() {
    let disk = Disk::with_snapshot().await;
    disk.copy_snapshot().await;
    fs::remove_file(&disk.images()[1]).unwrap();
    assert_eq!(disk.copies.run(install()).await.unwrap().missing, ["log".parse().unwrap()]);
    assert_eq!(texts(&disk.images()), ["old"; 2]);
}

#[tokio::test]
async fn capture_follows_no_link_that_a_runner_has_planted() {
    let disk = Disk::with_snapshot().await;
    let ([image, _], [other, _]) = (disk.images(), disk.snapshot("one"));
    let register = Register::read(disk.dir.path(), &vm()).unwrap();
    for link in [std::os::unix::fs::symlink::<&Path, &Path>, fs::hard_link] {
        fs::remove_file(&image).unwrap();
        link(&other, &image).unwrap();
        // Otherwise the link would already be refused as replaced data.
        register.record_origin(&"data".parse().unwrap(), &image, None).unwrap();
        let error = disk.copies.run(job(3, 4, capture())).await.unwrap_err();
        assert!(error.to_string().contains("is not a regular file"), "{error}");
    }
}

#[tokio::test]
async fn export_has_only_the_blocks_with_data() {
    let disk = Disk::with_snapshot().await;
    let mut image = disk.copies.open(job(3, 4, Step::Send(Some(key("one"))))).await.unwrap();
    let extent = image.next().await.unwrap().unwrap();
    assert_eq!((image.size(), extent.offset, extent.data.len()), (4 << 20, 3 << 20, 4096));
    assert_eq!(&extent.data[..3], b"old");
    assert_eq!(image.next().await.unwrap(), None);
}

#[tokio::test]
async fn tidy_removes_other_work_but_no_snapshot() {
    let disk = Disk::with_snapshot().await;
    let work = disk.copy_snapshot().await;
    disk.copies.tidy(vm(), Some(install().order.key), false).await.unwrap();
    assert!(work.exists());
    disk.copies.tidy(vm(), None, false).await.unwrap();
    assert!(!work.exists() && disk.snapshot("one")[0].exists());
    disk.copies.delete_snapshot(vm(), key("one")).await.unwrap();
    disk.copies.tidy(vm(), None, false).await.unwrap();
    assert_eq!(disk.copies.vms().await, BTreeSet::new());
}

#[tokio::test]
async fn last_snapshot_of_a_former_name_takes_its_directory_along() {
    let disk = Disk::with_snapshot().await;
    disk.copies.tidy(vm(), None, false).await.unwrap();
    let inherited = SnapshotKey { origin: Some(vm()), ..key("one") };
    disk.copies.delete_snapshot("renamed".parse().unwrap(), inherited).await.unwrap();
    assert_eq!(disk.copies.vms().await, BTreeSet::new());
}

#[tokio::test]
async fn missing_program_names_its_package() {
    let disk = Disk::with_snapshot().await;
    let attached = ["data".parse().unwrap()].into();
    let error = disk.copies.run(job(3, 4, Step::Capture { attached })).await.unwrap_err();
    assert!(error.to_string().contains("install qemu-utils"), "{error}");
}

/// A manifest of format version 1, which every later release must read.
const MANIFEST: &str = r#"{"version": 1, "operation": "7.1", "volumes": {"data": {"image": "data.img", "sizeBytes": 1048577,
    "files": [{"name": "data.0.img", "sizeBytes": 1048577}, {"name": "data.1.qcow2", "sizeBytes": 20480}]}}}"#;

#[test]
fn manifest_names_only_its_own_files() {
    let images = Manifest::parse(MANIFEST.as_bytes()).unwrap().images();
    let expected = Image { image: "data.img".to_owned(), size_mib: 2, instance: Epoch(0) };
    assert_eq!(images.into_values().collect::<Vec<_>>(), [expected]);
    let parse = |from, to| Manifest::parse(MANIFEST.replace(from, to).as_bytes()).unwrap_err();
    assert_matches!(parse("data.1.qcow2", "../../etc/shadow"), CopyError::Damaged { .. });
    assert_matches!(parse(r#""version": 1"#, r#""version": 3"#), CopyError::NewerBackup { version: 3 });
}

#[tokio::test]
async fn inventory_has_the_identity_of_a_restored_volume() {
    let disk = Disk::with_snapshot().await;
    disk.copies.run(job(2, 8, Step::CopySnapshot(key("one")))).await.unwrap();
    let mut job = install();
    job.order.identities.insert(VOLUMES[0].parse().unwrap(), "2a".parse().unwrap());
    disk.copies.run(job).await.unwrap();
    let found: Vec<_> = disk.copies.inventory().await.iter().map(|volume| volume.identity).collect();
    assert_eq!(found, ["2a".parse().ok(), None]);
}
