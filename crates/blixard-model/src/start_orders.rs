//! What a server tells a host about the start of a generation, beside its definition.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct StartOrders {
    /// `None` unless the generation has `update.strategy = "switch"`.
    pub switch: Option<SwitchOrder>,
    /// Whether the host must fetch the generation, and then end the VM's placement instead of starting it.
    pub awaits_snapshot: bool,
}

/// Whether a running guest may switch to a generation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SwitchOrder {
    /// A guest can switch between generations that have the same key.
    pub boot_key: String,
    pub may_switch: bool,
    /// Whether the generation has been healthy. A host learns that only with `may_switch`.
    pub is_proven: bool,
}
