//! Parses the output of `ip -json -details link show`. An interface's alias marks the VM that owns it.

use blixard_core::ports::taps::NetworkError;
use blixard_model::VmId;
use serde::Deserialize;

/// Prefix of the alias that marks a network interface as Blixard's. The VM's ID follows.
const MARK: &str = "blixard:";

/// A network interface of the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HostInterface {
    pub(crate) name: String,
    kind: String,
    vm: Option<VmId>,
}

#[derive(Debug, Deserialize)]
struct Printed {
    ifname: Option<String>,
    ifalias: Option<String>,
    linkinfo: Option<Info>,
}

#[derive(Debug, Deserialize)]
struct Info {
    info_kind: Option<String>,
}

impl HostInterface {
    /// The VM that owns the interface.
    pub(crate) fn vm(&self) -> Option<&VmId> {
        self.vm.as_ref()
    }

    pub(crate) fn is_bridge(&self) -> bool {
        self.kind == "bridge"
    }
}

/// Returns the interface alias that marks a network interface as belonging to this VM.
pub(crate) fn mark(vm: &VmId) -> String {
    format!("{MARK}{vm}")
}

/// The VM that an interface's alias names.
pub(crate) fn owner(alias: &str) -> Option<VmId> {
    alias.strip_prefix(MARK)?.parse().ok()
}

/// Parses the interface list that `ip` prints. On a host without interfaces, `ip` prints nothing or empty objects.
pub(crate) fn parse(json: &str) -> Result<Vec<HostInterface>, NetworkError> {
    let json = if json.trim().is_empty() { "[]" } else { json };
    let printed: Vec<Printed> =
        serde_json::from_str(json).map_err(|cause| NetworkError::List { reason: cause.to_string() })?;
    let link = |printed: Printed| {
        let vm = printed.ifalias.as_deref().and_then(owner);
        let kind = printed.linkinfo.and_then(|info| info.info_kind).unwrap_or_default();
        Some(HostInterface { name: printed.ifname?, kind, vm })
    };
    Ok(printed.into_iter().filter_map(link).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PRINTED: &str = r#"[
        {"ifindex":1,"ifname":"lo","flags":["LOOPBACK"],"mtu":65536},
        {"ifindex":2,"ifname":"br0","linkinfo":{"info_kind":"bridge","info_data":{"ageing_time":30000}}},
        {"ifindex":3,"ifname":"vm-a","ifalias":"blixard:shop/web","linkinfo":{"info_kind":"tun"}},
        {"ifindex":4,"ifname":"other","ifalias":"blixard:../x","linkinfo":{"info_kind":"tun"}},
        {}
    ]"#;

    #[test]
    fn alias_determines_owner() {
        let links = parse(PRINTED).unwrap();
        let seen: Vec<_> = links
            .iter()
            .map(|link| {
                format!("{} {:?} {}", link.name, link.vm().map(ToString::to_string), link.is_bridge())
            })
            .collect();
        assert_eq!(
            seen,
            ["lo None false", "br0 None true", "vm-a Some(\"shop/web\") false", "other None false"]
        );
        assert_eq!(mark(&"shop/web".parse().unwrap()), "blixard:shop/web");
    }

    #[test]
    fn empty_output_is_valid_and_garbage_is_not() {
        assert_eq!(parse("").unwrap(), []);
        assert!(parse("nonsense").is_err());
    }
}
