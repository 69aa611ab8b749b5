//! State machine versions: which behaviour `apply` uses, and which versions this program supports.
//!
//! The active version is part of the state, and every program applies each entry with it. So all servers have the same
//! state during a rolling upgrade, and replaying a log gives the same result. A newer version becomes active after the
//! entry in which the last server announces it.
//!
//! ```text
//! InitCluster ──▶ the bootstrap node's version ── AnnounceVersion by every server ──▶ the newest that all support
//! ```

use blixard_model::NodeId;

use crate::model::ClusterState;
pub use blixard_model::StateMachineVersion;

/// The state machine versions that this program supports.
///
/// Increment `newest` for every change to how `apply` handles an entry that could already be in a log, and guard the
/// change with a [`crate::model::Feature`]. Raise `oldest` when the code for old versions is removed.
pub const SUPPORTED_VERSIONS: SupportedVersions =
    SupportedVersions { oldest: StateMachineVersion(1), newest: StateMachineVersion::V13 };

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

impl SupportedVersions {
    /// Whether this range includes the version, so that the program applies entries exactly as others do.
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
    pub fn has_announced(&self, server: NodeId, machine_version: StateMachineVersion) -> bool {
        self.nodes.get(&server).is_some_and(|node| node.machine_version == machine_version)
    }
}
