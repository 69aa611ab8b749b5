//! Reads the host's network interfaces and their addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use blixard_core::ports::host_network::HostNetworkError;
use ipnet::Ipv4Net;
use nix::ifaddrs::{InterfaceAddressIterator, getifaddrs};
use nix::net::if_::InterfaceFlags;
use nix::sys::socket::SockaddrStorage;

/// It has a directory of attributes for each interface.
pub(crate) const DIRECTORY: &str = "/sys/class/net";

#[derive(Debug, Default)]
pub(crate) struct Interface {
    pub(crate) is_up: bool,
    pub(crate) has_carrier: bool,
    pub(crate) addresses: BTreeSet<Ipv4Addr>,
    /// The same addresses, each with its prefix length.
    pub(crate) subnets: BTreeSet<Ipv4Net>,
}

impl Interface {
    /// The subnets that have room for other machines.
    pub(crate) fn shared_subnets(&self) -> impl Iterator<Item = &Ipv4Net> {
        self.subnets.iter().filter(|subnet| subnet.prefix_len() < 31)
    }

    /// Whether a machine behind the interface may have this address. Without a subnet, any may be routed there.
    pub(crate) fn expects(&self, address: Ipv4Addr) -> bool {
        self.shared_subnets().next().is_none() || self.subnets.iter().any(|subnet| subnet.contains(&address))
    }
}

/// The interfaces by name.
pub(crate) type Interfaces = BTreeMap<String, Interface>;

pub(crate) fn read() -> Result<Interfaces, HostNetworkError> {
    let mut interfaces = Interfaces::new();
    for entry in entries()? {
        // An address with a label is listed under that, such as `eno1:0`.
        let name = entry.interface_name.split(':').next().unwrap_or_default();
        let interface = interfaces.entry(name.to_owned()).or_default();
        interface.is_up = entry.flags.contains(InterfaceFlags::IFF_UP);
        interface.has_carrier = entry.flags.contains(InterfaceFlags::IFF_RUNNING);
        let ipv4 = |address: Option<SockaddrStorage>| Some(address?.as_sockaddr_in()?.ip());
        if let Some(address) = ipv4(entry.address) {
            interface.addresses.insert(address);
            let netmask = ipv4(entry.netmask).unwrap_or(Ipv4Addr::BROADCAST);
            interface.subnets.extend(Ipv4Net::with_netmask(address, netmask).ok());
        }
    }
    Ok(interfaces)
}

/// The addresses of this machine.
pub fn own_addresses() -> Result<BTreeSet<IpAddr>, HostNetworkError> {
    let ip = |address: SockaddrStorage| {
        let ipv4 = address.as_sockaddr_in().map(|ipv4| IpAddr::from(ipv4.ip()));
        ipv4.or_else(|| Some(address.as_sockaddr_in6()?.ip().into()))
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

pub(crate) fn index(interface: &str) -> Option<u32> {
    nix::net::if_::if_nametoindex(interface).ok()
}

pub(crate) fn attribute(interface: &str, path: &str) -> Option<String> {
    Some(std::fs::read_to_string(format!("{DIRECTORY}/{interface}/{path}")).ok()?.trim().to_owned())
}

pub(crate) fn name(index: u32) -> Option<String> {
    nix::net::if_::if_indextoname(index).ok()?.into_string().ok()
}
