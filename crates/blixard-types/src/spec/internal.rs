//! The parts of the released parser that `blixard-model` shares. They are not public API, and may change in any release.

pub use super::network::{optional_port_number, port_number};
pub use super::parse::{check_schema, read};
pub use super::protection::nightly;
pub use super::rollout::parse_after;
pub use super::task::{Timeout, timeout};
pub use super::units::{RestartAfter, mebibytes, milliseconds, optional_milliseconds, or_duration, or_size};
use super::{Auth, RequestTarget, Spec, SpecError};

/// A sign-in without headers or exceptions.
#[must_use]
pub fn auth(vm: String, port: String, path: RequestTarget) -> Auth {
    Auth { vm, port, path, headers: [].into(), except: [].into() }
}

/// Checks the rules for switching and for the volumes of shares, which [`Spec::validate`] omits.
pub fn check_written(spec: &Spec) -> Result<(), SpecError> {
    if spec.switches() {
        spec.check_switch()?;
    }
    spec.check_directories()
}
