//! Keeps the links of the cluster network up, with their addresses and routes, and ahead of other policy routing.
//!
//! A VM's unit configures its link first. Setting a link down deletes its routes, and setting it up does not restore them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use blixard_core::network::ipv6;
use blixard_core::network::map::{MapVm, NetworkMap};
use blixard_core::network::plan::{PROBE_LINKS, TUNNEL_LINK, link_name, probe_addresses};
use blixard_core::ports::host_network::HostNetworkError;
use blixard_model::network::{AddressRange, GUEST_MTU};
use blixard_model::{NodeId, VmId};
use serde_json::Value;

use crate::command::run;
use crate::{inspect, interfaces};

/// Marks Blixard's routing rule. The Debian package's `prerm` has the same number.
const RULE_PROTOCOL: &str = "213";
/// Precedes Tailscale's rules, and leaves room for programs that put theirs before all others.
const RULE_PRIORITY: u64 = 5000;

/// What one link needs.
struct LinkRoutes {
    name: String,
    address: Ipv4Addr,
    /// The destination of its route, as `ip` prints it.
    route: String,
    /// Whether the link may be down because its unit is still configuring it.
    may_be_starting: bool,
    /// The commands that restore its IPv6.
    ipv6: String,
}

/// Also fails if another program has added a route into the range.
pub(crate) async fn apply(
    map: &NetworkMap,
    node: NodeId,
    range: AddressRange,
    has_probe: bool,
) -> Result<(), HostNetworkError> {
    let local = map.vms.values().filter(|vm| vm.node == Some(node));
    let vms = local.map(|vm| LinkRoutes {
        name: link_name(vm.address),
        address: range.gateway(),
        route: vm.address.to_string(),
        may_be_starting: !vm.healthy,
        ipv6: if vm.has_ipv6() { ipv6::link_commands(vm.address).join("\n") + "\n" } else { String::new() },
    });
    let tunnel = map.tunnel_of(node).map(|tunnel| LinkRoutes {
        name: TUNNEL_LINK.to_owned(),
        address: tunnel.address,
        route: range.to_string(),
        may_be_starting: false,
        ipv6: String::new(),
    });
    let probes = PROBE_LINKS.into_iter().zip(probe_addresses(range)).map(|(name, address)| LinkRoutes {
        name: name.to_owned(),
        address: range.gateway(),
        route: address.to_string(),
        may_be_starting: false,
        ipv6: String::new(),
    });
    let mut links: Vec<_> = tunnel.into_iter().chain(vms).collect();
    if has_probe {
        links.extend(probes);
    }
    let (routes, rules) = (list(&format!("route show root {range}")).await?, list("rule show").await?);
    let interfaces = interfaces::read()?;
    let commands = rule_commands(&rules, range)
        + &link_commands(&links, &interfaces, &routes)
        + &mtu_commands(&links, &interfaces);
    if !commands.is_empty() {
        run("ip -force -batch -", &commands).await?;
    }
    inspect::check_overlap(range, &inspect::foreign_targets(&routes))
}

/// Whether a host's own links, routes and published ports are the same in both maps.
pub(crate) fn are_same(node: NodeId, first: &NetworkMap, second: &NetworkMap) -> bool {
    let is_local = |(_, vm): &(&VmId, &MapVm)| vm.node == Some(node);
    first.range == second.range
        && first.needs_tunnel() == second.needs_tunnel()
        && first.tunnel_of(node) == second.tunnel_of(node)
        && first.vms.iter().filter(is_local).eq(second.vms.iter().filter(is_local))
        && first.published_ports() == second.published_ports()
}

pub(crate) async fn remove() {
    // This fails if there is no rule.
    let _ = run(&format!("ip -4 rule delete protocol {RULE_PROTOCOL}"), "").await;
}

async fn list(command: &str) -> Result<Vec<Value>, HostNetworkError> {
    let json = run(&format!("ip -4 -json -Numeric {command}"), "").await?;
    serde_json::from_str(&json)
        .map_err(|cause| HostNetworkError(format!("cannot read `ip {command}`: {cause}")))
}

pub(crate) fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object.get(key).and_then(Value::as_str).unwrap_or_default()
}

fn link_commands(links: &[LinkRoutes], interfaces: &interfaces::Interfaces, routes: &[Value]) -> String {
    let routes: BTreeSet<_> = routes.iter().map(|route| (text(route, "dst"), text(route, "dev"))).collect();
    let mut commands = String::new();
    for LinkRoutes { name, address, route, may_be_starting, ipv6 } in links {
        let Some(found) = interfaces.get(name) else { continue };
        // The address is the unit's last setting before the link goes up. A guest that arrives live stops there.
        if *may_be_starting && !found.is_up && !found.addresses.contains(address) {
            continue;
        }
        if !found.is_up || !found.addresses.contains(address) || !routes.contains(&(route, name)) {
            commands += &format!(
                "address replace {address}/32 dev {name}\nlink set {name} mtu {GUEST_MTU} up\n\
                 route replace {route} dev {name} src {address}\n{ipv6}"
            );
        }
    }
    commands
}

/// No probe would notice a smaller MTU, because the kernel fragments the host's own packets.
fn mtu_commands(links: &[LinkRoutes], interfaces: &interfaces::Interfaces) -> String {
    let mut commands = String::new();
    for LinkRoutes { name, .. } in links {
        let is_up = interfaces.get(name).is_some_and(|found| found.is_up);
        if is_up && interfaces::attribute(name, "mtu").is_some_and(|mtu| mtu.parse() != Ok(GUEST_MTU)) {
            commands += &format!("link set {name} mtu {GUEST_MTU}\n");
        }
    }
    commands
}

/// Puts a rule for the range between the rule for local addresses and the next one, which may be a VPN's.
fn rule_commands(rules: &[Value], range: AddressRange) -> String {
    let priority = |rule: &Value| rule.get("priority").and_then(Value::as_u64).unwrap_or_default();
    let (managed, others): (Vec<_>, Vec<_>) =
        rules.iter().partition(|rule| text(rule, "protocol") == RULE_PROTOCOL);
    let is_local = |rule: &&&Value| matches!(text(rule, "table"), "255" | "local");
    let local = others.iter().filter(is_local).map(|rule| priority(rule)).max().unwrap_or_default();
    let next = others.iter().map(|rule| priority(rule)).filter(|&priority| priority > local).min();
    let wanted = next.map_or(RULE_PRIORITY, |next| RULE_PRIORITY.min(next - 1)).max(local + 1);
    let mut commands = String::new();
    if !managed.iter().any(|rule| priority(rule) == wanted) {
        commands += &format!("rule add priority {wanted} to {range} lookup main protocol {RULE_PROTOCOL}\n");
    }
    for outdated in managed.into_iter().map(priority).filter(|&priority| priority != wanted) {
        commands += &format!("rule delete priority {outdated} protocol {RULE_PROTOCOL}\n");
    }
    commands
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rule_precedes_every_rule_after_the_local_one() {
        let add =
            |priority| format!("rule add priority {priority} to 10.213.0.0/16 lookup main protocol 213\n");
        for (local, vpn, expected) in [
            (0, 5270, String::new()),
            (0, 100, add(99) + "rule delete priority 5000 protocol 213\n"),
            (32_765, 1000, add(32_766) + "rule delete priority 5000 protocol 213\n"),
        ] {
            let rules = [
                json!({"priority": local, "table": "255"}),
                json!({"priority": 5000, "table": "254", "protocol": "213"}),
                json!({"priority": vpn, "table": "52"}),
                json!({"priority": 32_766, "table": "254"}),
            ];
            assert_eq!(rule_commands(&rules, AddressRange::DEFAULT), expected);
        }
        assert_eq!(rule_commands(&[], AddressRange::DEFAULT), add(5000));
    }
}
