//! The number of a state machine version.

use serde::{Deserialize, Serialize};

/// What to do about a server whose version is not [supported](StateMachineVersion::is_supported).
pub const UPGRADE_STEPS: &str = "run `blixard cluster failover pause` if the cluster has that command, and upgrade blixardd on all \
     servers together, without `cluster.hold_version`; see \"Upgrade\" in the manual";

/// A version of the state machine's behaviour: how it applies commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct StateMachineVersion(pub u32);

impl StateMachineVersion {
    /// No state machine version: a server that has not announced one, or a log that predates versions. Programs may
    /// apply such a log differently.
    pub const UNNUMBERED: Self = Self(0);

    // The versions that tests replay. `Feature` lists what each adds.
    pub const V1: Self = Self(1);
    pub const V9: Self = Self(9);
    pub const V10: Self = Self(10);
    pub const V11: Self = Self(11);
    pub const V12: Self = Self(12);
    pub const V13: Self = Self(13);

    /// Whether a node or a cluster with this version works together with this program. The data of older ones still opens.
    pub fn is_supported(self) -> bool {
        self.has(crate::Feature::Changes)
    }

    pub fn is_unnumbered(&self) -> bool {
        *self == Self::UNNUMBERED
    }
}

impl std::fmt::Display for StateMachineVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}
