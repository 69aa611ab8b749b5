//! The DNS server for a host's guests. It runs in its own unprivileged unit, so it outlives a restart of the daemon, and
//! the daemon parses no packets from guests.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::network::map::NetworkMap;
use blixard_core::network::names::Resolved;
use blixard_types::VmId;
use blixard_types::network::DNS_PORT;
use hickory_proto::op::{Message, MessageType, OpCode, ResponseCode};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::MAP_FILE;

/// The lifetime of an answer in seconds. It is short, so that an unhealthy VM leaves caches quickly.
const TTL: u32 = 1;
const DATAGRAM_MAX: usize = 4096;
/// This many addresses fit into a UDP reply of 512 bytes (RFC 1035), even with the longest name of a VM.
const UDP_ADDRESSES_MAX: usize = 20;
/// Queries and connections in progress for one guest, so that no guest can starve the others.
const OPEN_PER_GUEST: usize = 32;
const UPSTREAM_TIMEOUT: Duration = Duration::from_secs(2);
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// The current map, and who may ask.
#[derive(Default)]
struct Guests {
    /// The inode and modification time of the map's file.
    stamp: (u64, i64, i64),
    map: Arc<NetworkMap>,
    by_address: BTreeMap<IpAddr, VmId>,
    slots: BTreeMap<IpAddr, Arc<Semaphore>>,
}

/// A guest that has sent a query.
struct Caller {
    vm: VmId,
    map: Arc<NetworkMap>,
    _slot: OwnedSemaphorePermit,
}

#[derive(Clone, Copy)]
enum Transport {
    Udp,
    Tcp,
}

impl Guests {
    /// Checks the map's file for each query, so that no answer is older than the file.
    fn admit(&mut self, address: IpAddr) -> Option<Caller> {
        let file = std::fs::metadata(MAP_FILE).ok()?;
        let stamp = (file.ino(), file.mtime(), file.mtime_nsec());
        if self.stamp != stamp {
            let map: NetworkMap = serde_json::from_slice(&std::fs::read(MAP_FILE).ok()?).ok()?;
            self.by_address = map.vms.iter().map(|(id, vm)| (vm.address.into(), id.clone())).collect();
            self.slots.retain(|address, _| self.by_address.contains_key(address));
            (self.stamp, self.map) = (stamp, Arc::new(map));
        }
        let vm = self.by_address.get(&address)?.clone();
        let slots = self.slots.entry(address).or_insert_with(|| Arc::new(Semaphore::new(OPEN_PER_GUEST)));
        Some(Caller { vm, map: Arc::clone(&self.map), _slot: Arc::clone(slots).try_acquire_owned().ok()? })
    }
}

/// Serves queries on the gateway's address until a socket cannot be opened.
pub async fn serve(gateway: Ipv4Addr) -> io::Result<()> {
    let udp = Arc::new(UdpSocket::from_std(bind(gateway, SocketType::DGRAM)?.into())?);
    let stream = bind(gateway, SocketType::STREAM)?;
    rustix::net::listen(&stream, 128)?;
    let tcp = TcpListener::from_std(stream.into())?;
    let (mut guests, mut tasks, mut buffer) = (Guests::default(), JoinSet::new(), vec![0; DATAGRAM_MAX]);
    loop {
        tokio::select! {
            received = udp.recv_from(&mut buffer) => {
                let Ok((length, from)) = received else { continue };
                let Some(caller) = guests.admit(from.ip()) else { continue };
                let (udp, query) = (Arc::clone(&udp), buffer.split_at(length).0.to_vec());
                tasks.spawn(async move {
                    if let Some(reply) = answer(&caller, &query, Transport::Udp).await {
                        let _ = udp.send_to(&reply, from).await;
                    }
                });
            }
            accepted = tcp.accept() => {
                let Ok((stream, from)) = accepted else { continue };
                let Some(caller) = guests.admit(from.ip()) else { continue };
                tasks.spawn(async move { drop(timeout(CONNECTION_TIMEOUT, converse(stream, &caller)).await) });
            }
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// The gateway's address exists only while a VM runs on this host, hence `IP_FREEBIND`.
fn bind(gateway: Ipv4Addr, kind: SocketType) -> io::Result<std::os::fd::OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::INET, kind, flags, None)?;
    sockopt::set_ip_freebind(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    rustix::net::bind(&socket, &SocketAddr::from((gateway, DNS_PORT)))?;
    Ok(socket)
}

async fn converse(mut stream: TcpStream, caller: &Caller) -> io::Result<()> {
    while let Some(reply) = answer(caller, &read_frame(&mut stream).await?, Transport::Tcp).await {
        write_frame(&mut stream, &reply).await?;
    }
    Ok(())
}

async fn read_frame(stream: &mut TcpStream) -> io::Result<Vec<u8>> {
    let mut frame = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut TcpStream, frame: &[u8]) -> io::Result<()> {
    let length = u16::try_from(frame.len()).map_err(io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), frame].concat()).await
}

async fn answer(caller: &Caller, bytes: &[u8], transport: Transport) -> Option<Vec<u8>> {
    let request = Message::from_vec(bytes).ok()?;
    let is_query =
        request.metadata.message_type == MessageType::Query && request.metadata.op_code == OpCode::Query;
    let ([query], true) = (request.queries.as_slice(), is_query) else { return None };
    let labels: Vec<_> =
        query.name().iter().map(|label| String::from_utf8_lossy(label).to_ascii_lowercase()).collect();
    let resolved = caller.map.resolve(&caller.vm, &labels.iter().map(String::as_str).collect::<Vec<_>>());
    let mut reply = Message::response(request.metadata.id, OpCode::Query);
    reply.metadata.recursion_desired = request.metadata.recursion_desired;
    reply.metadata.recursion_available = true;
    reply.add_query(query.clone());
    match resolved {
        Resolved::Addresses(addresses) if query.query_type() == RecordType::A => {
            add_addresses(&mut reply, query.name(), addresses, transport);
        }
        Resolved::Addresses(_) | Resolved::NoAddress => {}
        Resolved::NoSuchName => reply.metadata.response_code = ResponseCode::NXDomain,
        Resolved::Forward => match forward(bytes, transport).await {
            Some(reply) => return Some(reply),
            None => reply.metadata.response_code = ResponseCode::ServFail,
        },
    }
    reply.to_vec().ok()
}

/// Many clients use only the first address, so the order rotates with the query's ID, which clients choose at random.
fn add_addresses(reply: &mut Message, name: &Name, mut addresses: Vec<Ipv4Addr>, transport: Transport) {
    let first = usize::from(reply.metadata.id).checked_rem(addresses.len()).unwrap_or(0);
    addresses.rotate_left(first);
    if matches!(transport, Transport::Udp) && addresses.len() > UDP_ADDRESSES_MAX {
        // The flag makes the client retry over TCP.
        reply.metadata.truncation = true;
        addresses.truncate(UDP_ADDRESSES_MAX);
    }
    for address in addresses {
        reply.add_answer(Record::from_rdata(name.clone(), TTL, RData::A(address.into())));
    }
}

/// Asks the host's name servers in turn.
async fn forward(query: &[u8], transport: Transport) -> Option<Vec<u8>> {
    for server in name_servers(&tokio::fs::read_to_string("/etc/resolv.conf").await.unwrap_or_default()) {
        if let Ok(Ok(reply)) =
            timeout(UPSTREAM_TIMEOUT, exchange(SocketAddr::new(server, 53), query, transport)).await
        {
            return Some(reply);
        }
    }
    None
}

/// As in resolv.conf(5), the first three count, and the default is the local machine.
fn name_servers(text: &str) -> Vec<IpAddr> {
    let server = |line: &str| line.strip_prefix("nameserver")?.split_whitespace().next()?.parse().ok();
    let servers: Vec<_> = text.lines().filter_map(server).take(3).collect();
    if servers.is_empty() { vec![Ipv4Addr::LOCALHOST.into()] } else { servers }
}

async fn exchange(server: SocketAddr, query: &[u8], transport: Transport) -> io::Result<Vec<u8>> {
    match transport {
        Transport::Tcp => {
            let mut stream = TcpStream::connect(server).await?;
            write_frame(&mut stream, query).await?;
            read_frame(&mut stream).await
        }
        Transport::Udp => {
            let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
            socket.connect(server).await?;
            socket.send(query).await?;
            let mut reply = vec![0; DATAGRAM_MAX];
            let length = socket.recv(&mut reply).await?;
            reply.truncate(length);
            Ok(reply)
        }
    }
}

#[cfg(test)]
mod tests {
    use hickory_proto::op::Query;

    use super::*;

    /// The encoded reply for the longest name of a group, whose replicas have the addresses from 10.0.0.0 on.
    fn reply(id: u16, replicas: u32, transport: Transport) -> Vec<u8> {
        let name = Name::from_ascii(format!("{0}.{0}.internal.", "n".repeat(63))).unwrap();
        let mut reply = Message::response(id, OpCode::Query);
        reply.add_query(Query::query(name.clone(), RecordType::A));
        let addresses = (0..replicas).map(|index| Ipv4Addr::from_bits(0x0a00_0000 + index));
        add_addresses(&mut reply, &name, addresses.collect(), transport);
        reply.to_vec().unwrap()
    }

    #[test]
    fn order_of_addresses_rotates() {
        let last_address = |id| *reply(id, 3, Transport::Udp).last().unwrap();
        assert_eq!([0, 1, 2].map(last_address), [2, 0, 1]);
    }

    #[test]
    fn large_group_is_truncated_only_over_udp() {
        let summary = |bytes: &[u8]| {
            let message = Message::from_vec(bytes).unwrap();
            (message.answers.len(), message.metadata.truncation)
        };
        let datagram = reply(0, 1000, Transport::Udp);
        assert!(datagram.len() <= 512, "{} bytes", datagram.len());
        assert_eq!(summary(&datagram), (UDP_ADDRESSES_MAX, true));
        assert_eq!(summary(&reply(0, 20, Transport::Udp)), (20, false));
        assert_eq!(summary(&reply(0, 400, Transport::Tcp)), (400, false));
    }
}
