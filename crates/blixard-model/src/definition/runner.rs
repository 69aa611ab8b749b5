//! What the guest module and the evaluator report about a VM's runner. Users set none of it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::is_default;
use crate::VolumeName;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct RunnerFacts {
    /// The guest's CPU model, if that does not depend on its host.
    #[serde(skip_serializing_if = "is_default")]
    pub portable_cpu: Option<String>,
    /// Whether the runner starts QEMU without a QMP socket.
    #[serde(skip_serializing_if = "is_default")]
    pub lacks_qmp: bool,
    /// The entry of `nixosConfigurations` that has the guest in its `microvm.vms`.
    #[serde(skip_serializing_if = "is_default")]
    pub declared_in: Option<String>,
    /// Whether the runner opens a volume's overlay instead of its image, if that exists.
    #[serde(skip_serializing_if = "is_default")]
    pub opens_overlays: bool,
    /// The name of the volume that grows as it fills.
    #[serde(skip_serializing_if = "is_default")]
    pub growing_volume: Option<VolumeName>,
    /// The directories of the guest whose files may be lost.
    #[serde(skip_serializing_if = "is_default")]
    pub disposable: Vec<String>,
    /// A hash of each part that only a boot can change, such as `kernel`. A plan names the changed parts as the reason
    /// for a restart.
    #[serde(skip_serializing_if = "is_default")]
    pub boot_parts: BTreeMap<String, String>,
}
