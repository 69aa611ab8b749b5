//! The DNS server for a host and its guests. It runs in its own unprivileged unit, so it outlives a restart of the daemon, and
//! the daemon parses no packets from guests.
//!
//! The cluster's names and `/etc/hosts` are answered at once. Only other names wait for the host's name servers, and
//! only those queries are limited, so a silent name server never delays a cluster name.

mod reply;
mod upstream;

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::fs::MetadataExt as _;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_core::network::map::NetworkMap;
use blixard_core::network::names::Resolved;
use blixard_core::network::plan::probe_addresses;
use blixard_model::VmId;
use blixard_model::network::DNS_PORT;
use futures_util::{StreamExt as _, stream};
use hickory_proto::op::ResponseCode;
use parking_lot::Mutex;
use rustix::net::{AddressFamily, SocketFlags, SocketType, sockopt};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::JoinSet;
use tokio::time::timeout;

use self::reply::Request;
use self::upstream::Upstream;
use crate::MAP_FILE;

const DATAGRAM_MAX: usize = 4096;
/// Forwarded queries in progress for one guest, so that no guest can starve the others.
const FORWARDED_PER_GUEST: usize = 64;
/// Connections that wait for a forwarded query use at most half of these.
const CONNECTIONS_PER_GUEST: usize = 2 * FORWARDED_PER_GUEST;
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transport {
    Udp,
    Tcp,
}

/// The network map, and the guests that may ask.
#[derive(Default)]
struct Guests {
    map: NetworkMap,
    by_address: BTreeMap<IpAddr, VmId>,
}

struct Limits {
    forwarded: Arc<Semaphore>,
    connections: Arc<Semaphore>,
}

struct Resolver {
    guests: CachedFile<Guests>,
    hosts: CachedFile<Hosts>,
    upstream: CachedFile<Upstream>,
    limits: BTreeMap<IpAddr, Limits>,
}

enum Answer {
    Ready(Vec<u8>),
    Forward(Box<Request>, Arc<Upstream>, OwnedSemaphorePermit),
}

impl Guests {
    fn parse(text: &str) -> Self {
        let map: NetworkMap = serde_json::from_str(text).unwrap_or_default();
        Self { by_address: map.vms.iter().map(|(id, vm)| (vm.address.into(), id.clone())).collect(), map }
    }
}

impl Resolver {
    fn new() -> Self {
        Self {
            guests: CachedFile::new(MAP_FILE, Guests::parse),
            hosts: CachedFile::new("/etc/hosts", Hosts::parse),
            upstream: CachedFile::new("/etc/resolv.conf", Upstream::parse),
            limits: BTreeMap::new(),
        }
    }

    /// `None` unless the address is a guest's or the host's.
    fn limits(&mut self, address: IpAddr) -> Option<&Limits> {
        let guests = self.guests.get();
        if !address.is_loopback() {
            guests.by_address.get(&address)?;
        }
        if self.limits.len() > guests.by_address.len() {
            self.limits.retain(|address, _| guests.by_address.contains_key(address));
        }
        Some(self.limits.entry(address).or_insert_with(|| Limits {
            forwarded: Arc::new(Semaphore::new(FORWARDED_PER_GUEST)),
            connections: Arc::new(Semaphore::new(CONNECTIONS_PER_GUEST)),
        }))
    }

    fn answer(&mut self, from: IpAddr, bytes: &[u8], transport: Transport) -> Option<Answer> {
        let guests = self.guests.get();
        let is_probe =
            guests.map.range.is_some_and(|range| probe_addresses(range).map(IpAddr::V4).contains(&from));
        let caller = if from.is_loopback() || is_probe { None } else { Some(guests.by_address.get(&from)?) };
        let request = Request::parse(bytes, transport)?;
        if let Some(code) = request.refusal() {
            return request.error(code).map(Answer::Ready);
        }
        let name = request.name();
        let labels: Vec<_> = name.split('.').collect();
        let resolved = match caller {
            Some(caller) => guests.map.resolve(caller, &labels),
            None => guests.map.resolve_for_host(&labels),
        };
        let reply = match resolved {
            // The host's own resolver may be the caller, so forwarding could loop.
            Resolved::Forward if caller.is_none() => request.error(ResponseCode::Refused),
            Resolved::Addresses(addresses) => request.addresses(addresses.into_iter().map(IpAddr::V4)),
            Resolved::Pointer(vm) => request.pointer(&format!("{}.{}.internal", vm.name(), vm.tenant())),
            Resolved::NoAddress => request.error(ResponseCode::NoError),
            Resolved::NoSuchName => request.error(ResponseCode::NXDomain),
            Resolved::Forward => match self.hosts.get().answer(&request) {
                Some(reply) => Some(reply),
                None => match Arc::clone(&self.limits(from)?.forwarded).try_acquire_owned() {
                    Ok(slot) => return Some(Answer::Forward(Box::new(request), self.upstream.get(), slot)),
                    Err(_) => request.error(ResponseCode::ServFail),
                },
            },
        };
        reply.map(Answer::Ready)
    }
}

impl Answer {
    async fn bytes(self) -> Option<Vec<u8>> {
        match self {
            Self::Ready(bytes) => Some(bytes),
            Self::Forward(request, upstream, slot) => upstream.resolve(&request, slot).await,
        }
    }
}

/// Serves queries on the gateway's address and on loopback, until a socket cannot be opened.
pub async fn serve(gateway: Ipv4Addr) -> io::Result<()> {
    // Each forwarded query has sockets of its own, so a few guests would exhaust the default of 1024 files.
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files })?;
    let resolver = Arc::new(Mutex::new(Resolver::new()));
    let for_host = async {
        // Guests must not depend on this port being free.
        if let Err(error) = listen(Ipv4Addr::LOCALHOST, Arc::clone(&resolver)).await {
            tracing::warn!(%error, "cannot answer the host's own queries");
        }
        Ok(())
    };
    tokio::try_join!(listen(gateway, Arc::clone(&resolver)), for_host).map(drop)
}

async fn listen(address: Ipv4Addr, resolver: Arc<Mutex<Resolver>>) -> io::Result<()> {
    let udp = Arc::new(UdpSocket::from_std(bind(address, SocketType::DGRAM)?.into())?);
    let stream = bind(address, SocketType::STREAM)?;
    rustix::net::listen(&stream, 128)?;
    let tcp = TcpListener::from_std(stream.into())?;
    let (mut tasks, mut buffer) = (JoinSet::new(), vec![0; DATAGRAM_MAX]);
    loop {
        tokio::select! {
            received = udp.recv_from(&mut buffer) => {
                let Ok((length, from)) = received else { continue };
                let answer = resolver.lock().answer(from.ip(), buffer.split_at(length).0, Transport::Udp);
                match answer {
                    Some(Answer::Ready(reply)) => drop(udp.send_to(&reply, from).await),
                    Some(forward) => drop(tasks.spawn(send_later(Arc::clone(&udp), forward, from))),
                    None => {}
                }
            }
            accepted = tcp.accept() => {
                let Ok((stream, from)) = accepted else { continue };
                let connections = resolver.lock().limits(from.ip()).map(|limits| Arc::clone(&limits.connections));
                let Some(slot) = connections.and_then(|slots| slots.try_acquire_owned().ok()) else { continue };
                tasks.spawn(converse(stream, from.ip(), Arc::clone(&resolver), slot));
            }
            Some(_) = tasks.join_next() => {}
        }
    }
}

/// The gateway's address exists only while a VM runs on this host, hence `IP_FREEBIND`.
fn bind(address: Ipv4Addr, kind: SocketType) -> io::Result<std::os::fd::OwnedFd> {
    let flags = SocketFlags::CLOEXEC | SocketFlags::NONBLOCK;
    let socket = rustix::net::socket_with(AddressFamily::INET, kind, flags, None)?;
    sockopt::set_ip_freebind(&socket, true)?;
    sockopt::set_socket_reuseaddr(&socket, kind == SocketType::STREAM)?;
    rustix::net::bind(&socket, &SocketAddr::from((address, DNS_PORT)))?;
    Ok(socket)
}

async fn send_later(udp: Arc<UdpSocket>, answer: Answer, to: SocketAddr) {
    if let Some(reply) = answer.bytes().await {
        let _ = udp.send_to(&reply, to).await;
    }
}

/// Replies in the order in which the answers arrive (RFC 7766), so that a slow query delays no other.
async fn converse(
    stream: TcpStream,
    from: IpAddr,
    resolver: Arc<Mutex<Resolver>>,
    _slot: OwnedSemaphorePermit,
) {
    let (reader, mut writer) = stream.into_split();
    let answers = stream::unfold((reader, resolver), move |(mut reader, resolver)| async move {
        let query = timeout(IDLE_TIMEOUT, read_frame(&mut reader, DATAGRAM_MAX)).await.ok()?.ok()?;
        let answer = resolver.lock().answer(from, &query, Transport::Tcp)?;
        Some((answer.bytes(), (reader, resolver)))
    });
    let mut replies = pin!(answers.buffer_unordered(FORWARDED_PER_GUEST + 1));
    while let Some(Some(reply)) = replies.next().await {
        if !matches!(timeout(IDLE_TIMEOUT, write_frame(&mut writer, &reply)).await, Ok(Ok(()))) {
            return;
        }
    }
}

async fn read_frame(stream: &mut (impl AsyncRead + Unpin), length_max: usize) -> io::Result<Vec<u8>> {
    let length = usize::from(stream.read_u16().await?);
    if length > length_max {
        return Err(io::ErrorKind::InvalidData.into());
    }
    let mut frame = vec![0; length];
    stream.read_exact(&mut frame).await?;
    Ok(frame)
}

async fn write_frame(stream: &mut (impl AsyncWrite + Unpin), frame: &[u8]) -> io::Result<()> {
    let length = u16::try_from(frame.len()).map_err(io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), frame].concat()).await
}

struct CachedFile<T> {
    path: &'static str,
    parse: fn(&str) -> T,
    /// The inode, size and time of the last change. `None` if the file is missing.
    stamp: Option<(u64, u64, i64, i64)>,
    value: Arc<T>,
}

impl<T> CachedFile<T> {
    fn new(path: &'static str, parse: fn(&str) -> T) -> Self {
        Self { path, parse, stamp: None, value: Arc::new(parse("")) }
    }

    /// A missing file counts as empty. After another error, the previous contents count.
    fn get(&mut self) -> Arc<T> {
        let file = std::fs::metadata(self.path).ok();
        let stamp = file.map(|file| (file.ino(), file.size(), file.ctime(), file.ctime_nsec()));
        if stamp != self.stamp {
            let bytes = match std::fs::read(self.path) {
                Err(error) if error.kind() != ErrorKind::NotFound => return Arc::clone(&self.value),
                read => read.unwrap_or_default(),
            };
            (self.stamp, self.value) = (stamp, Arc::new((self.parse)(&String::from_utf8_lossy(&bytes))));
        }
        Arc::clone(&self.value)
    }
}

#[derive(Default)]
struct Hosts {
    addresses: BTreeMap<Box<str>, Vec<IpAddr>>,
    names: BTreeMap<IpAddr, String>,
}

impl Hosts {
    /// Skips loopback addresses. Distributions list the host's own name with one, and in a guest it means the guest.
    /// Also skips `0.0.0.0`, because a block list could exhaust this server's memory.
    fn parse(text: &str) -> Self {
        let mut hosts = Self::default();
        for line in text.lines() {
            let mut words = line.split('#').next().unwrap_or_default().split_whitespace();
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else { continue };
            if address.is_loopback() || address.is_unspecified() {
                continue;
            }
            for name in words.map(|word| word.trim_end_matches('.').to_ascii_lowercase()) {
                hosts.names.entry(address).or_insert_with(|| name.clone());
                hosts.addresses.entry(name.into()).or_default().push(address);
            }
        }
        hosts
    }

    fn answer(&self, request: &Request) -> Option<Vec<u8>> {
        if request.wants_address() {
            return request.addresses(self.addresses.get(request.name().as_str())?.iter().copied());
        }
        request.pointer(self.names.get(&request.reverse_address()?)?)
    }
}
