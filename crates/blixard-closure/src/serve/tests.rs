//! Tests of an in-memory server with concurrent callers.

use blixard_api::v1::closure_service_client::ClosureServiceClient;
use blixard_convert::fetch_closure;
use blixard_core::store::gc_roots::generation_root;
use blixard_fakes::nix::FakeNix;
use blixard_model::{GenerationNumber, Sha256Hash, StorePath};
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Channel, Endpoint, Server};

use super::*;
use crate::testing::{Monotonic, in_memory};

/// A server and a closure that it may serve.
struct Fixture {
    client: ClosureServiceClient<Channel>,
    closure: ClosureRef,
    _serving: JoinSet<Result<(), tonic::transport::Error>>,
}

async fn fixture(limits: ServeLimits) -> Fixture {
    let path: StorePath = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-a".parse().unwrap();
    let record =
        PathRecord { path: path.clone(), nar_hash: Sha256Hash::of(b"x"), nar_size: 9, references: [].into() };
    let nix = FakeNix::new();
    nix.add_record(record.clone());
    nix.add_root(generation_root(&"default/web".parse().unwrap(), GenerationNumber(1)), path.clone())
        .await
        .unwrap();
    let closure = Manifest::new(path, vec![record]).unwrap().closure_ref().unwrap();
    let caller: Caller = |extensions| extensions.get::<NodeId>().copied();
    let server = ClosureServer::new(Arc::new(nix), Arc::new(Monotonic), limits, caller);
    let named = InterceptedService::new(server.service(), |mut request: Request<()>| {
        let node = request.metadata().get("node").and_then(|node| node.to_str().ok()?.parse().ok());
        if let Some(node) = node {
            request.extensions_mut().insert(NodeId(node));
        }
        Ok(request)
    });
    let (channel, incoming) = in_memory(&Endpoint::from_static("http://peer"));
    let mut serving = JoinSet::new();
    serving.spawn(Server::builder().add_service(named).serve_with_incoming(incoming));
    Fixture { client: ClosureServiceClient::new(channel), closure, _serving: serving }
}

impl Fixture {
    /// Opens a stream as `node`. Resolves once the stream has an upload slot.
    fn open(&self, node: u64) -> impl Future<Output = Open> + Send + use<> {
        let (wants, requests) = mpsc::channel(1);
        let _ = wants.try_send(fetch_closure(&self.closure));
        let mut request = Request::new(ReceiverStream::new(requests));
        request.metadata_mut().insert("node", node.to_string().parse().unwrap());
        let mut client = self.client.clone();
        async move { Open { _wants: wants, _parts: client.fetch(request).await.unwrap().into_inner() } }
    }
}

/// An active stream, closed on drop.
struct Open {
    _wants: mpsc::Sender<FetchRequest>,
    _parts: Streaming<NarPart>,
}

#[tokio::test]
async fn per_node_limit_does_not_block_other_nodes() {
    let fixture = fixture(ServeLimits { uploads: 4, uploads_per_node: 1, bytes_per_s: None }).await;
    let first = fixture.open(1).await;
    let mut waiting = JoinSet::new();
    waiting.spawn(fixture.open(1));
    // This reply arrives after the queued request was sent.
    let other = fixture.open(2).await;
    tokio::task::yield_now().await;
    assert!(waiting.try_join_next().is_none(), "a second stream of the same node was served");
    drop(first);
    waiting.join_next().await.unwrap().unwrap();
    drop(other);
}

#[tokio::test]
async fn total_upload_limit_is_enforced() {
    let fixture = fixture(ServeLimits { uploads: 2, uploads_per_node: 2, bytes_per_s: None }).await;
    let first = fixture.open(1).await;
    let second = fixture.open(2).await;
    let mut waiting = JoinSet::new();
    waiting.spawn(fixture.open(3));
    for _ in 0..100 {
        tokio::task::yield_now().await;
    }
    assert!(waiting.try_join_next().is_none(), "a third stream was served");
    drop(second);
    waiting.join_next().await.unwrap().unwrap();
    drop(first);
}

#[tokio::test]
async fn cached_manifest_is_not_served_under_another_root() {
    let (nix, mut closures) = (FakeNix::new(), Vec::new());
    for name in ["a", "b"] {
        let path = blixard_fakes::nix::fake_store_path(name);
        nix.add_path(&path, &[], &[]);
        nix.add_root(generation_root(&name.parse().unwrap(), GenerationNumber(1)), path.clone())
            .await
            .unwrap();
        closures.push(nix.closure(path).await.unwrap().closure_ref().unwrap());
    }
    let server = ClosureServer::new(Arc::new(nix), Arc::new(Monotonic), ServeLimits::default(), |_| None);
    server.manifest_of(&closures[1]).await.unwrap();
    let mixed = ClosureRef { root: closures[0].root.clone(), ..closures[1].clone() };
    assert_eq!(server.manifest_of(&mixed).await.unwrap_err().code(), tonic::Code::NotFound);
}
