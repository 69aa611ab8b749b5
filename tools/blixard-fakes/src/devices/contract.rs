//! What all [`Devices`] promise, checked on the real ones and on the fake.

use anyhow::{Context as _, ensure};
use blixard_core::ports::devices::{DeviceError, Devices};
use blixard_types::VmId;
use blixard_types::spec::OwnNumber;

use super::Device;

/// A disk that is alone in its group.
pub const DISK: &str = "0000:01:00.0";
/// A graphics card, which has its sound in its own group.
pub const CARD: [&str; 2] = ["0000:02:00.0", "0000:02:00.1"];
/// What no IOMMU keeps apart.
const UNGUARDED: &str = "0000:03:00.0";

/// What the host has before, and uses itself.
pub const FIXTURE: [Device; 4] = [
    Device { address: DISK, group: Some(7), driver: "nvme" },
    Device { address: CARD[0], group: Some(12), driver: "nouveau" },
    Device { address: CARD[1], group: Some(12), driver: "snd_hda_intel" },
    Device { address: UNGUARDED, group: None, driver: "nvme" },
];

/// Checks all of it.
///
/// # Errors
/// The first promise that is not kept.
pub async fn keeps(devices: &dyn Devices) -> anyhow::Result<()> {
    let (web, db): (VmId, VmId) = ("web".parse()?, "shop/db".parse()?);
    devices.release(web.clone()).await?;
    ensure!(given(devices, &web, &[]).await?.is_empty(), "who asks for nothing gets something");
    ensure!(given(devices, &web, &[DISK]).await? == ["vfio", "7"], "the disk is not handed over");
    ensure!(
        given(devices, &web, &[DISK]).await? == ["vfio", "7"],
        "a vm that starts again does not get its own"
    );

    refuses(devices, &db, &web).await?;
    ensure!(given(devices, &db, &CARD).await? == ["vfio", "12"], "a whole group is not handed over");

    // A generation without devices leaves them to others; what was a vm's is not the host's again.
    given(devices, &web, &[]).await?;
    ensure!(given(devices, &db, &[DISK]).await? == ["vfio", "7"], "what nobody has is taken");
    let card = given(devices, &web, &CARD[..1]).await?;
    ensure!(card == ["vfio", "12"], "what the host has let go of is in use");
    devices.release(db.clone()).await?;
    devices.release(db.clone()).await?;
    let taken = given(devices, &db, &CARD).await;
    ensure!(taken.is_err(), "a vm has lost its devices with another: {taken:?}");
    devices.release(web).await?;
    given(devices, &db, &CARD).await?;
    devices.release(db).await?;
    Ok(())
}

/// The names of what the hypervisor opens.
async fn given(devices: &dyn Devices, vm: &VmId, wanted: &[&str]) -> anyhow::Result<Vec<String>> {
    let wanted = wanted.iter().map(|device| (*device).to_owned()).collect();
    let nodes = devices.prepare(vm.clone(), Some(OwnNumber::after(6).account()), wanted).await?;
    let name = |node: &String| Some(node.rsplit_once("/vfio/")?.1.to_owned());
    nodes.iter().map(name).collect::<Option<_>>().context("another folder than that of VFIO")
}

async fn refuses(devices: &dyn Devices, vm: &VmId, owner: &VmId) -> anyhow::Result<()> {
    let of = |device: &str| devices.prepare(vm.clone(), None, vec![device.to_owned()]);
    let refused = of(DISK).await;
    let right = matches!(&refused, Err(DeviceError::Taken { vm, .. }) if vm == owner);
    ensure!(right, "the device of another vm is taken: {refused:?}");
    let refused = of(CARD[0]).await;
    let right = matches!(&refused, Err(DeviceError::InUse { other, .. }) if other == CARD[1]);
    ensure!(right, "a part of a group is handed over while the host uses the rest: {refused:?}");
    let refused = of(UNGUARDED).await;
    ensure!(matches!(refused, Err(DeviceError::NoIommu { .. })), "it could read all memory: {refused:?}");
    let refused = of("0000:04:00.0").await;
    ensure!(matches!(refused, Err(DeviceError::NotThere { .. })), "there is nothing: {refused:?}");
    Ok(())
}
