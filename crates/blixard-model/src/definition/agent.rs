//! How a host reaches the agent in a guest.

use std::fmt;
use std::str::FromStr;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::rule_broken;
use super::{CheckTarget, Definition, SpecError, VmKind, failed_units};

/// The environment variable in which a VM's systemd unit records its [`Agent`].
pub const ENV_AGENT: &str = "BLIXARD_AGENT";

/// Maximum number of entries in `health.units`, and of command checks.
const CHECKS_MAX: usize = 32;

/// The channel to the agent in the guest.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Agent {
    /// What the hypervisor serves on the socket.
    pub transport: AgentTransport,
    /// The file name of the hypervisor's Unix socket, in the runner's working directory.
    #[serde(default = "default_socket")]
    pub socket: String,
}

fn default_socket() -> String {
    "agent.sock".to_owned()
}

/// The device that connects a guest's agent to a Unix socket on the host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum AgentTransport {
    /// The virtio-serial port `blixard.agent`, as with QEMU.
    Serial,
    /// The vsock of cloud-hypervisor or Firecracker.
    Vsock,
}

/// Formats as `serial:agent.sock`.
impl fmt::Display for Agent {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.transport {
            AgentTransport::Serial => write!(out, "serial:{}", self.socket),
            AgentTransport::Vsock => write!(out, "vsock:{}", self.socket),
        }
    }
}

impl FromStr for Agent {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (transport, socket) = match text.split_once(':').filter(|(_, socket)| is_file_name(socket)) {
            Some(("serial", socket)) => (AgentTransport::Serial, socket),
            Some(("vsock", socket)) => (AgentTransport::Vsock, socket),
            _ => return Err(()),
        };
        Ok(Self { transport, socket: socket.to_owned() })
    }
}

fn is_file_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    (1..=64).contains(&text.len()) && text.bytes().all(is_plain) && !text.starts_with('.')
}

impl Definition {
    /// Whether the spec has a key that was added together with the guest agent, and that older nodes reject.
    pub fn has_agent_keys(&self) -> bool {
        self.agent.is_some() || self.identity.is_some() || self.health.restart_after_ms.is_some()
    }

    pub(super) fn check_agent(&self) -> Result<(), SpecError> {
        const NEEDS_AGENT: &str = "this needs the guest agent: set `blixard.vm.agent.enable = true`";
        if let Some(agent) = self.agent.as_ref().filter(|agent| !is_file_name(&agent.socket)) {
            let rule = "expected a file name of 1 to 64 letters, digits, `-`, `_` or `.`";
            return rule_broken("agent.socket".to_owned(), &agent.socket, rule);
        }
        for (at, unit) in self.health.units.iter().enumerate() {
            let rule = match () {
                () if self.agent.is_none() => NEEDS_AGENT,
                () if self.kind == VmKind::Task => "a task cannot have health checks",
                () if !failed_units::is_unit_name(unit) => {
                    "expected a unit name with its suffix, as in nginx.service"
                }
                () if at >= CHECKS_MAX => "at most 32 units can be listed",
                () => continue,
            };
            return rule_broken(format!("health.units[{at}]"), unit, rule);
        }
        for (at, check) in self.health.targets().enumerate() {
            let CheckTarget::Command { argv } = check else { continue };
            let rule = match () {
                () if self.agent.is_none() => NEEDS_AGENT,
                () if argv.first().is_none_or(String::is_empty) => "expected a program and its arguments",
                () if argv.iter().any(|word| word.contains('\0')) => {
                    "an argument cannot contain a NUL character"
                }
                () if argv.iter().map(|word| word.len() + 1).sum::<usize>() > 4096 => {
                    "a command has at most 4096 bytes"
                }
                () if at >= CHECKS_MAX => "command checks must be among the first 32 checks",
                () => continue,
            };
            let program: String = argv.iter().take(1).flat_map(|word| word.chars()).take(80).collect();
            return rule_broken(format!("health.checks[{at}].argv"), &program, rule);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(agent: &Value, health: &Value) -> Result<Definition, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        crate::legacy::read(&json!({ "schema": 1, "resources": resources, "agent": agent, "health": health }))
    }

    #[test]
    fn agent_round_trips_through_unit_environment() {
        let spec = parse(&json!({ "transport": "vsock" }), &json!({ "restartAfterMs": "1m" })).unwrap();
        assert_eq!(spec.health.restart_after_ms, Some(60_000));
        assert_eq!(spec.agent.as_ref().unwrap().to_string().parse().ok(), spec.agent);
    }

    #[test]
    fn invalid_agent_settings_name_their_key() {
        let serial = json!({ "transport": "serial" });
        let command = |argv: &[&str]| json!({ "checks": [{ "kind": "command", "argv": argv }] });
        for (agent, health, key) in [
            (&json!({ "transport": "serial", "socket": "../db/agent.sock" }), json!({}), "agent.socket"),
            (&Value::Null, json!({ "units": ["nginx.service"] }), "health.units[0]"),
            (&serial, json!({ "units": ["nginx"] }), "health.units[0]"),
            (&Value::Null, command(&["true"]), "health.checks[0].argv"),
            (&serial, command(&[]), "health.checks[0].argv"),
        ] {
            assert_eq!(parse(agent, &health).unwrap_err().key, key);
        }
    }
}
