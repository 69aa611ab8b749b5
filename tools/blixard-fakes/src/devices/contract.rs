//! The contract of [`Devices`], for both the adapter and the fake.

use anyhow::{Context as _, ensure};
use blixard_core::ports::devices::{DeviceError, Devices};
use blixard_model::VmId;
use blixard_model::definition::OwnNumber;

use super::Device;

/// A disk that is alone in its group.
pub const DISK: &str = "0000:01:00.0";
/// A graphics card and its audio function, which share a group.
pub const CARD: [&str; 2] = ["0000:02:00.0", "0000:02:00.1"];
/// A device without an IOMMU group.
const UNGUARDED: &str = "0000:03:00.0";

/// The host's devices, all initially bound to host drivers.
pub const FIXTURE: [Device; 4] = [
    Device { address: DISK, group: Some(7), driver: "nvme" },
    Device { address: CARD[0], group: Some(12), driver: "nouveau" },
    Device { address: CARD[1], group: Some(12), driver: "snd_hda_intel" },
    Device { address: UNGUARDED, group: None, driver: "nvme" },
];

/// Runs the contract and returns the first violation.
pub async fn keeps(devices: &dyn Devices) -> anyhow::Result<()> {
    let (web, db): (VmId, VmId) = ("web".parse()?, "shop/db".parse()?);
    devices.release(web.clone()).await?;
    ensure!(given(devices, &web, &[]).await?.is_empty(), "an empty request returned device nodes");
    ensure!(given(devices, &web, &[DISK]).await? == ["vfio", "7"], "the disk was not passed through");
    ensure!(
        given(devices, &web, &[DISK]).await? == ["vfio", "7"],
        "a restarted VM did not get its device again"
    );

    refuses(devices, &db, &web).await?;
    ensure!(given(devices, &db, &CARD).await? == ["vfio", "12"], "a whole group was not passed through");

    // A generation without devices releases them to other VMs, but not back to the host.
    given(devices, &web, &[]).await?;
    ensure!(given(devices, &db, &[DISK]).await? == ["vfio", "7"], "a released device was not available");
    let card = given(devices, &web, &CARD[..1]).await?;
    ensure!(card == ["vfio", "12"], "an unbound device counted as in use");
    devices.release(db.clone()).await?;
    devices.release(db.clone()).await?;
    let taken = given(devices, &db, &CARD).await;
    ensure!(taken.is_err(), "releasing one VM also released another: {taken:?}");
    devices.release(web).await?;
    given(devices, &db, &CARD).await?;
    devices.release(db).await?;
    Ok(())
}

/// Returns the names of the device nodes that the hypervisor may open.
async fn given(devices: &dyn Devices, vm: &VmId, wanted: &[&str]) -> anyhow::Result<Vec<String>> {
    let wanted = wanted.iter().map(|device| (*device).to_owned()).collect();
    let nodes = devices.prepare(vm.clone(), Some(OwnNumber::after(6).account()), wanted).await?;
    let name = |node: &String| Some(node.rsplit_once("/vfio/")?.1.to_owned());
    nodes.iter().map(name).collect::<Option<_>>().context("a device node is outside the VFIO directory")
}

async fn refuses(devices: &dyn Devices, vm: &VmId, owner: &VmId) -> anyhow::Result<()> {
    let of = |device: &str| devices.prepare(vm.clone(), None, vec![device.to_owned()]);
    let refused = of(DISK).await;
    let right = matches!(&refused, Err(DeviceError::Taken { vm, .. }) if vm == owner);
    ensure!(right, "another VM's device was not rejected: {refused:?}");
    let refused = of(CARD[0]).await;
    let right = matches!(&refused, Err(DeviceError::InUse { other, .. }) if other == CARD[1]);
    ensure!(right, "a group that the host partly uses was not rejected: {refused:?}");
    let refused = of(UNGUARDED).await;
    ensure!(
        matches!(refused, Err(DeviceError::NoIommu { .. })),
        "a device without an IOMMU was not rejected: {refused:?}"
    );
    let refused = of("0000:04:00.0").await;
    ensure!(
        matches!(refused, Err(DeviceError::NotThere { .. })),
        "a missing device was not rejected: {refused:?}"
    );
    Ok(())
}
