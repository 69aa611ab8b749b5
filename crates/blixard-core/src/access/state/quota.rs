//! Quotas, and the use of each tenant that counts against them.
//!
//! The use is computed from the state and never stored. A VM counts with its target generation, whether or not it runs,
//! so starting a VM or failing it over never needs a check.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::definition::VolumeKind;
use blixard_model::text::count;
use blixard_model::{Definition, TenantName, VmId};
use serde::{Deserialize, Serialize};

use super::number;
use crate::model::{ClusterState, Volume, VolumeDisposition};

/// The part of a VM's `overheadMib` that does not count as memory. It equals the key's default, so that a quota of
/// 4 GiB fits two guests of 2 GiB. The rest counts, because a runner can use it like guest memory.
const FREE_OVERHEAD_MIB: u64 = 256;

/// The upper limits of a tenant's use. `None` is unlimited.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct Quota {
    #[serde(deserialize_with = "number::count")]
    pub vms: Option<u64>,
    #[serde(deserialize_with = "number::count")]
    pub vcpus: Option<u64>,
    #[serde(deserialize_with = "number::mebibytes")]
    pub memory_mib: Option<u64>,
    #[serde(deserialize_with = "number::mebibytes")]
    pub disk_mib: Option<u64>,
}

/// The resources of all of a tenant's VMs, including stopped ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TenantUse {
    pub vms: u64,
    pub vcpus: u64,
    pub memory_mib: u64,
    /// Snapshots and local and ephemeral volumes at their full size, including kept and abandoned ones. Shares that
    /// hold state count at their measured size.
    pub disk_mib: u64,
}

/// A resource that a quota limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QuotaResource {
    Vms,
    Vcpus,
    Memory,
    Disk,
}

impl QuotaResource {
    pub const ALL: [Self; 4] = [Self::Vms, Self::Vcpus, Self::Memory, Self::Disk];

    /// The resource's key in `quota`.
    pub const fn key(self) -> &'static str {
        match self {
            Self::Vms => "vms",
            Self::Vcpus => "vcpus",
            Self::Memory => "memoryMib",
            Self::Disk => "diskMib",
        }
    }

    /// An amount with its unit: "3 VMs", "512 MiB" or "4 GiB". It is never rounded.
    pub fn amount(self, amount: u64) -> String {
        match self {
            Self::Vms => count(amount, "VM"),
            Self::Vcpus => count(amount, "vCPU"),
            Self::Memory | Self::Disk if amount > 0 && amount.is_multiple_of(1024) => {
                format!("{} GiB", amount / 1024)
            }
            Self::Memory | Self::Disk => format!("{amount} MiB"),
        }
    }

    /// An amount with its unit and the resource: "3 VMs" or "4 GiB of memory".
    pub fn describe(self, amount: u64) -> String {
        let resource = match self {
            Self::Vms | Self::Vcpus => "",
            Self::Memory => " of memory",
            Self::Disk => " of disk",
        };
        format!("{}{resource}", self.amount(amount))
    }
}

impl Quota {
    pub const fn of(&self, resource: QuotaResource) -> Option<u64> {
        match resource {
            QuotaResource::Vms => self.vms,
            QuotaResource::Vcpus => self.vcpus,
            QuotaResource::Memory => self.memory_mib,
            QuotaResource::Disk => self.disk_mib,
        }
    }
}

impl TenantUse {
    pub const fn of(&self, resource: QuotaResource) -> u64 {
        match resource {
            QuotaResource::Vms => self.vms,
            QuotaResource::Vcpus => self.vcpus,
            QuotaResource::Memory => self.memory_mib,
            QuotaResource::Disk => self.disk_mib,
        }
    }

    /// Adds a VM, without the volumes that the state already records.
    fn add_vm(&mut self, state: &ClusterState, id: &VmId, spec: &Definition) {
        let resources = spec.resources;
        self.vms += 1;
        self.vcpus += u64::from(resources.vcpus);
        self.memory_mib += resources.memory_mib + resources.overhead_mib.saturating_sub(FREE_OVERHEAD_MIB);
        self.disk_mib +=
            spec.volumes_of(VolumeKind::Ephemeral).map(|(_, volume)| volume.counted_mib()).sum::<u64>();
        for (_, wanted, record) in state.managed_volumes(state.data_owner(id), spec) {
            self.disk_mib += wanted.counted_mib().saturating_sub(record.map_or(0, |record| record.size_mib));
        }
    }
}

impl ClusterState {
    /// The use of each tenant that is declared, or that has VMs or volumes.
    pub fn tenant_use(&self) -> BTreeMap<TenantName, TenantUse> {
        let declared = self.access.policy.iter().flat_map(|policy| policy.tenants.keys());
        let mut uses = self.use_after(&BTreeMap::new(), |_| true, true);
        for tenant in declared {
            uses.entry(tenant.clone()).or_default();
        }
        uses
    }

    pub(crate) fn disk_quota_mib(&self, tenant: &TenantName) -> Option<u64> {
        self.access.policy.as_ref()?.tenants.get(tenant)?.quota.disk_mib
    }

    pub(crate) fn disk_use_mib(&self, tenant: &TenantName) -> u64 {
        self.use_after(&BTreeMap::new(), |other| other == tenant, true)
            .get(tenant)
            .map_or(0, |used| used.disk_mib)
    }

    /// The use of the selected tenants after the VMs in `defined` are added or replaced. Omits tenants that use nothing.
    pub(crate) fn use_after(
        &self,
        defined: &BTreeMap<&VmId, &Definition>,
        selected: impl Fn(&TenantName) -> bool,
        counts_retiring: bool,
    ) -> BTreeMap<TenantName, TenantUse> {
        let mut uses: BTreeMap<TenantName, TenantUse> = BTreeMap::new();
        let others = self.vms.iter().filter(|(id, _)| selected(id.tenant()) && !defined.contains_key(id));
        let others = others.filter(|(_, vm)| !vm.rollout.surplus || counts_retiring && vm.is_retiring());
        let others = others.filter(|(id, _)| counts_retiring || !self.is_outgoing(id));
        let others = others.filter_map(|(id, vm)| Some((id, self.target_spec(vm)?)));
        let new = defined.iter().map(|(id, spec)| (*id, *spec)).filter(|(id, _)| selected(id.tenant()));
        for (id, spec) in others.chain(new) {
            uses.entry(id.tenant().clone()).or_default().add_vm(self, id, spec);
        }
        let owners: BTreeSet<&VmId> = self.disk_owners().filter(|id| selected(id.tenant())).collect();
        for id in owners {
            // A move is no reason to exceed a quota.
            let counts = |image: &&Volume| !matches!(image.disposition, VolumeDisposition::Superseded { .. });
            let images = self.images_of(id).map(|(_, image)| image).filter(counts).map(Volume::counted_mib);
            let copies = self.data.copies_of(id).map(|(_, size_mib)| size_mib);
            uses.entry(id.tenant().clone()).or_default().disk_mib += images.chain(copies).sum::<u64>();
        }
        uses
    }
}
