//! Names of a VM's systemd units and slices.
//!
//! Each component is escaped as by `systemd-escape` (`-` becomes `\x2d`). So the VMs `a/b-c` and `a-b/c` have different
//! units, and one tenant's slice never nests in another's (systemd reads `-` in a slice name as a level).

use std::fmt;

use crate::name::{TenantName, VmId};

/// Longest unit name that systemd accepts (`UNIT_NAME_MAX` is 256 with the final zero byte).
pub const UNIT_NAME_MAX: usize = 255;

/// The prefix of all unit names of VMs.
pub const VM_UNIT_PREFIX: &str = "blixard-vm-";

/// The systemd unit of the lease watchdog. When it stops, all VM units that are bound to it stop.
pub const LEASE_UNIT: &str = "blixard-lease.service";

/// The unit that shuts guests down gracefully at host shutdown, before their units are stopped.
pub const DRAIN_UNIT: &str = "blixard-drain.service";

/// A marker file that exists during host shutdown. While it exists, VM exits are not failures, and no VM is started.
pub const GOING_DOWN: &str = "/run/blixard-drain/down";

const ESCAPED_DASH: &str = r"\x2d";
const RUN_SUFFIX: &str = "-run.service";
const STOP_SUFFIX: &str = "-stop.service";
const NET_SUFFIX: &str = "-net.service";
const TABLE_SUFFIX: &str = "-nft.service";
const RBD_SUFFIX: &str = "-rbd.service";
const FILES_SUFFIX: &str = "-fs.service";

/// The unit that runs a VM's hypervisor: `blixard-vm-<tenant>-<name>-run.service`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RunUnitName(String);

impl RunUnitName {
    /// The name of the systemd unit that runs this VM's hypervisor.
    pub fn of(vm: &VmId) -> Self {
        Self(unit_name(vm, RUN_SUFFIX))
    }

    /// The length of [`Self::of`], without allocating. The leader parses the ID of every VM in every heartbeat.
    pub(crate) fn length_of(vm: &VmId) -> usize {
        let escaped = |text: &str| text.len() + text.matches('-').count() * (ESCAPED_DASH.len() - 1);
        let names = escaped(vm.tenant().as_str()) + 1 + escaped(vm.name().as_str());
        VM_UNIT_PREFIX.len() + names + RUN_SUFFIX.len()
    }

    /// Parses the VM's ID from a systemd unit name. Returns `None` if the unit does not run a VM's hypervisor.
    pub fn vm(unit: &str) -> Option<VmId> {
        let (tenant, name) = unit.strip_circumfix(VM_UNIT_PREFIX, RUN_SUFFIX)?.split_once('-')?;
        let vm = VmId::new(unescape(tenant)?.parse().ok()?, unescape(name)?.parse().ok()?).ok()?;
        (Self::of(&vm).as_str() == unit).then_some(vm)
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The systemd unit that removes the VM's tap interfaces when the VM ends:
    /// `blixard-vm-<tenant>-<name>-net.service`.
    pub fn net_unit(&self) -> String {
        format!("{}{NET_SUFFIX}", self.0.trim_end_matches(RUN_SUFFIX))
    }

    /// The systemd unit that limits the hypervisor's connections: `blixard-vm-<tenant>-<name>-nft.service`.
    pub fn table_unit(&self) -> String {
        format!("{}{TABLE_SUFFIX}", self.0.trim_end_matches(RUN_SUFFIX))
    }

    /// The systemd unit that serves the VM's RBD volumes: `blixard-vm-<tenant>-<name>-rbd.service`.
    pub fn rbd_unit(&self) -> String {
        format!("{}{RBD_SUFFIX}", self.0.trim_end_matches(RUN_SUFFIX))
    }

    /// The possible cgroup paths of the VM's run unit and virtiofs unit, relative to the cgroup root. They can be
    /// checked even after systemd has unloaded the units.
    pub fn control_groups(&self) -> Vec<String> {
        let Some(vm) = Self::vm(&self.0) else { return Vec::new() };
        let tenant = escape(vm.tenant().as_str());
        let below = |unit: &str| {
            ["blixard", "blixardkeep"].map(|slice| format!("/{slice}.slice/{slice}-{tenant}.slice/{unit}"))
        };
        [below(&self.0), below(FilesUnitName::of(&vm).as_str())].concat()
    }
}

/// The unit that serves a VM's virtiofs shares: `blixard-vm-<tenant>-<name>-fs.service`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FilesUnitName(String);

impl FilesUnitName {
    /// The name of the systemd unit that serves this VM's virtiofs shares.
    pub fn of(vm: &VmId) -> Self {
        Self(unit_name(vm, FILES_SUFFIX))
    }

    /// The name of the virtiofs unit that accompanies a hypervisor unit, or `None` if that does not belong to a VM.
    pub fn beside(run: &RunUnitName) -> Option<Self> {
        RunUnitName::vm(run.as_str()).map(|vm| Self::of(&vm))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for FilesUnitName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The unit that asks a VM's guest to shut down: `blixard-vm-<tenant>-<name>-stop.service`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StopUnitName(String);

impl StopUnitName {
    /// The name of the systemd unit that runs this VM's shutdown program.
    pub fn of(vm: &VmId) -> Self {
        Self(unit_name(vm, STOP_SUFFIX))
    }

    /// The name as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for StopUnitName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl fmt::Display for RunUnitName {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

/// The systemd slice of a tenant's VMs that depend on the host's lease. It is under `blixard.slice`, whose processes
/// are killed when the lease expires.
pub fn tenant_slice(tenant: &TenantName) -> String {
    format!("blixard-{}.slice", escape(tenant.as_str()))
}

/// The slice of a tenant's VMs with `onPartition = "keep"`, outside `blixard.slice`.
pub fn tenant_keep_slice(tenant: &TenantName) -> String {
    format!("blixardkeep-{}.slice", escape(tenant.as_str()))
}

fn unit_name(vm: &VmId, suffix: &str) -> String {
    let tenant = escape(vm.tenant().as_str());
    let name = escape(vm.name().as_str());
    format!("{VM_UNIT_PREFIX}{tenant}-{name}{suffix}")
}

/// Escapes one component of a systemd unit name. Names hold only `a-z`, `0-9` and `-`, of which systemd escapes the
/// last.
fn escape(component: &str) -> String {
    component.replace('-', ESCAPED_DASH)
}

fn unescape(component: &str) -> Option<String> {
    let plain = component.replace(ESCAPED_DASH, "-");
    (!plain.contains('\\')).then_some(plain)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn unit(vm: &str) -> String {
        RunUnitName::of(&vm.parse().unwrap()).to_string()
    }

    #[test]
    fn dashes_in_names_are_escaped() {
        assert_eq!(unit("web"), "blixard-vm-default-web-run.service");
        assert_eq!(unit("a/b-c"), r"blixard-vm-a-b\x2dc-run.service");
        assert_eq!(unit("a-b/c"), r"blixard-vm-a\x2db-c-run.service");
        assert_eq!(tenant_slice(&"a-b".parse().unwrap()), r"blixard-a\x2db.slice");
        assert_eq!(tenant_keep_slice(&"a-b".parse().unwrap()), r"blixardkeep-a\x2db.slice");
    }

    #[test]
    fn vm_cgroups_are_in_tenant_slice() {
        let name = RunUnitName::of(&"a-b/web".parse().unwrap());
        assert_eq!(
            name.control_groups(),
            [
                r"/blixard.slice/blixard-a\x2db.slice/blixard-vm-a\x2db-web-run.service",
                r"/blixardkeep.slice/blixardkeep-a\x2db.slice/blixard-vm-a\x2db-web-run.service",
                r"/blixard.slice/blixard-a\x2db.slice/blixard-vm-a\x2db-web-fs.service",
                r"/blixardkeep.slice/blixardkeep-a\x2db.slice/blixard-vm-a\x2db-web-fs.service",
            ]
        );
    }

    #[test]
    fn foreign_units_do_not_parse_as_vms() {
        for name in [
            "",
            "ssh.service",
            "blixard-vm-run.service",
            "blixard-vm-a-run.service",
            "blixard-vm-a-b-net.service",
            "blixard-vm-a-b-c-run.service",
            r"blixard-vm-a-b\x2fc-run.service",
            "blixard-vm-A-b-run.service",
        ] {
            assert_eq!(RunUnitName::vm(name), None, "{name}");
        }
    }

    proptest! {
        #[test]
        fn unit_name_round_trips_to_vm(
            tenant in "[a-z0-9]([a-z0-9-]{0,14}[a-z0-9])?", name in "[a-z0-9]([a-z0-9-]{0,14}[a-z0-9])?",
        ) {
            let vm: VmId = format!("{tenant}/{name}").parse().unwrap();
            prop_assert_eq!(RunUnitName::length_of(&vm), RunUnitName::of(&vm).as_str().len());
            prop_assert_eq!(RunUnitName::vm(RunUnitName::of(&vm).as_str()), Some(vm));
        }
    }
}
