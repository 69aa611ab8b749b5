//! Passes the last clock reading to the next daemon, which has not run long enough to detect a slewed clock by itself.
//!
//! The file is next to the epoch tombstones under `/run`, so it never survives a reboot. It exists only while the
//! host's lease has a deadline.

use std::io::Result;

use blixard_core::time::{BootMillis, RawMillis};

use crate::files::{Files, ignore_missing};

/// The file that holds the last clock reading. Its name cannot collide with an epoch tombstone, which is named after a
/// unit.
const FILE: &str = "clocks";

/// Simultaneous readings of the boot clock and the raw monotonic clock.
pub(crate) type Reading = (BootMillis, RawMillis);

/// Loads the previous daemon's clock reading. An unreadable file counts as no reading, as after a boot.
pub(crate) async fn load(files: Files<'_>) -> Option<Reading> {
    let file = format!("{}/{FILE}", files.layout.epochs_dir);
    let text = files.blocking(move || std::fs::read_to_string(file)).await.ok()?;
    let (boot, raw) = text.split_once(' ')?;
    Some((BootMillis(boot.parse().ok()?), RawMillis(raw.parse().ok()?)))
}

/// Saves the clock reading for the next daemon, or removes the file for `None`.
pub(crate) async fn save(files: Files<'_>, reading: Option<Reading>) -> Result<()> {
    let file = format!("{}/{FILE}", files.layout.epochs_dir);
    let save = move || match reading {
        Some((boot, raw)) => std::fs::write(file, format!("{} {}", boot.0, raw.0)),
        None => ignore_missing(std::fs::remove_file(file)),
    };
    files.blocking(save).await
}

#[cfg(test)]
mod tests {
    use blixard_core::host::unit::HostLayout;

    use super::*;
    use crate::files::Offload;

    #[tokio::test]
    async fn reading_round_trips_and_can_be_removed() {
        let dir = tempfile::tempdir().unwrap();
        let epochs_dir = dir.path().to_str().unwrap().to_owned();
        let layout = HostLayout { epochs_dir, ..HostLayout::default() };
        let files = Files { layout: &layout, offload: Offload::Threads };
        assert_eq!(load(files).await, None);
        save(files, None).await.unwrap();
        for reading in [(BootMillis(7), RawMillis(5)), (BootMillis(u64::MAX), RawMillis(0))] {
            save(files, Some(reading)).await.unwrap();
            assert_eq!(load(files).await, Some(reading));
        }
        save(files, None).await.unwrap();
        assert_eq!(load(files).await, None);
        std::fs::write(dir.path().join(FILE), "7").unwrap();
        assert_eq!(load(files).await, None, "a truncated file is ignored");
    }
}
