//! By which rules `apply` makes a state of a log, and which of them this program knows.
//!
//! Rules are numbered. Those that hold stand in the state, and every entry is applied by them, whichever program reads
//! it: so all servers have the same state, also while they are upgraded one by one, and a log that is read again
//! gives what it gave. The next ones hold from the entry on by which the last server says that it knows them.
//!
//! ```text
//! InitCluster ──▶ rules of the founder ── every server knows newer ones (KnowRules) ──▶ the oldest of what they know
//! ```

use blixard_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::state_machine::state::ClusterState;

/// Rules, by their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
pub struct StateMachineVersion(pub u32);

/// What this program applies entries by.
///
/// `newest` grows by one with every change of what `apply` makes of an entry that could be in a log already; the change
/// asks [`ClusterState::machine_version`] whether it holds. `oldest` grows when branches of old rules are removed.
pub const SUPPORTED_VERSIONS: SupportedVersions =
    SupportedVersions { oldest: StateMachineVersion(1), newest: StateMachineVersion(1) };

/// The rules that a program knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SupportedVersions {
    /// The oldest.
    pub oldest: StateMachineVersion,
    /// The newest.
    pub newest: StateMachineVersion,
}

/// Why a program cannot go on with a state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum UnsupportedVersion {
    /// Newer programs have moved on.
    #[error(
        "the cluster goes by rules {active}, which are newer than what this program knows ({newest}): upgrade \
         this server to what the others run"
    )]
    Newer {
        /// What holds.
        active: StateMachineVersion,
        /// What is known.
        newest: StateMachineVersion,
    },
    /// The cluster has missed a version.
    #[error(
        "the cluster goes by rules {active}, which this program has forgotten (it knows {oldest} and later): run \
         a version between the two on every server first"
    )]
    Forgotten {
        /// What holds.
        active: StateMachineVersion,
        /// What is known.
        oldest: StateMachineVersion,
    },
}

impl StateMachineVersion {
    /// Those of logs of before rules had numbers. No program promises to make of such a log what another one did.
    pub const UNNUMBERED: Self = Self(0);

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes references")]
    pub(crate) fn are_unnumbered(&self) -> bool {
        *self == Self::UNNUMBERED
    }
}

impl std::fmt::Display for StateMachineVersion {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(out)
    }
}

impl SupportedVersions {
    /// Whether a program with these makes of an entry what every other one makes of it by those rules.
    #[must_use]
    pub fn contain(self, machine_version: StateMachineVersion) -> bool {
        (self.oldest..=self.newest).contains(&machine_version)
    }

    /// Whether a program with these can go on where those hold.
    ///
    /// # Errors
    /// When it would make something else of the next entry than the other servers do.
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
    /// Whether a server has said that these are the newest rules it knows.
    #[must_use]
    pub fn has_announced(&self, server: NodeId, machine_version: StateMachineVersion) -> bool {
        self.nodes.get(&server).is_some_and(|node| node.machine_version == machine_version)
    }
}
