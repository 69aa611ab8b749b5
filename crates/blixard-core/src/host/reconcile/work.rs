//! The operation in flight for a VM, and whether it is still wanted.
//!
//! Operations normally run to completion. But a fetch can take minutes, and a start whose guest never notifies takes
//! its whole deadline, so these two are cancelled when the assignment changes.

use blixard_model::{Epoch, GenerationNumber};

use super::{Action, is_wanted, unreadable};
use crate::fencing::assignment::{Assignment, Intent};

/// The operation that the host is currently performing on a VM.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Work {
    #[default]
    Idle,
    /// An operation on the VM is in progress and cannot be cancelled.
    Busy,
    /// The host is fetching the Nix closure of this VM generation. The fetch does not affect a running VM.
    Fetching { epoch: Epoch, generation: GenerationNumber },
    /// This generation of the VM is being started.
    Starting { epoch: Epoch, generation: GenerationNumber },
    /// The guest activates another generation. A further generation waits for that, but a stop does not.
    Switching { epoch: Epoch },
}

impl Work {
    /// Whether a systemd unit of the VM may exist after this operation.
    pub(crate) fn is_on_units(self) -> bool {
        matches!(self, Self::Busy | Self::Starting { .. })
    }

    /// The action that cancels this operation on a VM, if it is no longer wanted.
    pub(super) fn cancellation(self, assignment: Option<&Assignment>) -> Option<Action> {
        match self {
            Self::Fetching { epoch, generation } if !is_wanted(assignment, epoch, generation) => {
                Some(Action::CancelFetch)
            }
            Self::Starting { epoch, .. } if unreadable::leaves_alone(assignment, epoch) => None,
            Self::Starting { epoch, generation } if !is_wanted(assignment, epoch, generation) => {
                Some(Action::CancelStart)
            }
            Self::Switching { epoch } => {
                let runs = assignment.is_some_and(|assignment| {
                    assignment.epoch == epoch && !matches!(assignment.intent, Intent::Stop | Intent::Kill)
                });
                (!runs).then_some(Action::CancelStart)
            }
            Self::Idle | Self::Busy | Self::Fetching { .. } | Self::Starting { .. } => None,
        }
    }
}
