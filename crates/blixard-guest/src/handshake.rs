//! Starts an HTTP/2 connection on a channel that may hold bytes of an earlier connection.
//!
//! A serial port has no connections. So the host sends a greeting with a fresh nonce, and the agent replies with the
//! same nonce. Each side discards everything before that.

use std::io;

use bytes::Bytes;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader};

const GREETING: &[u8] = b"\0blixard-host-1\0";
const REPLY: &[u8] = b"\0blixard-guest-1\0";

/// Maximum number of operations at a time on one connection.
pub const STREAMS_MAX: u32 = 64;
/// The flow control window of one operation, which bounds the memory that it needs.
const STREAM_WINDOW: u32 = 256 << 10;
/// The window of the connection has room for every operation, so that a stalled one cannot block health checks.
///
/// The HTTP/2 layer also counts an unread small frame as 256 bytes, and closes the connection when those exceed half of
/// this window. The factor lets three stalled operations fill their windows with single bytes.
const CONNECTION_WINDOW: u32 = 4 * STREAMS_MAX * STREAM_WINDOW;
const HTTP2_FRAME_MAX: u32 = 128 << 10;
const HEADERS_MAX: u32 = 4096;
/// Maximum number of stale bytes before a greeting or a reply.
const DISCARDED_MAX: usize = 1 << 20;

/// The host's handle for starting operations.
pub type Client = h2::client::SendRequest<Bytes>;

/// The host's side of the handshake. The returned connection must be polled for the client to work.
pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(
    channel: T,
    nonce: [u8; 8],
) -> io::Result<(Client, h2::client::Connection<BufReader<T>>)> {
    let mut channel = BufReader::new(channel);
    channel.write_all(&[GREETING, &nonce].concat()).await?;
    discard_through(&mut channel, &[REPLY, &nonce].concat()).await?;
    let mut builder = h2::client::Builder::new();
    builder.enable_push(false).max_header_list_size(HEADERS_MAX).max_frame_size(HTTP2_FRAME_MAX);
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    builder.handshake(channel).await.map_err(io::Error::other)
}

/// The agent's side of the handshake.
pub async fn accept<T: AsyncRead + AsyncWrite + Unpin>(
    channel: T,
) -> io::Result<h2::server::Connection<BufReader<T>, Bytes>> {
    let mut channel = BufReader::new(channel);
    discard_through(&mut channel, GREETING).await?;
    let mut nonce = [0; 8];
    channel.read_exact(&mut nonce).await?;
    channel.write_all(&[REPLY, &nonce].concat()).await?;
    let mut builder = h2::server::Builder::new();
    builder.max_concurrent_streams(STREAMS_MAX).max_frame_size(HTTP2_FRAME_MAX);
    builder.initial_window_size(STREAM_WINDOW).initial_connection_window_size(CONNECTION_WINDOW);
    builder.handshake(channel).await.map_err(io::Error::other)
}

async fn discard_through(channel: &mut (impl AsyncRead + Unpin), marker: &[u8]) -> io::Result<()> {
    let mut seen = Vec::new();
    while !seen.ends_with(marker) {
        if seen.len() > DISCARDED_MAX {
            return Err(io::Error::other("the other side sent no greeting"));
        }
        seen.push(channel.read_u8().await?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn bytes_of_earlier_connection_are_discarded() {
        let (mut host, mut guest) = tokio::io::duplex(4096);
        host.write_all(b"half a frame").await.unwrap();
        guest.write_all(&[REPLY, &[1; 8], b"old output"].concat()).await.unwrap();
        let (connected, accepted) = tokio::join!(connect(host, [2; 8]), accept(guest));
        let (_client, mut connection) = connected.unwrap();
        let (mut accepted, mut pings) = (accepted.unwrap(), connection.ping_pong().unwrap());
        tokio::select! {
            pong = pings.ping(h2::Ping::opaque()) => drop(pong.unwrap()),
            ended = connection => panic!("{ended:?}"),
            _ = accepted.accept() => panic!("the agent's connection ended"),
        }
    }

    #[tokio::test]
    async fn stalled_stream_of_single_bytes_keeps_the_connection() {
        let (host, guest) = tokio::io::duplex(4096);
        let (connected, accepted) = tokio::join!(connect(host, [2; 8]), accept(guest));
        let ((mut client, connection), mut accepted) = (connected.unwrap(), accepted.unwrap());
        let head = http::Request::post("http://guest/").body(()).unwrap();
        let (_response, mut stream) = client.send_request(head, false).unwrap();
        let frame = crate::wire::Frame::Data(Bytes::from_static(b"x")).encode().unwrap();
        let count = STREAM_WINDOW as usize / frame.len();
        (0..count).for_each(|_| stream.send_data(frame.clone(), false).unwrap());
        let receive = async {
            let (mut request, _responder) = accepted.accept().await.unwrap().unwrap();
            while request.body_mut().flow_control().used_capacity() < count * frame.len() {
                tokio::select! {
                    biased;
                    ended = accepted.accept() => panic!("{:?}", ended.map(Result::err)),
                    () = tokio::task::yield_now() => {}
                }
            }
        };
        tokio::select! {
            () = receive => {}
            ended = connection => panic!("{ended:?}"),
        }
    }
}
