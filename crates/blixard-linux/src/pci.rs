//! PCI passthrough: binds devices to vfio-pci through sysfs and gives a VM access to their IOMMU groups.
//!
//! ```text
//! check all ─▶ mark ─▶ driver_override ─▶ unbind ─▶ drivers_probe ─▶ chown /dev/vfio/<group>
//! ```
//! A mark is a symlink named after the group that points to the VM's ID, so claiming a group is atomic. Marks are under
//! /run and, like the bindings, do not survive a reboot. There is no other lock, so a driver that hangs on unbind only
//! blocks the VM that wants its device.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_core::ports::devices::{DeviceError, Devices};
use blixard_model::VmId;
use blixard_model::definition::Account;

/// The kernel driver for PCI passthrough. It exposes a device to the processes that can open the device's IOMMU group.
const DRIVER: &str = "vfio-pci";

/// Substring of all VFIO driver names. The operator may have bound a device-specific one.
const VFIO_NAME: &str = "vfio";

/// PCI drivers that do no DMA. The kernel therefore allows them on other devices in an IOMMU group that is passed to a
/// VM.
const HARMLESS: [&str; 2] = ["pci-stub", "pcieport"];

/// The kernel interfaces for PCI devices, replaceable in tests.
#[derive(Debug)]
pub struct Tree {
    /// The root of sysfs, normally `/sys`.
    pub sys: PathBuf,
    /// The directory of device nodes, normally `/dev`.
    pub dev: PathBuf,
    /// A directory under `/run` that records which VM has claimed each IOMMU group.
    pub marks: PathBuf,
    /// Writes to a sysfs file. The kernel acts before the write returns.
    pub write: fn(&Path, &str) -> io::Result<()>,
}

impl Default for Tree {
    fn default() -> Self {
        let (sys, dev, marks) = ("/sys".into(), "/dev".into(), "/run/blixard/devices".into());
        Self { sys, dev, marks, write }
    }
}

/// Writes to an existing sysfs file. Never creates the file.
fn write(file: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all(text.as_bytes())
}

/// Passes PCI devices through to VMs with the vfio-pci driver.
#[derive(Debug, Clone, Default)]
pub struct VfioDevices(Arc<Tree>);

impl VfioDevices {
    pub fn new(tree: Tree) -> Self {
        Self(Arc::new(tree))
    }

    /// Runs `work` on a blocking thread, because unbinding a driver can take seconds.
    async fn run_blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tree) -> Result<T, DeviceError> + Send + 'static,
    ) -> Result<T, DeviceError> {
        let tree = Arc::clone(&self.0);
        let done = tokio::task::spawn_blocking(move || work(&tree)).await;
        done.unwrap_or_else(|panic| Err(refused("update", Path::new("/sys"))(io::Error::other(panic))))
    }
}

#[async_trait]
impl Devices for VfioDevices {
    async fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        devices: Vec<String>,
    ) -> Result<Vec<String>, DeviceError> {
        self.run_blocking(move |tree| tree.prepare(&vm, account.as_ref(), &devices)).await
    }

    async fn release(&self, vm: VmId) -> Result<(), DeviceError> {
        self.run_blocking(move |tree| tree.release(&vm)).await
    }
}

impl Tree {
    fn prepare(
        &self,
        vm: &VmId,
        account: Option<&Account>,
        devices: &[String],
    ) -> Result<Vec<String>, DeviceError> {
        let mut groups = BTreeMap::new();
        // Check all PCI devices before unbinding any from its host driver.
        for device in devices {
            let group = self.group_of(device)?;
            self.check(vm, device, &group, devices)?;
            groups.insert(group, device);
        }
        self.release(vm)?;
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        let owner = account.map_or(Ok((0, 0)), crate::account::numbers)?;
        groups.iter().try_for_each(|(group, device)| self.mark(vm, group, device))?;
        devices.iter().try_for_each(|device| self.bind(device))?;
        let mut opened = vec![self.node("vfio").display().to_string()];
        for node in groups.keys().map(|group| self.node(group)) {
            chown(&node, Some(owner.0), Some(owner.1)).map_err(refused("change the owner of", &node))?;
            opened.push(node.display().to_string());
        }
        Ok(opened)
    }

    fn release(&self, vm: &VmId) -> Result<(), DeviceError> {
        let listed = match fs::read_dir(&self.marks) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
            listed => listed.map_err(refused("list", &self.marks))?,
        };
        for entry in listed {
            let group = entry.map_err(refused("list", &self.marks))?.file_name();
            let Some(group) = group.to_str().filter(|group| self.owner_of(group).as_ref() == Some(vm)) else {
                continue;
            };
            let (node, mark) = (self.node(group), self.marks.join(group));
            match chown(&node, Some(0), Some(0)) {
                // The IOMMU group's devices were unplugged.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                taken => taken.map_err(refused("restore the owner of", &node))?,
            }
            fs::remove_file(&mark).map_err(refused("remove", &mark))?;
        }
        Ok(())
    }

    fn group_of(&self, device: &str) -> Result<String, DeviceError> {
        let (dir, device) = (self.dir(device), device.to_owned());
        if !dir.exists() {
            return Err(DeviceError::NotThere { device });
        }
        link_target(&dir.join("iommu_group")).ok_or(DeviceError::NoIommu { device })
    }

    /// Checks that the VM can claim the PCI device's IOMMU group, given that all of `devices` are passed through to the
    /// VM.
    fn check(&self, vm: &VmId, device: &str, group: &str, devices: &[String]) -> Result<(), DeviceError> {
        let device = device.to_owned();
        if let Some(owner) = self.owner_of(group).filter(|owner| owner != vm) {
            return Err(DeviceError::Taken { device, vm: owner });
        }
        let members = self.sys.join("kernel/iommu_groups").join(group).join("devices");
        for member in fs::read_dir(&members).map_err(refused("list", &members))? {
            let member = member.map_err(refused("list", &members))?;
            let other = member.file_name().to_string_lossy().into_owned();
            if let Some(driver) = link_target(&member.path().join("driver"))
                && !driver.contains(VFIO_NAME)
                && !HARMLESS.contains(&driver.as_str())
                && !devices.contains(&other)
            {
                return Err(DeviceError::InUse { device, other, driver });
            }
        }
        Ok(())
    }

    /// Binds a PCI device to the vfio-pci driver. The device is never returned to its original driver.
    fn bind(&self, device: &str) -> Result<(), DeviceError> {
        let (dir, bus) = (self.dir(device), self.sys.join("bus/pci"));
        let is_bound = || link_target(&dir.join("driver")).is_some_and(|driver| driver.contains(VFIO_NAME));
        if is_bound() {
            return Ok(());
        }
        // Do not unbind the current driver if vfio-pci is not loaded.
        if bus.join("drivers").join(DRIVER).exists() {
            self.write_sysfs(&dir.join("driver_override"), DRIVER)?;
            if dir.join("driver").exists() {
                self.write_sysfs(&dir.join("driver/unbind"), device)?;
            }
            self.write_sysfs(&bus.join("drivers_probe"), device)?;
        }
        if !is_bound() {
            return Err(DeviceError::NotBound { device: device.to_owned() });
        }
        tracing::info!(device, "bound device to vfio-pci");
        Ok(())
    }

    /// Atomically claims an IOMMU group for the VM.
    fn mark(&self, vm: &VmId, group: &str, device: &str) -> Result<(), DeviceError> {
        let mark = self.marks.join(group);
        fs::create_dir_all(&self.marks).map_err(refused("create", &self.marks))?;
        symlink(vm.to_string(), &mark).map_err(|error| match self.owner_of(group) {
            Some(owner) => DeviceError::Taken { device: device.to_owned(), vm: owner },
            None => refused("create", &mark)(error),
        })
    }

    fn write_sysfs(&self, file: &Path, text: &str) -> Result<(), DeviceError> {
        (self.write)(file, text).map_err(refused("write to", file))
    }

    /// Returns the VM that has claimed an IOMMU group.
    fn owner_of(&self, group: &str) -> Option<VmId> {
        fs::read_link(self.marks.join(group)).ok()?.to_str()?.parse().ok()
    }

    fn dir(&self, device: &str) -> PathBuf {
        self.sys.join("bus/pci/devices").join(device)
    }

    fn node(&self, name: &str) -> PathBuf {
        self.dev.join("vfio").join(name)
    }
}

/// Returns the file name of a sysfs symlink's target.
fn link_target(link: &Path) -> Option<String> {
    Some(fs::read_link(link).ok()?.file_name()?.to_str()?.to_owned())
}

fn refused(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DeviceError {
    let path = path.display().to_string();
    move |cause| DeviceError::Refused { action, path, cause }
}
