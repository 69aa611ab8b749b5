//! State machine versions: which behaviour `apply` uses, and which versions this program supports.
//!
//! The active version is part of the state, and every program applies each entry with it. So all servers have the same
//! state during a rolling upgrade, and replaying a log gives the same result. A newer version becomes active after the
//! entry in which the last server announces it.
//!
//! ```text
//! InitCluster ──▶ the bootstrap node's version ── AnnounceVersion by every server ──▶ the newest that all support
//! ```

use blixard_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::model::ClusterState;

/// A version of the state machine's behaviour: how it applies commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct StateMachineVersion(pub u32);

/// The state machine versions that this program supports.
///
/// Increment `newest` for every change to how `apply` handles an entry that could already be in a log, and guard the
/// change with a [`super::Feature`]. Raise `oldest` when the code for old versions is removed.
pub const SUPPORTED_VERSIONS: SupportedVersions =
    SupportedVersions { oldest: StateMachineVersion(1), newest: StateMachineVersion::V11 };

/// An inclusive range of state machine versions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedVersions {
    pub oldest: StateMachineVersion,
    pub newest: StateMachineVersion,
}

/// Why this program does not support the cluster's state machine version.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedVersion {
    #[error(
        "the cluster uses state machine version {active}, but this program supports at most {newest}: \
         upgrade this server to the release that the others run"
    )]
    Newer { active: StateMachineVersion, newest: StateMachineVersion },
    /// The cluster's state machine version is too old for this program, because an upgrade skipped a release.
    #[error(
        "the cluster uses state machine version {active}, but this program needs at least {oldest}: first \
         run an intermediate release on every server"
    )]
    Forgotten { active: StateMachineVersion, oldest: StateMachineVersion },
}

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

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    pub(crate) fn is_unnumbered(&self) -> bool {
        *self == Self::UNNUMBERED
    }
}

impl std::fmt::Display for StateMachineVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}

impl SupportedVersions {
    /// Whether this range includes the version, so that the program applies entries exactly as others do.
    #[must_use]
    pub fn contain(self, machine_version: StateMachineVersion) -> bool {
        (self.oldest..=self.newest).contains(&machine_version)
    }

    /// Checks that a program with this range can continue at version `active`.
    /// Fails if it would apply the next entry differently from the other servers.
    pub fn check(self, active: StateMachineVersion) -> Result<(), UnsupportedVersion> {
        let Self { oldest, newest } = self;
        match active {
            _ if active > newest => Err(UnsupportedVersion::Newer { active, newest }),
            _ if active < oldest && active != StateMachineVersion::UNNUMBERED => {
                Err(UnsupportedVersion::Forgotten { active, oldest })
            }
            _ => Ok(()),
        }
    }
}

impl ClusterState {
    /// Whether a server has announced this as its newest state machine version.
    #[must_use]
    pub fn has_announced(&self, server: NodeId, machine_version: StateMachineVersion) -> bool {
        self.nodes.get(&server).is_some_and(|node| node.machine_version == machine_version)
    }
}
