//! The reasons for which a rollout delays a VM. The API carries them as text, which the CLI compares.

use crate::VmId;

/// Why it is not a VM's turn yet.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Wait {
    #[error("paused; continue with `blixard deployment resume {0}`")]
    Paused(u64),
    #[error("the canary is healthy; continue with `blixard deployment promote {0}`")]
    Promotion(u64),
    #[error("the canary goes first")]
    Canary,
    /// A VM or group that is ordered before this one.
    #[error("{0} goes first")]
    Order(VmId),
    #[error("other replicas go first")]
    Turn,
    #[error("too few other replicas are available")]
    Budget,
    #[error("leaving DNS and its published ports")]
    Withdrawal,
    #[error("its second instance must be gone first")]
    Instance,
    #[error("the second instances of other VMs must free their capacity first")]
    Room,
    #[error("the ingress applies its guard first")]
    Guard,
}
