//! The two files of a guest that can switch: the record of its latest switch, and the drive for new images.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Result, Seek, SeekFrom};

use blixard_core::fencing::assignment::RunIntent;
use blixard_core::host::reconcile::SwitchRecord;
use blixard_core::host::unit::RUN_PROGRAM;
use blixard_core::ports::units::ObservedUnit;
use blixard_model::VmId;
use blixard_model::lease_watchdog::ENV_SWITCH_RECORD;

use super::HostFailure;
use crate::files::ignore_missing;
use crate::{Host, epoch_tombstone};

/// The drive is sparse. Its size is fixed, because not every hypervisor can grow a disk, and both ends of a live move must agree.
pub(crate) const DRIVE_BYTES: u64 = 8 << 30;
/// The guest recognises the drive by it.
const HEADER: &str = "blixard-switch\n";

pub(crate) async fn prepare(host: &Host, vm: &VmId, run: &RunIntent) -> std::result::Result<(), HostFailure> {
    if !run.spec.switches() {
        return Ok(());
    }
    let (record, drive) = (host.layout.switch_record(vm), host.layout.switch_drive(vm));
    let created = host.files().blocking(move || {
        ignore_missing(fs::remove_file(record))?;
        // Like the store from which its contents come, the drive is readable for every account.
        epoch_tombstone::replace(&drive, HEADER)?;
        File::options().write(true).open(drive)?.set_len(DRIVE_BYTES)
    });
    let failed = |error| HostFailure(format!("cannot create {}: {error}", host.layout.switch_drive(vm)));
    created.await.map_err(failed)
}

/// The VM's unit must have stopped.
pub(crate) async fn release(host: &Host, vm: &VmId) {
    let paths = [host.layout.switch_record(vm), host.layout.switch_drive(vm)];
    let remove = move || paths.iter().try_for_each(|path| ignore_missing(fs::remove_file(path)));
    if let Err(error) = host.files().blocking(remove).await {
        tracing::warn!(%vm, %error, "cannot remove the files of a switch");
    }
}

/// The first line is for `blixard-lease run`.
pub(crate) async fn store(host: &Host, vm: &VmId, run: &RunIntent, record: &SwitchRecord) -> Result<()> {
    let text = format!("{}/{RUN_PROGRAM}\n{}\n", run.closure.root, serde_json::to_string(record)?);
    let path = host.layout.switch_record(vm);
    host.files().blocking(move || epoch_tombstone::replace(&path, &text)).await
}

/// Returns the units' records, and corrects their generations. An invalid record leaves none, which restarts the guest.
pub(crate) async fn observe(host: &Host, units: &mut [ObservedUnit]) -> Result<BTreeMap<VmId, SwitchRecord>> {
    let mut records = BTreeMap::new();
    for unit in units {
        let Some(path) = unit.environment.get(ENV_SWITCH_RECORD).cloned() else { continue };
        let text = match host.files().blocking(move || fs::read_to_string(path)).await {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            result => result?,
        };
        let record: Option<SwitchRecord> =
            text.lines().nth(1).and_then(|line| serde_json::from_str(line).ok());
        unit.generation = record.as_ref().map(|record| record.generation);
        records.extend(record.map(|record| (unit.vm.clone(), record)));
    }
    Ok(records)
}

pub(crate) async fn append(host: &Host, vm: &VmId, mut image: File, offset: u64) -> Result<()> {
    let path = host.layout.switch_drive(vm);
    let append = move || {
        let mut drive = File::options().write(true).open(path)?;
        drive.seek(SeekFrom::Start(offset))?;
        std::io::copy(&mut image, &mut drive).map(drop)
    };
    host.files().blocking(append).await
}
