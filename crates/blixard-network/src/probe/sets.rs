//! Reads what the probes' table has noted. Starting `nft` for this would cost more than all the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use blixard_core::network::probes::{PASSED_SET, SENDERS_SET, TABLE};
use blixard_core::ports::host_network::HostNetworkError;
use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};
use rustix::net::netlink::NETFILTER;

use crate::netlink;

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
    netlink::with_socket(NETFILTER, action, move |netlink| {
        let attributes = vec![SetElementList::Table(TABLE.to_owned()), SetElementList::Set(set.to_owned())];
        let request = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
        let header = NetfilterHeader::new(NetfilterProtoFamily::IPv4, 0, 0);
        let mut keys = Vec::new();
        netlink.dump(NetfilterMessage::new(header, request), |reply| {
            if let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(part)) = reply.inner {
                keys.extend(part.attributes.iter().flat_map(elements).filter_map(key));
            }
        })?;
        Ok(keys)
    })
    .await
}

fn elements(attribute: &SetElementList) -> &[ListAttribute<SetElementAttribute>] {
    if let SetElementList::Elements(elements) = attribute { elements } else { &[] }
}

fn key(element: &ListAttribute<SetElementAttribute>) -> Option<Key> {
    let ListAttribute::Element(attributes) = element else { return None };
    let bytes = attributes.iter().find_map(|attribute| match attribute {
        SetElementAttribute::Key(DataAttribute::Value(bytes)) => Some(bytes),
        _ => None,
    })?;
    Some(Key { value: *bytes.first_chunk()?, interface: u32::from_ne_bytes(*bytes.last_chunk()?) })
}
