//! Resolves a name as the host does: with the name servers of resolv.conf(5), and then with the C library.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6, ToSocketAddrs as _};
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hickory_proto::op::{Header, ResponseCode};
use hickory_proto::serialize::binary::BinDecodable as _;
use tokio::net::{TcpStream, UdpSocket};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep_until, timeout};

use super::reply::Request;
use super::{DATAGRAM_MAX, Transport, read_frame, write_frame};

/// The default of resolv.conf(5).
const SERVER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a server has before the next one is asked too. A guest waits no longer than the host would for one server.
const NEXT_SERVER_DELAY: Duration = Duration::from_secs(1);
/// How long a negative reply waits for an earlier server, which may know private names.
const NEGATIVE_DELAY: Duration = Duration::from_millis(2500);
const LIBRARY_TIMEOUT: Duration = Duration::from_secs(1);

/// The host's name servers.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Upstream {
    servers: Vec<SocketAddr>,
    /// The option `use-vc`.
    prefers_tcp: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Found,
    /// The name exists, but has no record of this type.
    NoData,
    NoSuchName,
}

type Reply = (Outcome, Vec<u8>);

impl Upstream {
    /// The first three servers count, and the default is the local machine.
    pub(super) fn parse(text: &str) -> Self {
        let values =
            |key| text.lines().filter_map(move |line| Some(line.strip_prefix(key)?.split_whitespace()));
        let mut servers: Vec<_> =
            values("nameserver").filter_map(|mut words| server(words.next()?)).take(3).collect();
        if servers.is_empty() {
            servers.push((Ipv4Addr::LOCALHOST, 53).into());
        }
        Self { servers, prefers_tcp: values("options").flatten().any(|option| option == "use-vc") }
    }

    pub(super) async fn resolve(&self, request: &Request, slot: OwnedSemaphorePermit) -> Option<Vec<u8>> {
        let reply = self.forward(request).await;
        if matches!(reply, None | Some((Outcome::NoSuchName, _)))
            && request.wants_address()
            && let Some(addresses) = ask_library(request.name(), slot).await
        {
            return request.addresses(addresses.into_iter());
        }
        reply.map_or_else(|| request.error(ResponseCode::ServFail), |(_, bytes)| request.fit(bytes))
    }

    /// Asks the servers in order, but does not wait for a silent one.
    async fn forward(&self, request: &Request) -> Option<Reply> {
        let (mut servers, mut asked) = (self.servers.iter().copied().enumerate(), FuturesUnordered::new());
        let (mut waiting, mut negative) = (Vec::new(), None);
        let (mut next_at, negative_at) = (Instant::now(), Instant::now() + NEGATIVE_DELAY);
        loop {
            tokio::select! {
                () = sleep_until(next_at), if negative.is_none() && servers.len() > 0 => {
                    let (index, server) = servers.next()?;
                    waiting.push(index);
                    asked.push(async move { (index, self.ask(server, request).await) });
                    next_at = Instant::now() + NEXT_SERVER_DELAY;
                }
                Some((index, reply)) = asked.next() => {
                    waiting.retain(|&other| other != index);
                    match reply {
                        Some((Outcome::Found, _)) => return reply,
                        Some(reply) => drop(negative.get_or_insert((index, reply))),
                        None => next_at = Instant::now(),
                    }
                    if negative.as_ref().is_some_and(|(index, _)| waiting.iter().all(|other| other > index)) {
                        break;
                    }
                }
                () = sleep_until(negative_at), if negative.is_some() => break,
                else => break,
            }
        }
        negative.map(|(_, reply)| reply)
    }

    /// Uses the other transport if the server refuses the first. `None` if the server fails.
    async fn ask(&self, server: SocketAddr, request: &Request) -> Option<Reply> {
        let (first, second) = if self.prefers_tcp || request.transport == Transport::Tcp {
            (Transport::Tcp, Transport::Udp)
        } else {
            (Transport::Udp, Transport::Tcp)
        };
        let either = async {
            match exchange(server, request, first).await {
                Err(_) => exchange(server, request, second).await,
                reply => reply,
            }
        };
        let bytes = timeout(SERVER_TIMEOUT, either).await.ok()?.ok()?;
        let Header { metadata, counts } = Header::from_bytes(&bytes).ok()?;
        let outcome = match metadata.response_code {
            ResponseCode::ServFail | ResponseCode::Refused | ResponseCode::NotImp => return None,
            ResponseCode::NXDomain => Outcome::NoSuchName,
            _ if counts.answers == 0 && !metadata.truncation => Outcome::NoData,
            _ => Outcome::Found,
        };
        Some((outcome, bytes))
    }
}

/// Parses an address. A link-local one names its interface, as in `fe80::1%eth0`.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((address, scope)) = text.split_once('%') else {
        return Some(SocketAddr::new(text.parse().ok()?, 53));
    };
    let index =
        || std::fs::read_to_string(format!("/sys/class/net/{scope}/ifindex")).ok()?.trim().parse().ok();
    Some(SocketAddrV6::new(address.parse().ok()?, 53, 0, scope.parse().ok().or_else(index)?).into())
}

async fn exchange(server: SocketAddr, request: &Request, transport: Transport) -> io::Result<Vec<u8>> {
    if transport == Transport::Tcp {
        let mut stream = TcpStream::connect(server).await?;
        write_frame(&mut stream, &request.bytes).await?;
        return read_frame(&mut stream, u16::MAX.into()).await;
    }
    let socket = UdpSocket::bind(if server.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" }).await?;
    socket.connect(server).await?;
    socket.send(&request.bytes).await?;
    loop {
        let mut reply = Vec::with_capacity(request.reply_max().max(DATAGRAM_MAX));
        socket.recv_buf(&mut reply).await?;
        // The first two bytes are the query's ID.
        if reply.get(..2) == request.bytes.get(..2) {
            return Ok(reply);
        }
    }
}

/// Finds the names that the host gets from its search domains, or from another source in nsswitch.conf(5).
async fn ask_library(name: String, slot: OwnedSemaphorePermit) -> Option<Vec<IpAddr>> {
    // getaddrinfo(3) would read a name such as `10.1` as an address.
    let last_label = name.rsplit('.').next()?;
    if name.contains('?') || !last_label.starts_with(|first: char| first.is_ascii_alphabetic()) {
        return None;
    }
    // The call cannot be cancelled, so it keeps the guest's slot until it returns.
    let lookup = tokio::task::spawn_blocking(move || {
        let found = (name.as_str(), 0).to_socket_addrs();
        drop(slot);
        found
    });
    let found = timeout(LIBRARY_TIMEOUT, lookup).await.ok()?.ok()?.ok()?;
    Some(found.map(|socket| socket.ip()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resolv_conf_has_scoped_servers_and_options() {
        let text =
            "# nameserver 192.0.2.9\nnameserver fe80::1%7\nnameserver\t::1 # stub\noptions edns0 use-vc\n";
        let servers = ["[fe80::1%7]:53", "[::1]:53"].map(|server| server.parse().unwrap()).into();
        assert_eq!(Upstream::parse(text), Upstream { servers, prefers_tcp: true });
        assert_eq!(Upstream::parse("").servers, ["127.0.0.1:53".parse().unwrap()]);
    }
}
