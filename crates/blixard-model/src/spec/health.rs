//! When a VM counts as healthy.

use std::borrow::Cow;
use std::net::Ipv4Addr;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};

use super::network::PortNumber;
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
    /// TCP, HTTP or command checks. The VM is healthy while all of them pass.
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", tag = "kind", try_from = "WrittenCheck")]
pub enum Check {
    /// Passes if a TCP connection is accepted.
    Tcp {
        /// The guest's IP address and port, such as `10.0.0.2:80` or `[fd00::2]:80`. `:80` is a port at the VM's
        /// address in the cluster network.
        address: String,
    },
    /// Passes if a plain HTTP GET returns a status from 200 to 399.
    Http {
        /// The guest's IP address and port, as for `tcp`.
        address: String,
        /// The request path, starting with `/`.
        path: String,
        /// The `Host` header, if the check sets one.
        #[serde(skip_serializing_if = "Option::is_none")]
        host: Option<String>,
    },
    /// Passes if a command in the guest exits with status 0 within 5 s. Needs the guest agent.
    Command {
        /// The program and its arguments. It runs as root, without a shell.
        argv: Vec<String>,
    },
}

impl Check {
    /// Whether this is an HTTP check that sets its `Host` header.
    #[must_use]
    pub const fn has_host(&self) -> bool {
        matches!(self, Self::Http { host: Some(_), .. })
    }

    /// Gives an HTTP check without a `Host` header the one that `name_of` returns for its port.
    pub fn default_host(&mut self, name_of: impl FnOnce(u16) -> Option<String>) {
        if let Self::Http { address, host: host @ None, .. } = self {
            *host = address.strip_prefix(':').and_then(|port| name_of(port.parse().ok()?));
        }
    }

    /// The port of a check that has no IP address, and so applies to the VM's address in the cluster network.
    #[must_use]
    pub fn own_port(&self) -> Option<u16> {
        let (Self::Tcp { address } | Self::Http { address, .. }) = self else { return None };
        address.strip_prefix(':')?.parse().ok().filter(|port| *port != 0)
    }

    /// This check for a VM whose address in the cluster network is `own`.
    #[must_use]
    pub fn at(&self, guest_ip: Ipv4Addr) -> Self {
        let mut check = self.clone();
        if let (Self::Tcp { address } | Self::Http { address, .. }, Some(port)) =
            (&mut check, self.own_port())
        {
            *address = format!("{guest_ip}:{port}");
        }
        check
    }
}

// The JSON form of `Check`, which accepts `port` in place of `address`. Its doc comments go into the schema.
/// A health check. `tcp` and `http` run on the VM's host, and `command` in the guest.
#[derive(Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields, tag = "kind")]
enum WrittenCheck {
    /// Passes if a TCP connection is accepted.
    Tcp {
        /// The guest's IP address and port, such as `10.0.0.2:80` or `[fd00::2]:80`.
        address: Option<String>,
        /// A port at the VM's address in the cluster network, in place of `address`.
        #[schemars(with = "Option<u16>", range(min = 1))]
        port: Option<PortNumber>,
    },
    /// Passes if a plain HTTP GET returns a status from 200 to 399.
    Http {
        /// The guest's IP address and port, as for `tcp`.
        address: Option<String>,
        /// A port at the VM's address in the cluster network, in place of `address`.
        #[schemars(with = "Option<u16>", range(min = 1))]
        port: Option<PortNumber>,
        /// The request path, starting with `/`.
        path: String,
        /// The `Host` header. By default it is the port's first domain that is no wildcard, or else the address.
        host: Option<String>,
    },
    /// Passes if a command in the guest exits with status 0 within 5 s. Needs the guest agent.
    Command {
        /// The program and its arguments. It runs as root, without a shell.
        argv: Vec<String>,
    },
}

impl TryFrom<WrittenCheck> for Check {
    type Error = &'static str;

    fn try_from(written: WrittenCheck) -> Result<Self, Self::Error> {
        let target = |address: Option<String>, port: Option<PortNumber>| match (address, port) {
            (Some(address), None) => Ok(address),
            (None, Some(PortNumber(port))) => Ok(format!(":{port}")),
            (Some(_), Some(_)) | (None, None) => Err("expected exactly one of `address` and `port`"),
        };
        Ok(match written {
            WrittenCheck::Tcp { address, port } => Self::Tcp { address: target(address, port)? },
            WrittenCheck::Http { address, port, path, host } => {
                // An international name is sent in ASCII. Validation refuses any other text that is not ASCII.
                let ascii = |host: String| match host.parse::<blixard_types::Domain>() {
                    Ok(domain) if !host.is_ascii() => domain.into(),
                    _ => host,
                };
                Self::Http { address: target(address, port)?, path, host: host.map(ascii) }
            }
            WrittenCheck::Command { argv } => Self::Command { argv },
        })
    }
}

impl JsonSchema for Check {
    fn schema_name() -> Cow<'static, str> {
        "Check".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        WrittenCheck::json_schema(generator)
    }
}
