//! The behaviour that every [`Hypervisor`] has.

use anyhow::ensure;
use blixard_core::ports::hypervisor::{Hypervisor, HypervisorError, Pause, RunningGuest};

/// `guest` must run and write to a volume, whose disk `set_disk_full` fills and frees.
///
/// # Errors
/// Fails with the first difference from the contract.
pub async fn keeps(
    hypervisor: &dyn Hypervisor,
    guest: &RunningGuest,
    set_disk_full: impl Fn(bool),
) -> anyhow::Result<()> {
    let absent = RunningGuest { vm: "absent".parse()?, ..guest.clone() };
    ensure!(hypervisor.pause_of(absent).await == Err(HypervisorError::NoSocket), "an absent VM has a state");

    let full = Some(Pause::DiskFull);
    for (is_full, before, after) in [(false, None, None), (true, full, full), (false, full, None)] {
        set_disk_full(is_full);
        let found = hypervisor.pause_of(guest.clone()).await?;
        ensure!(found == before, "full: {is_full}; before the resume: {found:?}");
        hypervisor.resume(guest.clone()).await?;
        let found = hypervisor.pause_of(guest.clone()).await?;
        ensure!(found == after, "full: {is_full}; after the resume: {found:?}");
    }
    Ok(())
}
