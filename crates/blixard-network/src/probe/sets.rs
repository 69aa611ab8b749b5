//! Reads what the probes' table has noted.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_core::network::probes::{PASSED_SET, SENDERS_SET, TABLE};
use blixard_core::ports::host_network::HostNetworkError;
use netlink_packet_netfilter::NetfilterProtoFamily;
use rustix::net::netlink::NETFILTER;

use crate::netlink;
use crate::sets::keys;

/// In both sets, a key has a value that is padded to four bytes, and then the index of an interface.
struct Key {
    value: [u8; 4],
    interface: u32,
}

/// The source port of each probe that has passed, with the index of its last interface.
pub(super) async fn passed() -> Result<BTreeMap<u16, u32>, HostNetworkError> {
    let keys = read(PASSED_SET, "read which probes have passed").await?;
    Ok(keys.iter().map(|key| (u16::from_be_bytes([key.value[0], key.value[1]]), key.interface)).collect())
}

/// The addresses that have used the host as their router, by the index of their interface.
pub(super) async fn senders() -> Result<BTreeMap<u32, BTreeSet<Ipv4Addr>>, HostNetworkError> {
    let mut senders = BTreeMap::<_, BTreeSet<_>>::new();
    for key in read(SENDERS_SET, "read which guests use this host as their router").await? {
        senders.entry(key.interface).or_default().insert(key.value.into());
    }
    Ok(senders)
}

async fn read(set: &'static str, action: &'static str) -> Result<Vec<Key>, HostNetworkError> {
    let keys = netlink::with_socket(NETFILTER, action, move |netlink| {
        keys(netlink, NetfilterProtoFamily::IPv4, TABLE, set)
    });
    let key = |[value, interface]: [[u8; 4]; 2]| Key { value, interface: u32::from_ne_bytes(interface) };
    Ok(keys.await?.into_iter().map(key).collect())
}
