//! A guest's query, and the replies that this server makes itself.

use std::net::IpAddr;

use hickory_proto::op::{Edns, Message, MessageType, OpCode, Query, ResponseCode};
use hickory_proto::rr::rdata::PTR;
use hickory_proto::rr::{Name, RData, Record, RecordType};

use super::Transport;

/// The lifetime of an answer in seconds. It is short, so that an unhealthy VM leaves caches quickly.
const TTL: u32 = 1;
/// This many addresses fit into a UDP reply of 512 bytes (RFC 1035), even with the longest name of a VM.
const UDP_ADDRESSES_MAX: usize = 20;
/// The size of UDP messages that this server advertises. It needs no fragments on any usual path.
const EDNS_PAYLOAD: u16 = 1232;

pub(super) struct Request {
    pub(super) bytes: Vec<u8>,
    pub(super) transport: Transport,
    message: Message,
}

impl Request {
    pub(super) fn parse(bytes: &[u8], transport: Transport) -> Option<Self> {
        let message = Message::from_vec(bytes).ok()?;
        let is_query = message.metadata.message_type == MessageType::Query;
        is_query.then(|| Self { bytes: bytes.to_vec(), transport, message })
    }

    /// The error for a request that is not an ordinary query.
    pub(super) fn refusal(&self) -> Option<ResponseCode> {
        if self.message.metadata.op_code != OpCode::Query {
            Some(ResponseCode::NotImp)
        } else if self.message.queries.len() != 1 {
            Some(ResponseCode::FormErr)
        } else {
            (self.message.version() > 0).then_some(ResponseCode::BADVERS)
        }
    }

    /// The name in lower case, without the final dot. Unusual bytes, such as a dot inside a label, become `?`.
    pub(super) fn name(&self) -> String {
        let plain = |&byte: &u8| match byte {
            b'-' | b'_' => char::from(byte),
            _ if byte.is_ascii_alphanumeric() => char::from(byte.to_ascii_lowercase()),
            _ => '?',
        };
        let labels = self.message.queries.iter().flat_map(|query| query.name().iter());
        labels.map(|label| label.iter().map(plain).collect()).collect::<Vec<String>>().join(".")
    }

    pub(super) fn wants_address(&self) -> bool {
        matches!(self.kind(), Some(RecordType::A | RecordType::AAAA))
    }

    /// The address of a reverse lookup.
    pub(super) fn reverse_address(&self) -> Option<IpAddr> {
        let net = self.message.queries.first()?.name().parse_arpa_name().ok()?;
        (net.prefix_len() == net.max_prefix_len()).then(|| net.addr())
    }

    fn kind(&self) -> Option<RecordType> {
        self.message.queries.first().map(Query::query_type)
    }

    /// A reply without records.
    pub(super) fn error(&self, code: ResponseCode) -> Option<Vec<u8>> {
        let mut reply = self.reply();
        reply.metadata.response_code = code;
        reply.to_vec().ok()
    }

    /// Many clients use only the first address, so the order rotates with the query's ID, which they choose at random.
    pub(super) fn addresses(&self, addresses: impl Iterator<Item = IpAddr>) -> Option<Vec<u8>> {
        let record = |address| match address {
            IpAddr::V4(address) => RData::A(address.into()),
            IpAddr::V6(address) => RData::AAAA(address.into()),
        };
        let mut records: Vec<_> = addresses.map(record).collect();
        let first = usize::from(self.message.metadata.id).checked_rem(records.len()).unwrap_or(0);
        records.rotate_left(first);
        self.records(records)
    }

    pub(super) fn pointer(&self, name: &str) -> Option<Vec<u8>> {
        self.records(vec![RData::PTR(PTR(Name::from_ascii(format!("{name}.")).ok()?))])
    }

    /// A reply with those of the records that have the requested type.
    fn records(&self, mut records: Vec<RData>) -> Option<Vec<u8>> {
        let (mut reply, name) = (self.reply(), self.message.queries.first()?.name());
        records.retain(|record| Some(record.record_type()) == self.kind());
        if self.transport == Transport::Udp && records.len() > UDP_ADDRESSES_MAX {
            reply.metadata.truncation = true;
            records.truncate(UDP_ADDRESSES_MAX);
        }
        reply.add_answers(records.into_iter().map(|record| Record::from_rdata(name.clone(), TTL, record)));
        self.fit(reply.to_vec().ok()?)
    }

    /// Replaces a reply that is too large for the guest with one whose flag makes the guest retry over TCP.
    pub(super) fn fit(&self, reply: Vec<u8>) -> Option<Vec<u8>> {
        if reply.len() <= self.reply_max() { Some(reply) } else { self.reply().truncate().to_vec().ok() }
    }

    pub(super) fn reply_max(&self) -> usize {
        match self.transport {
            Transport::Udp => self.message.max_payload().into(),
            Transport::Tcp => u16::MAX.into(),
        }
    }

    fn reply(&self) -> Message {
        let mut reply = Message::response(self.message.metadata.id, self.message.metadata.op_code);
        reply.metadata.recursion_desired = self.message.metadata.recursion_desired;
        reply.metadata.recursion_available = true;
        reply.add_queries(self.message.queries.iter().take(1).cloned());
        // A client that gets no OPT record concludes that the server lacks EDNS (RFC 6891).
        if let Some(requested) = &self.message.edns {
            let mut edns = Edns::new();
            edns.set_max_payload(EDNS_PAYLOAD).set_dnssec_ok(requested.flags().dnssec_ok);
            reply.set_edns(edns);
        }
        reply
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    /// A query for the longest name of a group.
    fn request(id: u16, transport: Transport, edns_version: Option<u8>) -> Request {
        let name = Name::from_ascii(format!("{0}.{0}.internal.", "n".repeat(63))).unwrap();
        let mut message = Message::new(id, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(name, RecordType::A));
        if let Some(version) = edns_version {
            message.edns.get_or_insert_default().set_version(version);
        }
        Request::parse(&message.to_vec().unwrap(), transport).unwrap()
    }

    /// The replicas have the addresses from 10.0.0.0 on.
    fn reply(request: &Request, replicas: u32) -> Vec<u8> {
        request.addresses((0..replicas).map(|index| Ipv4Addr::from_bits(0x0a00_0000 + index).into())).unwrap()
    }

    #[test]
    fn order_of_addresses_rotates() {
        let last_address = |id| *reply(&request(id, Transport::Udp, None), 3).last().unwrap();
        assert_eq!([0, 1, 2].map(last_address), [2, 0, 1]);
    }

    #[test]
    fn large_group_is_truncated_only_over_udp() {
        let summary = |bytes: &[u8]| {
            let message = Message::from_vec(bytes).unwrap();
            (message.answers.len(), message.metadata.truncation)
        };
        let (udp, tcp) = (request(0, Transport::Udp, Some(0)), request(0, Transport::Tcp, None));
        let datagram = reply(&udp, 1000);
        assert!(datagram.len() <= 512, "{} bytes", datagram.len());
        assert_eq!(summary(&datagram), (UDP_ADDRESSES_MAX, true));
        assert_eq!(summary(&reply(&udp, 20)), (20, false));
        assert_eq!(summary(&reply(&tcp, 400)), (400, false));
        assert_eq!(summary(&udp.fit(reply(&tcp, 400)).unwrap()), (0, true));
    }

    #[test]
    fn reply_has_edns_if_the_query_has() {
        let has_edns = |version| {
            Message::from_vec(&reply(&request(0, Transport::Udp, version), 1)).unwrap().edns.is_some()
        };
        assert!(has_edns(Some(0)) && !has_edns(None));
        assert_eq!(request(0, Transport::Udp, Some(1)).refusal(), Some(ResponseCode::BADVERS));
    }
}
