//! The identity disk: a read-only tar archive of systemd credentials, which carries run-time values to a runner that
//! was fixed at build time.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::input::rule_broken;
use super::{Definition, SpecError};
use crate::{Sha256Hash, VmId};

/// The environment variable with the non-secret values of a VM's identity disk, as `name=value` pairs separated by
/// spaces. It is unset for a VM without an identity disk.
pub const ENV_IDENTITY: &str = "BLIXARD_IDENTITY";

/// The file name of the identity disk in the VM's runtime directory.
pub const IDENTITY_DISK: &str = "identity.tar";

/// The kernel's limit on the length of a host name.
const HOST_NAME_MAX: usize = 64;

/// The values that a VM receives on its identity disk, in addition to its credentials.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Identity {
    /// The credential `system.hostname`. The default is the VM's name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host_name: Option<String>,
    /// The credential `system.machine_id`, as 32 lower-case hexadecimal digits. The default is derived from the VM's
    /// tenant and name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub machine_id: Option<String>,
}

impl Identity {
    /// The host name of `vm`.
    pub fn host_name_of(&self, vm: &VmId) -> String {
        self.host_name.clone().unwrap_or_else(|| vm.name().to_string())
    }

    /// The machine ID of `vm`. Guests keep their DHCP leases and journals under it, so the default must never change.
    pub fn machine_id_of(&self, vm: &VmId) -> String {
        self.machine_id.clone().unwrap_or_else(|| {
            let Sha256Hash(hash) = Sha256Hash::of(format!("blixard machine id {vm}").as_bytes());
            let id = hash.iter().take(16).fold(0_u128, |id, byte| (id << 8) | u128::from(*byte));
            format!("{id:032x}")
        })
    }
}

/// Accepts `_`, as `networking.hostName` of NixOS does.
fn is_host_name(text: &str) -> bool {
    let is_label = |label: &str| {
        label.starts_with(|first: char| first.is_ascii_alphanumeric())
            && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    };
    text.len() <= HOST_NAME_MAX && text.split('.').all(is_label)
}

fn is_machine_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

impl Definition {
    pub(super) fn check_identity(&self) -> Result<(), SpecError> {
        let Some(Identity { host_name, machine_id }) = &self.identity else { return Ok(()) };
        if let Some(name) = host_name.as_ref().filter(|name| !is_host_name(name)) {
            let rule = "expected a host name of 1 to 64 letters, digits, `-`, `_` or `.`";
            return rule_broken("identity.hostName".to_owned(), name, rule);
        }
        if let Some(id) = machine_id.as_ref().filter(|id| !is_machine_id(id)) {
            let rule = "expected 32 lower-case hexadecimal digits";
            return rule_broken("identity.machineId".to_owned(), id, rule);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parse(identity: &Value) -> Result<Definition, SpecError> {
        let resources = json!({ "vcpus": 1, "memoryMib": 64 });
        crate::legacy::read(&json!({ "schema": 1, "resources": resources, "identity": identity }))
    }

    #[test]
    fn default_machine_id_differs_between_tenants() {
        let id = |vm: &str| Identity::default().machine_id_of(&vm.parse().unwrap());
        assert_eq!(id("shop/web"), "9a74b79870f34406ab4a4aaaa2145d64");
        assert_ne!(id("shop/web"), id("blog/web"));
    }

    #[test]
    fn declared_values_replace_defaults() {
        let (vm, id) = ("web".parse().unwrap(), "0123456789abcdef0123456789abcdef");
        let spec = parse(&json!({ "hostName": "web_1.example", "machineId": id })).unwrap();
        let identity = spec.identity.unwrap();
        assert_eq!(identity.host_name_of(&vm), "web_1.example");
        assert_eq!(identity.machine_id_of(&vm), id);
    }

    #[test]
    fn identity_needs_upgraded_cluster() {
        assert!(parse(&json!({})).unwrap().has_agent_keys());
        assert!(!parse(&Value::Null).unwrap().has_agent_keys());
    }

    #[test]
    fn invalid_identity_names_its_key() {
        for name in ["", "a b=c", "-a", "a..b", "a\n", &"a".repeat(65)] {
            assert_eq!(parse(&json!({ "hostName": name })).unwrap_err().key, "identity.hostName");
        }
        for id in ["", &"A".repeat(32), &"a".repeat(33)] {
            assert_eq!(parse(&json!({ "machineId": id })).unwrap_err().key, "identity.machineId");
        }
    }
}
