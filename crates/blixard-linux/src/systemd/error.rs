//! Classifies D-Bus errors by how callers handle them.

use blixard_core::ports::units::UnitError;

const NO_SUCH_UNIT: &str = "org.freedesktop.systemd1.NoSuchUnit";
const NO_SUCH_JOB: &str = "org.freedesktop.systemd1.NoSuchJob";
const UNIT_EXISTS: &str = "org.freedesktop.systemd1.UnitExists";
const ALREADY_SUBSCRIBED: &str = "org.freedesktop.systemd1.AlreadySubscribed";

/// Names of the errors that come from D-Bus itself, not from systemd: the call was not delivered, or not answered.
const UNREACHABLE_ERRORS: [&str; 7] = [
    "org.freedesktop.DBus.Error.Disconnected",
    "org.freedesktop.DBus.Error.NameHasNoOwner",
    "org.freedesktop.DBus.Error.NoReply",
    "org.freedesktop.DBus.Error.NoServer",
    "org.freedesktop.DBus.Error.ServiceUnknown",
    "org.freedesktop.DBus.Error.TimedOut",
    "org.freedesktop.DBus.Error.Timeout",
];

#[derive(Debug)]
pub(crate) enum CallError {
    /// No unit of that name is loaded.
    NoSuchUnit,
    /// systemd does not know the job, because it has already ended.
    NoSuchJob,
    /// A systemd unit of that name is already loaded.
    UnitExists { reason: String },
    /// This connection receives systemd's signals already.
    AlreadySubscribed,
    /// The bus or systemd is not responding.
    Unreachable { reason: String },
    /// systemd rejected the call.
    Refused { reason: String },
}

impl CallError {
    /// Converts this D-Bus error to a unit error that names the failed operation.
    pub(crate) fn during(self, action: &'static str, unit: &str) -> UnitError {
        match self {
            Self::Unreachable { reason } => UnitError::Unreachable { reason },
            other => UnitError::Refused { action, unit: unit.to_owned(), reason: other.reason() },
        }
    }

    /// Returns the text of this D-Bus error, without the name of the operation that failed.
    pub(crate) fn reason(self) -> String {
        match self {
            Self::NoSuchUnit => "the unit is not loaded".to_owned(),
            Self::NoSuchJob => "the job has ended".to_owned(),
            Self::AlreadySubscribed => "already subscribed".to_owned(),
            Self::Unreachable { reason } | Self::UnitExists { reason } | Self::Refused { reason } => reason,
        }
    }

    fn named(name: &str, reason: String) -> Self {
        match name {
            NO_SUCH_UNIT => Self::NoSuchUnit,
            NO_SUCH_JOB => Self::NoSuchJob,
            UNIT_EXISTS => Self::UnitExists { reason },
            ALREADY_SUBSCRIBED => Self::AlreadySubscribed,
            name if UNREACHABLE_ERRORS.contains(&name) => Self::Unreachable { reason },
            _ => Self::Refused { reason },
        }
    }
}

impl From<zbus::Error> for CallError {
    fn from(error: zbus::Error) -> Self {
        match error {
            zbus::Error::MethodError(name, detail, _) => {
                let reason = detail.unwrap_or_else(|| name.to_string());
                Self::named(name.as_str(), reason)
            }
            // A D-Bus message could not be encoded or decoded. The connection is still usable.
            zbus::Error::Variant(cause) => Self::Refused { reason: cause.to_string() },
            other => Self::Unreachable { reason: other.to_string() },
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn answered(name: &str) -> UnitError {
        CallError::named(name, "because".to_owned()).during("start", "a.service")
    }

    #[test]
    fn bus_error_is_unreachable() {
        for name in UNREACHABLE_ERRORS {
            assert_matches!(answered(name), UnitError::Unreachable { .. }, "{name}");
        }
    }

    #[test]
    fn systemd_error_is_refusal_with_reason() {
        for name in [UNIT_EXISTS, "org.freedesktop.DBus.Error.InvalidArgs"] {
            assert_eq!(answered(name).to_string(), "systemd refused to start a.service: because");
        }
    }

    #[test]
    fn broken_connection_is_unreachable() {
        let broken = std::io::Error::from(std::io::ErrorKind::BrokenPipe);
        let error = CallError::from(zbus::Error::InputOutput(broken.into()));
        assert_matches!(error, CallError::Unreachable { .. });
    }
}
