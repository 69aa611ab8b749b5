//! The number of a state machine version.

use serde::{Deserialize, Serialize};

/// A version of the state machine's behaviour: how it applies commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct StateMachineVersion(pub u32);

impl StateMachineVersion {
    /// No state machine version: a server that has not announced one, or a log that predates versions. Programs may
    /// apply such a log differently.
    pub const UNNUMBERED: Self = Self(0);

    // The versions that tests replay. `Feature` lists what each adds.
    pub const V2: Self = Self(2);
    pub const V3: Self = Self(3);
    pub const V4: Self = Self(4);
    pub const V5: Self = Self(5);
    pub const V6: Self = Self(6);
    pub const V7: Self = Self(7);
    pub const V8: Self = Self(8);
    pub const V9: Self = Self(9);
    pub const V10: Self = Self(10);
    pub const V11: Self = Self(11);
    pub const V12: Self = Self(12);

    pub fn is_unnumbered(&self) -> bool {
        *self == Self::UNNUMBERED
    }
}

impl std::fmt::Display for StateMachineVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}
