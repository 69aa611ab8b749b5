//! The keys `kind`, `resources`, `hypervisor`, `kvm` and `restart`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::units;

/// Whether a VM runs indefinitely or to completion.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum VmKind {
    /// The VM runs indefinitely, and is restarted whenever it exits.
    #[default]
    Service,
    /// The VM runs to completion. It succeeds when its runner exits with status 0, and is not run again.
    Task,
}

/// The resources that a VM needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Resources {
    /// Number of virtual CPUs.
    #[schemars(range(min = 1, max = 1024))]
    pub vcpus: u32,
    /// Guest memory in MiB.
    #[serde(deserialize_with = "units::mebibytes")]
    #[schemars(range(min = 16, max = 16_777_216), transform = units::or_size)]
    pub memory_mib: u64,
    /// Memory for the hypervisor in addition to the guest's, in MiB. NixOS guests that are emulated or have more than
    /// 16 GiB get a higher default.
    #[serde(default = "default_overhead", deserialize_with = "units::mebibytes")]
    #[schemars(range(max = 65_536), transform = units::or_size)]
    pub overhead_mib: u64,
}

pub(super) const fn default_overhead() -> u64 {
    256
}

/// A hypervisor that can run a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
#[expect(missing_docs, reason = "each is the name of a program")]
pub enum Hypervisor {
    #[default]
    Qemu,
    CloudHypervisor,
    Firecracker,
    Crosvm,
    Kvmtool,
    Stratovirt,
    Alioth,
}

/// Whether a VM needs hardware virtualisation (KVM).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum KvmUse {
    /// The VM only runs on hosts with KVM.
    Required,
    /// The VM uses KVM where it is available.
    #[default]
    Preferred,
    /// The VM never uses KVM. The guest is emulated.
    Unused,
}

/// How a VM is restarted after it exits. A guest reboot counts as an exit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Restart {
    /// Delay before each restart in milliseconds, at least 1000. For a task, it doubles with each consecutive failure,
    /// up to five minutes.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 3_600_000), transform = units::or_duration)]
    pub delay_ms: u64,
    /// Maximum number of starts within `withinMs`, after which the VM counts as failed. For a task, the maximum number
    /// of failed attempts, with no time window. Runs that were stopped or lost their host do not count.
    #[schemars(range(min = 1, max = 1000))]
    pub burst: u32,
    /// The time window in which the VM's starts are counted against `burst`, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 86_400_000), transform = units::or_duration)]
    pub within_ms: u64,
}

impl Default for Restart {
    fn default() -> Self {
        Self { delay_ms: 1000, burst: 5, within_ms: 120_000 }
    }
}

impl Hypervisor {
    /// Every hypervisor that a spec can name.
    pub const ALL: [Self; 7] = [
        Self::Qemu,
        Self::CloudHypervisor,
        Self::Firecracker,
        Self::Crosvm,
        Self::Kvmtool,
        Self::Stratovirt,
        Self::Alioth,
    ];

    /// The hypervisor's name as written in a spec.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Qemu => "qemu",
            Self::CloudHypervisor => "cloud-hypervisor",
            Self::Firecracker => "firecracker",
            Self::Crosvm => "crosvm",
            Self::Kvmtool => "kvmtool",
            Self::Stratovirt => "stratovirt",
            Self::Alioth => "alioth",
        }
    }
}
