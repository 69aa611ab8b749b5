//! Updates on overlays. The tests write to an overlay as QEMU would.

use super::*;
use crate::copies::backup::qcow2::{self, BLOCK_BYTES, ENTRIES, SECTION_BYTES, UNSHARED};
use crate::copies::deferred::defer;

fn deferring(mut job: Job) -> Job {
    job.order.defers_copy = true;
    job
}

impl Disk {
    /// The images and the deferred snapshot `before` have `new`, and the overlays of the stopped guest `bad`.
    async fn on_trial() -> Self {
        let disk = Self::with_snapshot().await;
        let keep = job(3, 4, Step::Keep(key("before")));
        // A file system with reflinks would defer nothing.
        let work = disk.copies.fresh_work_dir(&keep).await.unwrap();
        keep.order.volumes.iter().try_for_each(|(name, volume)| defer(&work, name, volume)).unwrap();
        disk.copies.run(keep).await.unwrap();
        disk.run_on_overlays("bad").await;
        disk
    }

    async fn run_on_overlays(&self, text: &str) {
        self.start_runner(Creation::Created, true).await;
        for path in self.overlays() {
            let overlay = fs::OpenOptions::new().write(true).truncate(true).open(path).unwrap();
            overlay.write_all_at(text.as_bytes(), BLOCK_BYTES).unwrap();
            let mut table = vec![0; ENTRIES];
            table[ENTRIES / 2] = BLOCK_BYTES | UNSHARED;
            let tables = std::iter::once(Ok(((3 << 20) / SECTION_BYTES, table)));
            qcow2::complete(&overlay, 2 * BLOCK_BYTES, 4 << 20, None, tables).unwrap();
        }
        self.copies.volumes.end(vm()).await.unwrap();
    }

    fn overlays(&self) -> [PathBuf; 2] {
        VOLUMES.map(|name| self.dir.path().join(format!("vms/shop/db/.{name}.overlay")))
    }

    fn has_overlays(&self) -> bool {
        self.overlays().iter().any(|path| path.exists())
    }
}

#[tokio::test]
async fn end_of_an_update_merges_the_overlays() {
    let disk = Disk::on_trial().await;
    disk.copies.delete_snapshot(vm(), key("one")).await.unwrap();
    assert_eq!(texts(&disk.images()), ["new"; 2]);
    disk.copies.delete_snapshot(vm(), key("before")).await.unwrap();
    assert_eq!(texts(&disk.images()), ["bad"; 2]);
    assert!(!disk.has_overlays());
}

#[tokio::test]
async fn revert_copies_only_after_the_old_generation_has_started() {
    let disk = Disk::on_trial().await;
    disk.copies.run(deferring(job(2, 4, Step::CopySnapshot(key("before"))))).await.unwrap();
    assert_eq!(disk.copies.run(deferring(install())).await.unwrap(), PhaseResult::default());
    assert!(!disk.has_overlays() && !disk.snapshot("kept")[0].exists());
    disk.run_on_overlays("3rd").await;
    assert_eq!(texts(&disk.images()), ["new"; 2]);
    disk.copies.delete_snapshot(vm(), key("before")).await.unwrap();
    assert_eq!([texts(&disk.images()), texts(&disk.snapshot("kept"))], [["3rd"; 2], ["bad"; 2]]);
}

#[tokio::test]
async fn revert_is_complete_without_overlays_and_when_repeated() {
    for defers_copy in [false, true] {
        let disk = Disk::on_trial().await;
        let mut copy = job(2, 4, Step::CopySnapshot(key("before")));
        copy.order.defers_copy = defers_copy;
        disk.copies.run(copy).await.unwrap();
        for _ in 0..2 {
            assert_eq!(disk.copies.run(install()).await.unwrap(), PhaseResult::default());
        }
        disk.start(Creation::Created).await;
        assert_eq!([texts(&disk.images()), texts(&disk.snapshot("kept"))], [["new"; 2], ["bad"; 2]]);
        assert!(!disk.has_overlays());
    }
}

#[tokio::test]
async fn other_copy_has_the_writes_and_spares_the_snapshot() {
    let disk = Disk::on_trial().await;
    disk.copies.run(job(4, 4, capture())).await.unwrap();
    disk.copies.run(job(4, 4, Step::Keep(key("during")))).await.unwrap();
    assert_eq!([texts(&disk.snapshot("before")), texts(&disk.snapshot("during"))], [["new"; 2], ["bad"; 2]]);
}

#[tokio::test]
async fn runner_without_overlays_gets_current_images() {
    let disk = Disk::on_trial().await;
    disk.start(Creation::Created).await;
    assert_eq!([texts(&disk.snapshot("before")), texts(&disk.images())], [["new"; 2], ["bad"; 2]]);
}

#[tokio::test]
async fn snapshot_outlives_its_deleted_volume() {
    let disk = Disk::on_trial().await;
    disk.copies.volumes.delete(vm(), "data".parse().unwrap(), Epoch(1)).await.unwrap();
    assert_eq!(text_of(&disk.snapshot("before")[0]), "new");
    assert!(!disk.overlays()[0].exists());
}

#[tokio::test]
async fn overlay_of_a_lost_image_never_meets_the_restored_one() {
    let disk = Disk::on_trial().await;
    disk.images().iter().try_for_each(fs::remove_file).unwrap();
    disk.copy_snapshot().await;
    disk.copies.run(install()).await.unwrap();
    assert_eq!(texts(&disk.images()), ["old"; 2]);
    assert!(!disk.has_overlays());
}
