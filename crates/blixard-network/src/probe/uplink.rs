//! Finds the interface through which the host reaches other machines.

use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;

use blixard_core::network::plan::PROBE_LINKS;
use blixard_core::network::probes::{DUMMY_ADDRESS, Uplink};
use serde_json::Value;

use crate::command::run;
use crate::interfaces::Interfaces;
use crate::routes::text;

/// Reading this file costs less than starting `ip`. Default routes come first in it, by their metric.
pub(super) fn read(interfaces: &Interfaces) -> Option<Uplink> {
    let routes = BufReader::new(std::fs::File::open("/proc/net/route").ok()?);
    find(routes.lines().map_while(Result::ok).take(16), interfaces)
}

/// Without a carrier the packets are lost, but not in the firewall.
fn find(mut routes: impl Iterator<Item = String>, interfaces: &Interfaces) -> Option<Uplink> {
    let (interface, router) = routes.find_map(|line| parse_default_route(&line))?;
    let found = interfaces.get(&interface).filter(|found| found.has_carrier)?;
    let near_router =
        found.subnets.iter().find(|subnet| router.is_some_and(|router| subnet.contains(&router)));
    let address = near_router.or(found.subnets.first())?.addr();
    Some(Uplink { interface, address, router })
}

fn parse_default_route(line: &str) -> Option<(String, Option<Ipv4Addr>)> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let [interface, "00000000", router, _, _, _, _, "00000000", ..] = fields[..] else { return None };
    let router = Ipv4Addr::from(u32::from_str_radix(router, 16).ok()?.to_ne_bytes());
    Some((interface.to_owned(), (!router.is_unspecified()).then_some(router)))
}

/// The interface for the packets of the guest with this address. A VPN's rules may choose another than the default route.
pub(super) async fn interface_for_guest(guest: Ipv4Addr) -> Option<String> {
    let [link, _] = PROBE_LINKS;
    interface_for(&format!("from {guest} iif {link}")).await
}

/// Whether the host's own replies from the uplink's address leave there. If not, it expects no distant clients there.
pub(super) async fn carries_replies(uplink: &Uplink) -> bool {
    let interface = interface_for(&format!("from {}", uplink.address)).await;
    interface.is_some_and(|interface| interface == uplink.interface)
}

async fn interface_for(selector: &str) -> Option<String> {
    let routes = run(&format!("ip -json route get {DUMMY_ADDRESS} {selector}"), "").await.ok()?;
    let routes: Vec<Value> = serde_json::from_str(&routes).ok()?;
    Some(text(routes.first()?, "dev").to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::interfaces::Interface;

    const ROUTER: [u8; 4] = [192, 0, 2, 1];

    fn uplink(router: [u8; 4], mask: [u8; 4], has_carrier: bool) -> Option<Uplink> {
        let hex = |address: [u8; 4]| format!("{:08X}", u32::from_ne_bytes(address));
        let route = format!("eno1\t00000000\t{}\t0003\t0\t0\t0\t{}\t0", hex(router), hex(mask));
        let subnets = ["10.0.0.7/24", "192.0.2.7/24"].map(|subnet| subnet.parse().unwrap()).into();
        let interface = Interface { has_carrier, subnets, ..Interface::default() };
        find([route].into_iter(), &[("eno1".to_owned(), interface)].into())
    }

    #[test]
    fn uplink_has_the_address_next_to_its_router() {
        let found = uplink(ROUTER, [0; 4], true).unwrap();
        assert_eq!(found.router, Some(ROUTER.into()));
        assert_eq!(found.address, Ipv4Addr::new(192, 0, 2, 7));
        assert_eq!(uplink([0; 4], [0; 4], true).unwrap().router, None);
    }

    #[test]
    fn uplink_needs_a_default_route_and_a_carrier() {
        assert_eq!(uplink(ROUTER, [128, 0, 0, 0], true), None);
        assert_eq!(uplink(ROUTER, [0; 4], false), None);
    }
}
