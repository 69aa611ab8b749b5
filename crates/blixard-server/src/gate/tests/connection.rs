//! A long-lived HTTP/2 connection stays below the limit on unread small frames.

use blixard_api::v1::GuestInput;
use blixard_api::v1::guest_input::Input;
use blixard_api::v1::guest_service_client::GuestServiceClient;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, split};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use super::*;
use crate::fencing::leader::tests::bench::settle;

/// More than twice the frames at which a connection is closed.
const FRAMES: usize = 5000;
const DATA_WITHOUT_FLAGS: [u8; 2] = [0, 0];
/// The size of a refused request, and so its number of frames.
const REQUEST_BYTES: usize = 200;

/// Forwards a client's frames like a slow network: a request's message arrives after its headers have been handled. Each
/// of its bytes gets a frame of its own, so that a few calls stand for many.
async fn delay_frames(client: DuplexStream, server: DuplexStream) -> std::io::Result<()> {
    let (mut from_client, mut to_client) = split(client);
    let (mut from_server, mut to_server) = split(server);
    let requests = async {
        let mut preface = [0; 24];
        from_client.read_exact(&mut preface).await?;
        to_server.write_all(&preface).await?;
        loop {
            // The length, the type, the flags and the stream (RFC 9113, section 4.1).
            let mut header = [0; 9];
            from_client.read_exact(&mut header).await?;
            let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
            from_client.read_exact(&mut payload).await?;
            let frames = if header[3..5] == DATA_WITHOUT_FLAGS {
                payload.iter().flat_map(|&byte| [&[0, 0, 1], &header[3..], &[byte]].concat()).collect()
            } else {
                [&header[..], &payload].concat()
            };
            to_server.write_all(&frames).await?;
            settle().await;
        }
    };
    tokio::select! {
        ended = requests => ended,
        ended = tokio::io::copy(&mut from_server, &mut to_client) => ended.map(drop),
    }
}

/// Opens one connection, which cannot be reopened.
async fn connect(services: Guarded) -> (Channel, JoinSet<()>) {
    let [(ours, near), (far, theirs)] = [(); 2].map(|()| tokio::io::duplex(1 << 16));
    let incoming = stream::iter([Ok::<_, !>(theirs)]).chain(stream::pending());
    let mut server = JoinSet::new();
    server.spawn(async {
        tonic::transport::Server::builder().serve_with_incoming(services, incoming).await.unwrap();
    });
    server.spawn(async { delay_frames(near, far).await.unwrap_or(()) });
    let mut only = Some(TokioIo::new(ours));
    let connector =
        tower::service_fn(move |_| std::future::ready(only.take().ok_or("the connection was closed")));
    (Endpoint::from_static("http://blixard").connect_with_connector(connector).await.unwrap(), server)
}

#[tokio::test(start_paused = true)]
async fn rate_limited_client_keeps_its_connection() {
    let (bench, token) = cluster();
    let (channel, _server) = connect(guarded(&bench, Listener::Api)).await;
    let mut client = VmServiceClient::new(channel);
    let mut refused = 0;
    while refused < FRAMES / REQUEST_BYTES {
        let request = GetVmRequest { vm: "x".repeat(REQUEST_BYTES), stale: true };
        let status = client.get(with_token(&token, request)).await.unwrap_err();
        if status.code() != Code::InvalidArgument {
            assert!(status.message().starts_with("too many calls"), "after {refused} refusals: {status:?}");
            refused += 1;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn typing_client_keeps_its_connection() {
    let (bench, token) = cluster();
    apply(&bench, &POLICY.replace("viewer", "deployer"));
    let (seen, mut received) = mpsc::channel(1);
    let handler = tower::service_fn(move |request: Request<_>| {
        let seen = seen.clone();
        let mut request = request.map(Body::new);
        async move {
            while let Some(Ok(_)) = request.body_mut().frame().await {
                seen.send(()).await.unwrap();
            }
            Ok::<_, !>(Status::ok("").into_http::<Body>())
        }
    });
    let routes = Routes::from(Routes::default().into_axum_router().fallback_service(handler));
    let (channel, _server) = connect(Gate::new(bench.server.clone()).guard(Listener::Api, routes)).await;
    let (keys, input) = mpsc::channel(1);
    let typing = async move {
        // A key's message has 8 bytes.
        for _ in 0..FRAMES / 8 {
            keys.send(GuestInput { input: Some(Input::Data("k".into())) }).await.unwrap();
            for _ in 0..8 {
                received.recv().await.unwrap();
            }
        }
        received
    };
    let mut client = GuestServiceClient::new(channel);
    let session = client.session(with_token(&token, ReceiverStream::new(input)));
    tokio::join!(session, typing).0.unwrap();
}
