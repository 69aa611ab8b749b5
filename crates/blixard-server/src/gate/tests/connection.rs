//! A long-lived HTTP/2 connection stays below the limit on unread small frames.

use blixard_proto::v1::GuestInput;
use blixard_proto::v1::guest_input::Input;
use blixard_proto::v1::guest_service_client::GuestServiceClient;
use futures_util::{StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, split};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Endpoint;

use super::*;

/// More than twice the frames at which a connection is closed.
const FRAMES: usize = 5000;

/// Forwards a client's frames one at a time, so that a request's message arrives after its headers have been handled.
async fn delay_frames(client: DuplexStream, server: DuplexStream) -> std::io::Result<()> {
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) = (split(client), split(server));
    let requests = async {
        // The connection's preface has 24 bytes, and a frame's header 9. These frames are shorter than 64 KiB.
        let mut length = 24;
        loop {
            let mut bytes = vec![0; length];
            from_client.read_exact(&mut bytes).await?;
            to_server.write_all(&bytes).await?;
            for _ in 0..4 {
                tokio::task::yield_now().await;
            }
            let mut header = [0; 9];
            from_client.read_exact(&mut header).await?;
            to_server.write_all(&header).await?;
            length = u16::from_be_bytes([header[1], header[2]]).into();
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
    let incoming = stream::iter([Ok::<_, Infallible>(theirs)]).chain(stream::pending());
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
    let (mut client, mut refused) = (VmServiceClient::new(channel), 0);
    while refused < FRAMES {
        let request = GetVmRequest { vm: "shop/web".to_owned(), stale: true };
        if let Err(status) = client.get(with_token(&token, request)).await {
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
        let (seen, mut request) = (seen.clone(), request.map(Body::new));
        async move {
            while let Some(Ok(_)) = request.body_mut().frame().await {
                seen.send(()).await.unwrap();
            }
            Ok::<_, Infallible>(Status::ok("").into_http::<Body>())
        }
    });
    let routes = Routes::from(Routes::default().into_axum_router().fallback_service(handler));
    let (channel, _server) = connect(Gate::new(bench.server.clone()).guard(Listener::Api, routes)).await;
    let (keys, input) = mpsc::channel(1);
    let typing = async move {
        for _ in 0..FRAMES {
            keys.send(GuestInput { input: Some(Input::Data("k".into())) }).await.unwrap();
            received.recv().await.unwrap();
        }
        received
    };
    let mut client = GuestServiceClient::new(channel);
    let session = client.session(with_token(&token, ReceiverStream::new(input)));
    tokio::join!(session, typing).0.unwrap();
}
