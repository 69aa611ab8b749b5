//! Which of its devices a host gives to vms, and which vm has one.
//!
//! An address is written into a runner when that is built, and is another device on each host. So two vms may ask for the
//! same one and get it, each on a host of its own; unlike what [`blixard_types::spec::Claim`] names, it is not the cluster's.

use std::collections::{BTreeMap, BTreeSet};

use blixard_types::{NodeId, Spec, VmId};
use serde::{Deserialize, Serialize};

use super::{ClusterState, Restart, Vm};

/// Why a vm does not get a device of a host.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "the fields are named in each message")]
pub enum NoDevice {
    /// Nobody there has said that vms may have it.
    #[error("does not give {device} to vms: `devices` of its configuration does not name it")]
    NotNamed { device: String },
    /// Another vm is there that has it, or is to get it.
    #[error("has given {device} to {vm}")]
    Taken { device: String, vm: VmId },
}

/// Whether a host that gives these devices to vms has all that one wants.
///
/// # Errors
/// The first that it does not give.
pub fn offers<'a>(
    given: &BTreeSet<String>,
    wanted: impl IntoIterator<Item = &'a String>,
) -> Result<(), NoDevice> {
    match wanted.into_iter().find(|device| !given.contains(*device)) {
        Some(device) => Err(NoDevice::NotNamed { device: device.clone() }),
        None => Ok(()),
    }
}

impl ClusterState {
    /// The devices that a vm has on the host that it is placed on.
    pub(crate) fn devices_of(&self, vm: &Vm) -> BTreeSet<String> {
        self.devices_with(vm, self.target_spec(vm).filter(|_| vm.restart != Restart::Leaves))
    }

    /// Those that it has there if this is to run next: what runs has its own until it is gone, as with room.
    fn devices_with(&self, vm: &Vm, next: Option<&Spec>) -> BTreeSet<String> {
        let specs = self.spec_that_runs(vm).into_iter().chain(next);
        specs.flat_map(|spec| spec.devices.iter().cloned()).collect()
    }

    /// Whether a vm of this spec finds its devices free on a host, once these are defined.
    pub(crate) fn check_devices(
        &self,
        defined: &BTreeMap<&VmId, &Spec>,
        node: NodeId,
        (id, spec): (&VmId, &Spec),
    ) -> Result<(), NoDevice> {
        if spec.devices.is_empty() {
            return Ok(());
        }
        for (other, of) in self.vms.iter().filter(|&(other, of)| other != id && of.run.host() == Some(node)) {
            let next = defined.get(other);
            let has = next.map_or_else(|| self.devices_of(of), |spec| self.devices_with(of, Some(spec)));
            if let Some(device) = spec.devices.iter().find(|device| has.contains(*device)) {
                return Err(NoDevice::Taken { device: device.clone(), vm: other.clone() });
            }
        }
        Ok(())
    }
}
