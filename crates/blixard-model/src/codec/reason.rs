//! The causes that hosts encode in the reason for a failed move or an unhealthy guest.

use std::fmt::Display;

/// A cause of a failed move that decides the method of the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MoveFailure {
    /// The hypervisor cannot mirror the guest's disks.
    NoLiveCopy,
    /// The target cannot run the guest's CPU model.
    CpuDiffers,
}

impl MoveFailure {
    /// The words that a reason must contain to have this cause.
    pub const fn encode(self) -> &'static str {
        match self {
            Self::NoLiveCopy => "the guest cannot be copied while it runs",
            Self::CpuDiffers => {
                "the target's CPU has another vendor, or lacks a feature of the guest's model"
            }
        }
    }

    pub fn is_cause_of(self, reason: &str) -> bool {
        reason.contains(self.encode())
    }
}

const PAUSED: &str = "paused: ";

/// The reason for the ill health of a guest that its hypervisor has paused.
pub fn encode_pause(cause: impl Display) -> String {
    format!("{PAUSED}{cause}")
}

/// Why the guest is paused, if that is the reason for its ill health.
pub fn decode_pause(reason: &str) -> Option<&str> {
    reason.strip_prefix(PAUSED)
}
