//! Reads the host's network interfaces and their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::net::Ipv4Addr;

use blixard_core::ports::host_network::HostNetworkError;
use nix::ifaddrs::{InterfaceAddressIterator, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

#[derive(Debug, Default)]
pub(crate) struct Interface {
    pub(crate) is_up: bool,
    pub(crate) has_carrier: bool,
    pub(crate) addresses: BTreeSet<Ipv4Addr>,
}

/// The interfaces by name.
pub(crate) type Interfaces = BTreeMap<String, Interface>;

pub(crate) fn read() -> Result<Interfaces, HostNetworkError> {
    let mut interfaces = Interfaces::new();
    for entry in entries()? {
        let interface = interfaces.entry(entry.interface_name).or_default();
        interface.is_up = entry.flags.contains(InterfaceFlags::IFF_UP);
        interface.has_carrier = entry.flags.contains(InterfaceFlags::IFF_RUNNING);
        interface.addresses.extend(entry.address.and_then(|address| Some(address.as_sockaddr_in()?.ip())));
    }
    Ok(interfaces)
}

/// The addresses of this machine.
pub fn own_addresses() -> Result<BTreeSet<IpAddr>, HostNetworkError> {
    let ip = |address: SockaddrStorage| {
        address
            .as_sockaddr_in()
            .map(|ipv4| ipv4.ip().into())
            .or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
    };
    Ok(entries()?.filter_map(|entry| ip(entry.address?)).collect())
}

fn entries() -> Result<InterfaceAddressIterator, HostNetworkError> {
    getifaddrs().map_err(|cause| HostNetworkError(format!("cannot list the network interfaces: {cause}")))
}

pub(crate) fn addresses(interfaces: &Interfaces) -> BTreeSet<Ipv4Addr> {
    interfaces.values().flat_map(|interface| &interface.addresses).copied().collect()
}

/// Whether the kernel forwards the packets that arrive on an interface. `default` stands for those that are yet to be made.
pub(crate) fn forwards(interface: &str) -> bool {
    !std::fs::read(format!("/proc/sys/net/ipv4/conf/{interface}/forwarding"))
        .is_ok_and(|value| value.starts_with(b"0"))
}
