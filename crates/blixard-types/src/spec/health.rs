//! When a VM counts as healthy.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::units;

/// When a VM counts as healthy. Within `deadlineMs` of its start, it must send READY (if its runner notifies) or stay
/// up for `activeForMs`, and pass all checks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Health {
    /// How long the VM must stay up to count as healthy if it sends no READY notification, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(max = 3_600_000), transform = units::or_duration)]
    pub active_for_ms: u64,
    /// How long after its start the VM must be healthy, in milliseconds.
    #[serde(deserialize_with = "units::milliseconds")]
    #[schemars(range(min = 1000, max = 86_400_000), transform = units::or_duration)]
    pub deadline_ms: u64,
    /// Additional TCP or HTTP checks that must pass before the VM counts as healthy.
    pub checks: Vec<Check>,
    /// systemd units in the guest that must be active, such as `nginx.service`. If there are units or checks, other
    /// units may fail. Needs the guest agent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub units: Vec<String>,
    /// Restart a VM that was healthy once it has been unhealthy for this long, in milliseconds. By default an unhealthy
    /// VM keeps running.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "units::optional_milliseconds")]
    #[schemars(with = "Option<units::RestartAfter>")]
    pub restart_after_ms: Option<u64>,
}

impl Default for Health {
    fn default() -> Self {
        Self {
            active_for_ms: 3000,
            deadline_ms: 120_000,
            checks: Vec::new(),
            units: Vec::new(),
            restart_after_ms: None,
        }
    }
}

/// A health check. `tcp` and `http` run on the VM's host, and `command` in the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields, tag = "kind")]
pub enum Check {
    /// Passes if a TCP connection is accepted.
    Tcp {
        /// The guest's IP address and port, such as `10.0.0.2:80` or `[fd00::2]:80`.
        address: String,
    },
    /// Passes if a plain HTTP GET returns a status from 200 to 399.
    Http {
        /// The guest's IP address and port, as for `tcp`.
        address: String,
        /// The request path, starting with `/`.
        path: String,
    },
    /// Passes if a command in the guest exits with status 0 within 5 s. Needs the guest agent.
    Command {
        /// The program and its arguments. It runs as root, without a shell.
        argv: Vec<String>,
    },
}
