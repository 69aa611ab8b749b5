//! What one daemon leaves to the next about the machine's clock: a new one has seen too little of it to know that it is off.
//!
//! Owns: a file beside the epochs that are over, below `/run`, so that it is of this boot. It is there while what was
//! granted last has an end. Refuses to know: when a clock is off.

use std::io::{ErrorKind, Result};

use blixard_core::ports::{BootMillis, RawMillis};

use crate::files::Files;

/// Named like no unit.
const FILE: &str = "clocks";

/// Both clocks as a daemon has last compared them.
pub(crate) type Reading = (BootMillis, RawMillis);

/// What the daemon before this one has left. What cannot be read says nothing, as after a boot.
pub(crate) async fn left(files: Files<'_>) -> Option<Reading> {
    let file = format!("{}/{FILE}", files.layout.epochs_dir);
    let text = files.blocking(move || std::fs::read_to_string(file)).await.ok()?;
    let (boot, raw) = text.split_once(' ')?;
    Some((BootMillis(boot.parse().ok()?), RawMillis(raw.parse().ok()?)))
}

/// Leaves this to the next one; nothing while leases have no end.
pub(crate) async fn leave(files: Files<'_>, reading: Option<Reading>) -> Result<()> {
    let file = format!("{}/{FILE}", files.layout.epochs_dir);
    let leave = move || match reading {
        Some((boot, raw)) => std::fs::write(file, format!("{} {}", boot.0, raw.0)),
        None => std::fs::remove_file(file),
    };
    match files.blocking(leave).await {
        Err(error) if reading.is_none() && error.kind() == ErrorKind::NotFound => Ok(()),
        done => done,
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::host::unit::HostLayout;

    use super::*;
    use crate::files::Offload;

    #[tokio::test]
    async fn the_next_daemon_finds_what_was_left_while_leases_have_an_end() {
        let dir = tempfile::tempdir().unwrap();
        let epochs_dir = dir.path().to_str().unwrap().to_owned();
        let layout = HostLayout { epochs_dir, ..HostLayout::default() };
        let files = Files { layout: &layout, offload: Offload::Threads };
        assert_eq!(left(files).await, None);
        leave(files, None).await.unwrap();
        for reading in [(BootMillis(7), RawMillis(5)), (BootMillis(u64::MAX), RawMillis(0))] {
            leave(files, Some(reading)).await.unwrap();
            assert_eq!(left(files).await, Some(reading));
        }
        leave(files, None).await.unwrap();
        assert_eq!(left(files).await, None);
        std::fs::write(dir.path().join(FILE), "7").unwrap();
        assert_eq!(left(files).await, None, "half of it is nothing");
    }
}
