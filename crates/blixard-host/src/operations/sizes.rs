//! Watches the volumes whose size changes without a deployment: growing volumes, and shares.

use std::time::Duration;

use blixard_core::data::state::Image;
use blixard_core::fencing::assignment::data::GrowingVolume;
use blixard_core::model::command::DataReport;
use blixard_core::ports::places::ShareSize;
use blixard_model::{VmId, VolumeId, chain};
use tokio::time::{Instant, sleep};

use super::Worker;

/// The last fifth of a new volume lasts for this long at 400 MB/s.
const INTERVAL: Duration = Duration::from_secs(2);
/// Each report is an entry of the Raft log, also if the volume has no room to grow.
const REFUSED_DELAY: Duration = Duration::from_secs(20);
const SHARE_INTERVAL: Duration = Duration::from_secs(15);
/// A large share is measured less often, so that this takes at most a hundredth of the time.
const SHARE_REST_FACTOR: u32 = 100;

/// Fewer files cannot explain a lack of inodes.
const FILES_STEP: u64 = 1000;

/// Each figure is reported again only when it has changed by a twentieth. The quota's check relies on that for the size.
fn next_report(last: Option<ShareSize>, now: ShareSize) -> Option<ShareSize> {
    match last {
        Some(last) if last.mib.abs_diff(now.mib) <= last.mib / 20 => {
            let has_changed = last.files.abs_diff(now.files) > FILES_STEP.max(last.files / 20);
            has_changed.then_some(ShareSize { mib: last.mib, files: now.files })
        }
        _ => Some(now),
    }
}

impl Worker {
    /// Reports a share's size whenever that has changed enough.
    pub(super) async fn measure(self, volume: VolumeId, share: Image) {
        let Some(places) = self.host.operations.places() else { return };
        let mut reported: Option<ShareSize> = None;
        loop {
            let begun = Instant::now();
            let measured = places.measure(volume.clone(), share.clone()).await;
            let rest = SHARE_INTERVAL.max(begun.elapsed() * SHARE_REST_FACTOR);
            match measured {
                Ok(size) if let Some(size) = next_report(reported, size) => {
                    let ShareSize { mib: size_mib, files } = size;
                    let report = DataReport::Measured { volume: volume.clone(), size_mib, files };
                    if self.try_report(&report).await.is_ok() {
                        reported = Some(size);
                    }
                }
                Ok(_) => {}
                Err(error) => tracing::warn!(%volume, error = chain(&error), "cannot measure a share"),
            }
            sleep(rest).await;
        }
    }

    /// Reports the volume when it is nearly full, and gives the running guest the size that the cluster has granted.
    pub(super) async fn grow(self, vm: VmId, volume: GrowingVolume) {
        let GrowingVolume { name, size_mib, mut live_image } = volume;
        loop {
            if let Some(reading) = self.host.guests.measure(&vm).await {
                if let Some(image) = live_image.clone() {
                    let volume = VolumeId { vm: vm.clone(), name: name.clone() };
                    match self.copies.grow(volume, image, size_mib).await {
                        Ok(()) => live_image = None,
                        Err(error) => {
                            tracing::warn!(%vm, volume = %name, error = chain(&error), "cannot grow a volume yet");
                            sleep(REFUSED_DELAY).await;
                        }
                    }
                }
                if reading.volumes.get(&name).is_some_and(|space| space.outgrows(size_mib)) {
                    drop(self.try_report(&DataReport::Filling { vm: vm.clone(), size_mib }).await);
                    // An accepted report changes the order.
                    sleep(REFUSED_DELAY).await;
                }
            }
            sleep(INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn empty_files_are_reported_with_the_last_size() {
        let size = |mib, files| ShareSize { mib, files };
        let last = Some(size(100, 10));
        assert_eq!(next_report(last, size(104, 900)), None);
        assert_eq!(next_report(last, size(104, 2000)), Some(size(100, 2000)));
        assert_eq!(next_report(last, size(106, 11)), Some(size(106, 11)));
    }
}
