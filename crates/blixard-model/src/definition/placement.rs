//! Where a VM may run.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::is_default;

/// Where a VM may run, and what happens to it in a network partition.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Placement {
    /// What a host does with the VM when it loses contact with the cluster. `stop` kills it, so that it can start on
    /// another host. `keep` leaves it running, and it does not fail over. `auto` is `keep` for a VM with a local volume
    /// and no shared volume, and otherwise `stop`. `replace` leaves it running and also starts it on another host, so
    /// it may run twice; that is refused for tasks, and for VMs with lasting volumes or a MAC address on a network.
    #[schemars(extend("default" = "auto"))]
    pub on_partition: OnPartition,
    /// Conditions that the host's labels must meet.
    pub constraints: Vec<Constraint>,
    /// Conditions that the host's labels should meet. Hosts that meet more of them are preferred.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = []))]
    pub preferences: Vec<Constraint>,
    /// Prefer hosts that run VMs with these labels.
    pub affinity: BTreeMap<String, String>,
    /// Avoid hosts that run VMs with these labels.
    pub anti_affinity: BTreeMap<String, String>,
    /// VMs with a higher priority are placed first when capacity is short.
    pub priority: i32,
    /// Whether to spread VMs over hosts or pack them onto few.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = "spread"))]
    pub strategy: Strategy,
    /// Whether to stop VMs of lower priority when no host has capacity for this one. Preemption must also be enabled
    /// for the cluster.
    #[serde(skip_serializing_if = "is_default")]
    #[schemars(extend("default" = false))]
    pub preempts: bool,
    /// How `blixard vm move` and `blixard node drain --move-volumes` move the VM while it runs. `auto` moves it live if
    /// that is possible, and otherwise restarts it. With `live` it stays if it would have to restart.
    #[serde(rename = "move", skip_serializing_if = "is_default")]
    #[schemars(extend("default" = "auto"))]
    pub move_policy: MovePolicy,
}

/// How a running VM is moved to another host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MovePolicy {
    /// Live if that is possible, and otherwise with a restart.
    #[default]
    Auto,
    /// Only live.
    Live,
    /// Always with a restart.
    Restart,
    /// Not at all, even while the VM is stopped.
    Never,
}

/// How to choose among the eligible hosts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Strategy {
    /// Choose the host with the most free memory.
    #[default]
    Spread,
    /// Choose the host with the least free memory that is sufficient for the VM.
    Binpack,
}

/// The implicit label of every VM, for use in affinities. Its value is `tenant/name`.
pub const LABEL_VM: &str = "blixard/vm";
/// The implicit label of every host, for use in constraints. Its value is the node name.
pub const LABEL_NODE: &str = "blixard/node";
/// The implicit label of a host that sets `network.lan`. Its value is the interface.
pub const LABEL_LAN: &str = "blixard/lan";

/// What a host does with a VM when it loses contact with the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OnPartition {
    /// Stop the VM, so that it can start on another host. It never runs twice.
    #[default]
    Stop,
    /// Keep the VM running. It does not fail over to another host.
    Keep,
    /// Like `keep` for a VM that cannot move, because it has a local volume and no shared volume. Otherwise like `stop`.
    Auto,
    /// Keep the VM running, and start a replacement on another host. The old instance stops when its host reconnects.
    Replace,
}

/// A condition on a host's labels.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Constraint {
    /// The key of the host label that the condition tests.
    pub label: String,
    /// How the label's value is compared.
    pub operator: ConstraintOperator,
    /// The values to compare the host's label with. Must be empty for `exists` and `absent`.
    #[serde(default)]
    pub values: Vec<String>,
}

/// How the value of a label is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum ConstraintOperator {
    /// The host's label has one of the listed values.
    In,
    /// The host's label has none of the listed values, or is not set.
    NotIn,
    /// The host has the label, with any value.
    Exists,
    /// The host does not have the label.
    Absent,
}

impl Constraint {
    /// Whether the constraint holds for a host's value of the label.
    pub fn holds(&self, value: Option<&str>) -> bool {
        let listed = value.is_some_and(|value| self.values.iter().any(|listed_value| listed_value == value));
        match self.operator {
            ConstraintOperator::In => listed,
            ConstraintOperator::NotIn => !listed,
            ConstraintOperator::Exists => value.is_some(),
            ConstraintOperator::Absent => value.is_none(),
        }
    }
}

// Formats a placement constraint. A rejected placement stores this text in the replicated state, so it must not change.
impl std::fmt::Display for Constraint {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (label, values) = (&self.label, self.values.join(", "));
        match self.operator {
            ConstraintOperator::In => write!(out, "label {label} in [{values}]"),
            ConstraintOperator::NotIn => write!(out, "label {label} not in [{values}]"),
            ConstraintOperator::Exists => write!(out, "label {label} exists"),
            ConstraintOperator::Absent => write!(out, "label {label} absent"),
        }
    }
}
