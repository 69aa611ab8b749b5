//! Reads the host's network interfaces and their IPv4 addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_core::ports::host_network::HostNetworkError;
use nix::net::if_::InterfaceFlags;

#[derive(Debug, Default)]
pub(crate) struct Interface {
    pub(crate) is_up: bool,
    pub(crate) addresses: BTreeSet<Ipv4Addr>,
}

/// The interfaces by name.
pub(crate) type Interfaces = BTreeMap<String, Interface>;

pub(crate) fn read() -> Result<Interfaces, HostNetworkError> {
    let failed = |cause| HostNetworkError(format!("cannot list the network interfaces: {cause}"));
    let mut interfaces = Interfaces::new();
    for entry in nix::ifaddrs::getifaddrs().map_err(failed)? {
        let interface = interfaces.entry(entry.interface_name).or_default();
        interface.is_up = entry.flags.contains(InterfaceFlags::IFF_UP);
        interface.addresses.extend(entry.address.and_then(|address| Some(address.as_sockaddr_in()?.ip())));
    }
    Ok(interfaces)
}

/// The IPv4 addresses of this machine.
pub fn own_addresses() -> Result<BTreeSet<Ipv4Addr>, HostNetworkError> {
    Ok(addresses(&read()?))
}

pub(crate) fn addresses(interfaces: &Interfaces) -> BTreeSet<Ipv4Addr> {
    interfaces.values().flat_map(|interface| &interface.addresses).copied().collect()
}
