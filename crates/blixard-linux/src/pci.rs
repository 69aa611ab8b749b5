//! The host's PCI devices behind the ports: handed to vms by vfio-pci, through sysfs.
//!
//! Owns: how a device comes from its driver to vfio-pci, and who may open its IOMMU group. Refuses to know: which devices
//! vms may have.
//!
//! ```text
//! all looked at ─▶ mark ─▶ driver_override ─▶ unbind ─▶ drivers_probe ─▶ /dev/vfio/<group> is the vm's
//! ```
//! The mark is a link that is named as the group and leads to the vm's name: of two who make one at once, one has it. It is
//! below /run, and gone with a boot, as is what it tells of. Nothing else is locked: a driver that does not let go of its
//! device holds up the vm that wants it, and no other.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{chown, symlink};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use blixard_core::ports::BoxFuture;
use blixard_core::ports::devices::{DeviceError, Devices};
use blixard_types::VmId;
use blixard_types::spec::Account;

/// The driver that hands a device to whoever may open its group.
const DRIVER: &str = "vfio-pci";

/// What the names of all such drivers have; some devices have one of their own, which a person has bound.
const HANDS_OVER: &str = "vfio";

/// Drivers that leave the memory of the host alone, so that the kernel gives away a group in which they are.
const HARMLESS: [&str; 2] = ["pci-stub", "pcieport"];

/// Where the kernel shows its devices, and is told what to do with them.
#[derive(Debug)]
pub struct Tree {
    /// `/sys`.
    pub sys: PathBuf,
    /// `/dev`.
    pub dev: PathBuf,
    /// A folder below `/run` for marks.
    pub marks: PathBuf,
    /// Writes to a file of sysfs. The kernel does what it says before that returns.
    pub write: fn(&Path, &str) -> io::Result<()>,
}

impl Default for Tree {
    fn default() -> Self {
        let (sys, dev, marks) = ("/sys".into(), "/dev".into(), "/run/blixard/devices".into());
        Self { sys, dev, marks, write }
    }
}

/// Makes no file: what sysfs does not have is not there.
fn write(file: &Path, text: &str) -> io::Result<()> {
    File::options().write(true).open(file)?.write_all(text.as_bytes())
}

/// Devices by vfio-pci.
#[derive(Debug, Clone, Default)]
pub struct VfioDevices(Arc<Tree>);

impl VfioDevices {
    /// Those of this tree.
    #[must_use]
    pub fn new(tree: Tree) -> Self {
        Self(Arc::new(tree))
    }

    /// Runs one piece of work beside the runtime: a driver may take seconds to let go of its device.
    fn beside<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Tree) -> Result<T, DeviceError> + Send + 'static,
    ) -> BoxFuture<'_, Result<T, DeviceError>> {
        let tree = Arc::clone(&self.0);
        Box::pin(async move {
            let done = tokio::task::spawn_blocking(move || work(&tree)).await;
            done.unwrap_or_else(|panic| Err(refused("work on", Path::new("/sys"))(io::Error::other(panic))))
        })
    }
}

impl Devices for VfioDevices {
    fn prepare(
        &self,
        vm: VmId,
        account: Option<Account>,
        devices: Vec<String>,
    ) -> BoxFuture<'_, Result<Vec<String>, DeviceError>> {
        self.beside(move |tree| tree.prepare(&vm, account.as_ref(), &devices))
    }

    fn release(&self, vm: VmId) -> BoxFuture<'_, Result<(), DeviceError>> {
        self.beside(move |tree| tree.release(&vm))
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
        // All is looked at before anything is taken from the host.
        for device in devices {
            let group = self.group_of(device)?;
            self.check(vm, device, &group, devices)?;
            groups.insert(group, device);
        }
        self.release(vm)?;
        if groups.is_empty() {
            return Ok(Vec::new());
        }
        let owner = account.map_or(Ok((0, 0)), numbers)?;
        groups.iter().try_for_each(|(group, device)| self.mark(vm, group, device))?;
        devices.iter().try_for_each(|device| self.bind(device))?;
        let mut opened = vec![self.node("vfio").display().to_string()];
        for node in groups.keys().map(|group| self.node(group)) {
            chown(&node, Some(owner.0), Some(owner.1)).map_err(refused("give away", &node))?;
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
                // Its devices were unplugged.
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                taken => taken.map_err(refused("take back", &node))?,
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
        behind(&dir.join("iommu_group")).ok_or(DeviceError::NoIommu { device })
    }

    /// Whether a vm can have the group of a device, if it gets these.
    fn check(&self, vm: &VmId, device: &str, group: &str, devices: &[String]) -> Result<(), DeviceError> {
        let device = device.to_owned();
        if let Some(owner) = self.owner_of(group).filter(|owner| owner != vm) {
            return Err(DeviceError::Taken { device, vm: owner });
        }
        let members = self.sys.join("kernel/iommu_groups").join(group).join("devices");
        for member in fs::read_dir(&members).map_err(refused("list", &members))? {
            let member = member.map_err(refused("list", &members))?;
            let other = member.file_name().to_string_lossy().into_owned();
            let uses = |driver: &String| !driver.contains(HANDS_OVER) && !HARMLESS.contains(&driver.as_str());
            let driver = behind(&member.path().join("driver")).filter(uses);
            if let Some(driver) = driver.filter(|_| !devices.contains(&other)) {
                return Err(DeviceError::InUse { device, other, driver });
            }
        }
        Ok(())
    }

    /// Hands a device from its driver to vfio-pci, where it stays.
    fn bind(&self, device: &str) -> Result<(), DeviceError> {
        let (dir, bus) = (self.dir(device), self.sys.join("bus/pci"));
        let is_bound = || behind(&dir.join("driver")).is_some_and(|driver| driver.contains(HANDS_OVER));
        if is_bound() {
            return Ok(());
        }
        // No device loses its driver for one that is not there.
        if bus.join("drivers").join(DRIVER).exists() {
            self.tell(&dir.join("driver_override"), DRIVER)?;
            if dir.join("driver").exists() {
                self.tell(&dir.join("driver/unbind"), device)?;
            }
            self.tell(&bus.join("drivers_probe"), device)?;
        }
        if !is_bound() {
            return Err(DeviceError::NotBound { device: device.to_owned() });
        }
        tracing::info!(device, "vfio-pci has it from now on, for vms");
        Ok(())
    }

    /// Makes a group the vm's, unless another one was faster.
    fn mark(&self, vm: &VmId, group: &str, device: &str) -> Result<(), DeviceError> {
        let mark = self.marks.join(group);
        fs::create_dir_all(&self.marks).map_err(refused("make", &self.marks))?;
        symlink(vm.to_string(), &mark).map_err(|error| match self.owner_of(group) {
            Some(owner) => DeviceError::Taken { device: device.to_owned(), vm: owner },
            None => refused("make", &mark)(error),
        })
    }

    fn tell(&self, file: &Path, text: &str) -> Result<(), DeviceError> {
        (self.write)(file, text).map_err(refused("write to", file))
    }

    /// The vm that has a group.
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

/// The name of what a link of sysfs leads to.
fn behind(link: &Path) -> Option<String> {
    Some(fs::read_link(link).ok()?.file_name()?.to_str()?.to_owned())
}

/// The numbers of an account.
fn numbers(account: &Account) -> Result<(u32, u32), DeviceError> {
    // What cannot be read names nobody.
    let [users, groups] =
        ["/etc/passwd", "/etc/group"].map(|file| fs::read_to_string(file).unwrap_or_default());
    Ok(account.numbers(&users, &groups)?)
}

fn refused(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DeviceError {
    let path = path.display().to_string();
    move |cause| DeviceError::Refused { action, path, cause }
}
