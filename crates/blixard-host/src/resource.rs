//! The resources that a VM needs on its host. Each module has `prepare`, which runs before the VM's unit starts, and
//! `release`. A release is idempotent, and also works for a resource that an earlier daemon prepared.
//!
//! [`crate::execute`] decides the order, and which failures end an action.

pub(crate) mod account;
pub(crate) mod closure;
pub(crate) mod devices;
pub(crate) mod network;
pub(crate) mod secrets;
pub(crate) mod switch;
pub(crate) mod volumes;

use blixard_model::chain;

/// Why the host cannot prepare or release a resource. The VM is not at fault.
#[derive(Debug)]
pub(crate) struct HostFailure(pub(crate) String);

impl HostFailure {
    /// The host's policy does not allow something that the VM requests.
    pub(crate) fn of_policy(error: impl std::fmt::Display) -> Self {
        Self(error.to_string())
    }
}

impl<E: std::error::Error + 'static> From<E> for HostFailure {
    fn from(error: E) -> Self {
        Self(chain(&error))
    }
}
