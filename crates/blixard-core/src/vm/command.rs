//! A host's reports about its VMs.

use blixard_model::{FailureReason, GenerationNumber, VolumeName};
use serde::{Deserialize, Serialize};

use crate::model::{Diagnosis, HealthStatus};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
pub enum VmReport {
    /// The host is fetching the closure of this VM generation from other nodes.
    Fetching { generation: GenerationNumber },
    /// The host is prefetching this generation's closure while the previous generation runs.
    Preparing {
        generation: GenerationNumber,
        /// Why the host last failed to prefetch the VM's closure. The prefetch is retried.
        last_error: Option<String>,
    },
    /// A standby host has prefetched the VM's closure for failover, or failed to. The report carries the VM's epoch at
    /// the time of the prefetch request.
    Prefetched {
        generation: GenerationNumber,
        /// Why the host last failed to prefetch the VM's closure. The prefetch is retried.
        last_error: Option<String>,
    },
    /// The host is starting this generation of the VM.
    Starting { generation: GenerationNumber },
    /// The hypervisor is running.
    Running { generation: GenerationNumber, health: HealthStatus },
    /// The guest's ports or problems have changed. This precedes the report of the health that was found with them.
    Diagnosed { generation: GenerationNumber, diagnosis: Box<Diagnosis> },
    /// The VM was stopped on request, and no process is left.
    Stopped,
    /// The host has removed the files of a deleted VM. The report carries the VM's last epoch.
    FilesGone,
    /// The host has deleted a volume on request. The report carries the epoch in which the volume was created.
    VolumeGone { volume: VolumeName },
    /// A task has finished successfully, and no process is left.
    Succeeded { generation: GenerationNumber },
    /// The VM exited or could not be started, and no process is left.
    Failed { generation: GenerationNumber, reason: FailureReason },
    /// The host could not run the VM, for example because of a missing closure, a D-Bus failure or a full disk. No
    /// process is left.
    HostFailed { generation: GenerationNumber, reason: FailureReason },
}

impl VmReport {
    pub fn failure_mut(&mut self) -> Option<&mut FailureReason> {
        match self {
            Self::Failed { reason, .. }
            | Self::HostFailed { reason, .. }
            | Self::Running { health: HealthStatus::Unhealthy { reason }, .. } => Some(reason),
            _ => None,
        }
    }
}
