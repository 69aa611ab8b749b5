//! HTTP/2 settings of the listeners for users.

use std::time::Duration;

use blixard_api::http2::SESSION_WINDOW_BYTES;
use blixard_raft::grpc::CANCELLED_CALLS_MAX;
use tonic::transport::Server;

/// Maximum number of concurrent calls on one connection to `api.listen`.
const STREAMS_MAX: u32 = 256;
/// How often a silent client is pinged, and how long it has to respond. A laptop may sleep during `logs -f`.
const KEEPALIVE: Duration = Duration::from_secs(30);

/// The server of the Unix socket.
pub fn socket_server() -> Server {
    Server::builder()
        .initial_connection_window_size(SESSION_WINDOW_BYTES)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_CALLS_MAX))
}

/// The server of `api.listen`. A client may cancel all its calls at once. Anyone may connect, so the window stays at
/// 1 MiB, which allows about 2,000 unread small messages.
pub fn api_server() -> Server {
    Server::builder()
        .max_concurrent_streams(STREAMS_MAX)
        .http2_max_pending_accept_reset_streams(Some(STREAMS_MAX as usize))
        .http2_keepalive_interval(Some(KEEPALIVE))
        .http2_keepalive_timeout(Some(KEEPALIVE))
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt as _, stream};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tonic::service::Routes;

    use super::*;

    // The frame types of RFC 9113, section 6.
    const HEADERS: u8 = 1;
    const RESET: u8 = 3;
    const SETTINGS: u8 = 4;
    const PING: u8 = 6;
    const GO_AWAY: u8 = 7;
    const END_HEADERS: u8 = 4;

    fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&[0, 0, u8::try_from(payload.len()).unwrap(), kind, flags], &stream.to_be_bytes()[..], payload]
            .concat()
    }

    /// Whether a server that was stalled while a client sent and cancelled `calls` still responds to a ping.
    async fn survives(server: Server, calls: u32) -> bool {
        let mut sent = [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec(), frame(SETTINGS, 0, 0, &[])].concat();
        for stream in (0..calls).map(|number| 2 * number + 1) {
            // `POST http:/` from HPACK's static table, and the error code CANCEL.
            sent.extend(frame(HEADERS, END_HEADERS, stream, &[0x83, 0x86, 0x84]));
            sent.extend(frame(RESET, 0, stream, &8_u32.to_be_bytes()));
        }
        sent.extend(frame(PING, 0, 0, &[0; 8]));
        let (mut ours, theirs) = tokio::io::duplex(1 << 20);
        ours.write_all(&sent).await.unwrap();
        let incoming = stream::iter([Ok::<_, std::io::Error>(theirs)]).chain(stream::pending());
        let verdict = async {
            loop {
                let mut header = [0; 9];
                ours.read_exact(&mut header).await.unwrap();
                if let PING | GO_AWAY = header[3] {
                    return header[3] == PING;
                }
                ours.read_exact(&mut vec![0; header[2].into()]).await.unwrap();
            }
        };
        tokio::select! {
            is_open = verdict => is_open,
            served = server.serve_with_incoming(Routes::default(), incoming) => panic!("{served:?}"),
        }
    }

    #[tokio::test]
    async fn client_may_cancel_many_calls_at_once() {
        for server in [api_server(), socket_server(), blixard_raft::grpc::configure_server(Server::builder())]
        {
            assert!(survives(server, STREAMS_MAX).await);
        }
    }

    #[tokio::test]
    async fn flood_of_cancelled_calls_closes_the_connection() {
        assert!(!survives(api_server(), STREAMS_MAX + 1).await);
    }
}
