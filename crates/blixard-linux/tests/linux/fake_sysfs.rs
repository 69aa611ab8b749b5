//! Runs the devices contract on a fake sysfs tree, with a function in place of the kernel.

use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::{assert_matches, fs, io};

use blixard_core::ports::devices::{DeviceError, Devices as _};
use blixard_fakes::devices::contract::{self, DISK, FIXTURE};
use blixard_linux::pci::{Tree, VfioDevices};
use blixard_model::VmId;
use blixard_model::definition::OwnNumber;

/// Imitates the kernel's reaction to a sysfs write.
fn kernel(file: &Path, text: &str) -> io::Result<()> {
    fs::write(file, text)?;
    let sys = file.ancestors().find(|dir| dir.ends_with("sys")).unwrap();
    let device = sys.join("bus/pci/devices").join(text);
    if file.ends_with("unbind") {
        return fs::remove_file(device.join("driver"));
    }
    if !file.ends_with("drivers_probe") {
        return Ok(());
    }
    let driver = fs::read_to_string(device.join("driver_override"))?;
    symlink(format!("../../../bus/pci/drivers/{driver}"), device.join("driver"))?;
    let group = fs::read_link(device.join("iommu_group"))?;
    fs::write(sys.with_file_name("dev/vfio").join(group.file_name().unwrap()), "")
}

/// Creates the tree with the contract's devices.
fn machine(root: &Path) -> VfioDevices {
    let (sys, vfio) = (root.join("sys"), root.join("dev/vfio"));
    let bus = sys.join("bus/pci");
    for dir in [&vfio, &bus.join("devices"), &bus.join("drivers/vfio-pci")] {
        fs::create_dir_all(dir).unwrap();
    }
    fs::write(vfio.join("vfio"), "").unwrap();
    for device in FIXTURE {
        let (address, place) = (device.address, format!("devices/pci0000:00/{}", device.address));
        let dir = sys.join(&place);
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(bus.join("drivers").join(device.driver)).unwrap();
        symlink(format!("../../../{place}"), bus.join("devices").join(address)).unwrap();
        symlink(format!("../../../bus/pci/drivers/{}", device.driver), dir.join("driver")).unwrap();
        let Some(group) = device.group else { continue };
        let members = sys.join(format!("kernel/iommu_groups/{group}/devices"));
        fs::create_dir_all(&members).unwrap();
        symlink(format!("../../../../{place}"), members.join(address)).unwrap();
        symlink(format!("../../../kernel/iommu_groups/{group}"), dir.join("iommu_group")).unwrap();
    }
    daemon(root)
}

/// An adapter for an existing tree, as after a daemon restart.
fn daemon(root: &Path) -> VfioDevices {
    let [sys, dev, marks] = ["sys", "dev", "run/devices"].map(|name| root.join(name));
    VfioDevices::new(Tree { sys, dev, marks, write: kernel })
}

fn driver_of(root: &Path, device: &str) -> PathBuf {
    fs::canonicalize(root.join("sys/bus/pci/devices").join(device).join("driver")).unwrap()
}

#[tokio::test]
#[ignore = "needs root"]
async fn vfio_devices_pass_contract() {
    let dir = tempfile::tempdir().unwrap();
    contract::keeps(&machine(dir.path())).await.unwrap();
    assert!(driver_of(dir.path(), DISK).ends_with("vfio-pci"));
    assert_eq!(fs::read_dir(dir.path().join("run/devices")).unwrap().count(), 0, "marks were not removed");
}

#[tokio::test]
#[ignore = "needs root"]
async fn restarted_daemon_releases_group() {
    let dir = tempfile::tempdir().unwrap();
    let (vm, number): (VmId, _) = ("web".parse().unwrap(), OwnNumber::after(6));
    let devices = machine(dir.path());
    devices.prepare(vm.clone(), Some(number.account()), vec![DISK.to_owned()]).await.unwrap();
    let owner = || fs::metadata(dir.path().join("dev/vfio/7")).unwrap().uid();
    assert_eq!(owner(), number.uid());
    daemon(dir.path()).release(vm).await.unwrap();
    assert_eq!(owner(), 0);
}

#[tokio::test]
async fn device_keeps_driver_without_vfio_pci() {
    let dir = tempfile::tempdir().unwrap();
    let devices = machine(dir.path());
    fs::remove_dir(dir.path().join("sys/bus/pci/drivers/vfio-pci")).unwrap();
    let refused = devices.prepare("web".parse().unwrap(), None, vec![DISK.to_owned()]).await;
    assert_matches!(refused, Err(DeviceError::NotBound { .. }));
    assert!(driver_of(dir.path(), DISK).ends_with("nvme"));
}
