//! What is in flight for a vm, and whether it is still wanted.
//!
//! An operation is left alone until it is done. A fetch and a start can take minutes, a start that its guest never
//! notifies all of its deadline: these are given up when something else is wanted.

use blixard_types::{Epoch, GenerationNumber};

use super::{Action, is_wanted, unreadable};
use crate::fencing::assignment::Assignment;

/// Whether an operation on a vm is in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Work {
    /// None is.
    #[default]
    Idle,
    /// One is.
    Busy,
    /// The closure of this generation is being fetched. That changes nothing of the vm.
    Fetching {
        /// The placement.
        epoch: Epoch,
        /// What is fetched.
        generation: GenerationNumber,
    },
    /// This generation is being started.
    Starting {
        /// The placement.
        epoch: Epoch,
        /// What is started.
        generation: GenerationNumber,
    },
}

impl Work {
    /// Whether it may leave a unit.
    pub(crate) fn is_on_units(self) -> bool {
        matches!(self, Self::Busy | Self::Starting { .. })
    }

    /// What gives it up, if it is for nothing.
    pub(super) fn is_futile(self, assignment: Option<&Assignment>) -> Option<Action> {
        match self {
            Self::Fetching { epoch, generation } if !is_wanted(assignment, epoch, generation) => {
                Some(Action::CancelFetch)
            }
            Self::Starting { epoch, .. } if unreadable::leaves_alone(assignment, epoch) => None,
            Self::Starting { epoch, generation } if !is_wanted(assignment, epoch, generation) => {
                Some(Action::CancelStart)
            }
            Self::Idle | Self::Busy | Self::Fetching { .. } | Self::Starting { .. } => None,
        }
    }
}
