//! Sends netlink requests, for the few operations that `ip`, `nft` and `wg` do not offer.

use std::io;
use std::os::fd::OwnedFd;
use std::time::Duration;

use blixard_core::ports::host_network::HostNetworkError;
use netlink_packet_core::{
    NLM_F_ACK, NLM_F_CREATE, NLM_F_DUMP, NLM_F_REQUEST, NetlinkDeserializable, NetlinkHeader, NetlinkMessage,
    NetlinkPayload, NetlinkSerializable,
};
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{AddressFamily, Protocol, RecvFlags, SendFlags, SocketFlags, SocketType};

const TIMEOUT: Duration = Duration::from_secs(20);
/// The kernel fills at most 32 KiB of a dump at a time.
const DATAGRAM_MAX: usize = 64 << 10;

/// A blocking netlink socket.
pub(crate) struct Netlink {
    socket: OwnedFd,
    buffer: Vec<u8>,
}

/// A message of one netlink protocol.
pub(crate) trait Payload: NetlinkSerializable + NetlinkDeserializable {}

impl<T: NetlinkSerializable + NetlinkDeserializable> Payload for T {}

/// Runs `work` with a new socket, on a thread that may block. `action` completes "cannot …".
pub(crate) async fn with_socket<T: Send + 'static>(
    protocol: Protocol,
    action: &str,
    work: impl FnOnce(&mut Netlink) -> io::Result<T> + Send + 'static,
) -> Result<T, HostNetworkError> {
    let task = tokio::task::spawn_blocking(move || {
        let flags = SocketFlags::CLOEXEC;
        let socket =
            rustix::net::socket_with(AddressFamily::NETLINK, SocketType::RAW, flags, Some(protocol))?;
        set_socket_timeout(&socket, Timeout::Recv, Some(TIMEOUT))?;
        work(&mut Netlink { socket, buffer: vec![0; DATAGRAM_MAX] })
    });
    let result = task.await.map_err(io::Error::other).and_then(|result| result);
    result.map_err(|cause| HostNetworkError(format!("cannot {action}: {cause}")))
}

impl Netlink {
    /// Sends a request, and returns its reply if it has one.
    pub(crate) fn request<T: Payload>(&mut self, message: T) -> io::Result<Option<T>> {
        let mut reply = None;
        self.exchange(message, NLM_F_ACK, |message| reply = Some(message))?;
        Ok(reply)
    }

    /// Sends a request that may create an object.
    pub(crate) fn create<T: Payload>(&mut self, message: T) -> io::Result<()> {
        self.exchange(message, NLM_F_ACK | NLM_F_CREATE, drop)
    }

    /// Requests a list, and passes on each of its entries.
    pub(crate) fn dump<T: Payload>(&mut self, message: T, each: impl FnMut(T)) -> io::Result<()> {
        self.exchange(message, NLM_F_DUMP, each)
    }

    fn exchange<T: Payload>(&mut self, message: T, flags: u16, mut each: impl FnMut(T)) -> io::Result<()> {
        let mut request =
            NetlinkMessage::new(NetlinkHeader::default(), NetlinkPayload::InnerMessage(message));
        request.header.flags = NLM_F_REQUEST | flags;
        request.finalize();
        let mut bytes = vec![0; request.buffer_len()];
        request.serialize(&mut bytes);
        rustix::net::send(&self.socket, &bytes, SendFlags::empty())?;
        loop {
            let receive = || rustix::net::recv(&self.socket, self.buffer.as_mut_slice(), RecvFlags::empty());
            let (length, _) = rustix::io::retry_on_intr(receive)?;
            let mut rest = self.buffer.get(..length).unwrap_or_default();
            while !rest.is_empty() {
                let reply = NetlinkMessage::<T>::deserialize(rest).map_err(io::Error::other)?;
                rest = rest.get((reply.header.length as usize).next_multiple_of(4)..).unwrap_or_default();
                match reply.payload {
                    NetlinkPayload::InnerMessage(message) => each(message),
                    NetlinkPayload::Error(error) if error.code.is_some() => return Err(error.to_io()),
                    NetlinkPayload::Error(_) | NetlinkPayload::Done(_) => return Ok(()),
                    _ => {}
                }
            }
        }
    }
}
