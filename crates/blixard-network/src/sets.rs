//! Reads the elements that the kernel adds to a set. Starting `nft` for this would cost more than all the rest.

use std::io;

use netlink_packet_netfilter::nftables::{
    DataAttribute, ListAttribute, NfTablesMessage, SetElementAttribute, SetElementList, SetElementMessage,
};
use netlink_packet_netfilter::{
    NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily,
};

use crate::netlink::Netlink;

/// Two values, each padded to four bytes.
type Key = [[u8; 4]; 2];

pub(crate) fn keys(
    netlink: &mut Netlink,
    family: NetfilterProtoFamily,
    table: &str,
    set: &str,
) -> io::Result<Vec<Key>> {
    let attributes = vec![SetElementList::Table(table.to_owned()), SetElementList::Set(set.to_owned())];
    let request = NfTablesMessage::GetSetElement(SetElementMessage { attributes });
    let mut keys = Vec::new();
    netlink.dump(NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), request), |reply| {
        if let NetfilterMessageInner::NfTables(NfTablesMessage::NewSetElement(part)) = reply.inner {
            keys.extend(part.attributes.iter().flat_map(elements).filter_map(key));
        }
    })?;
    Ok(keys)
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
    Some([*bytes.first_chunk()?, *bytes.last_chunk()?])
}
