//! Serves closures to other nodes.
//!
//! Streams manifests and NARs within concurrency and rate limits. The enclosing server authenticates peers, and the
//! core crate decides what may be served.

pub(crate) mod blocks;
mod relay;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use blixard_api::v1::block_service_server::BlockServiceServer;
use blixard_api::v1::closure_service_server::{ClosureService, ClosureServiceServer};
use blixard_api::v1::{FetchRequest, ManifestPart, ManifestRequest, NarPart, fetch_request};
use blixard_convert::{closure_from, manifest_parts};
use blixard_core::ports::Clock;
use blixard_core::ports::nix::NixStore;
use blixard_core::store::relay::RelayChains;
use blixard_core::store::transfer::may_serve;
use blixard_model::{ClosureRef, Manifest, NodeId, PathRecord};
use futures_util::Stream;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::task::JoinSet;
use tokio_stream::StreamExt as _;
use tonic::{Extensions, Request, Response, Status, Streaming};

use crate::limits::{ServeLimits, Throttle};
use crate::{Downloads, nar};

/// Number of cached manifests. A host requests a manifest first and its paths afterwards.
const MANIFESTS_KEPT: usize = 16;
/// Number of NAR messages queued for the network: 1 MiB of chunks per caller.
const PARTS_QUEUED: usize = 4;

/// Returns the calling node from the request extensions that authentication has set.
pub type Caller = fn(&Extensions) -> Option<NodeId>;

/// Manifests by closure, newest first.
type Manifests = VecDeque<(ClosureRef, Arc<Manifest>)>;

/// Serves the closures that have a GC root on this node.
#[derive(Clone)]
pub struct ClosureServer {
    store: Arc<dyn NixStore>,
    manifests: Arc<Mutex<Manifests>>,
    caller: Caller,
    limits: ServeLimits,
    uploads: Arc<Semaphore>,
    /// Limits the concurrent closure uploads to each node. The map has at most one entry per node of the cluster.
    of_nodes: Arc<Mutex<BTreeMap<NodeId, Arc<Semaphore>>>>,
    throttle: Throttle,
    downloads: Downloads,
    chains: Arc<Mutex<RelayChains>>,
}

impl ClosureServer {
    pub fn new(store: Arc<dyn NixStore>, clock: Arc<dyn Clock>, limits: ServeLimits, caller: Caller) -> Self {
        Self {
            store,
            manifests: Arc::default(),
            caller,
            limits,
            downloads: Downloads::default(),
            chains: Arc::default(),
            of_nodes: Arc::default(),
            uploads: Arc::new(Semaphore::new(limits.uploads.max(1))),
            throttle: Throttle::new(limits.bytes_per_s, clock),
        }
    }

    pub fn service(self) -> ClosureServiceServer<Self> {
        ClosureServiceServer::new(self)
    }

    /// The closures that this server relays. Pass them to [`crate::Fetcher::relaying`].
    pub fn downloads(&self) -> Downloads {
        self.downloads.clone()
    }

    /// The limit for uploads, for other transfers to share.
    pub fn pace(&self) -> Arc<dyn blixard_core::ports::moves::Pace> {
        Arc::new(self.throttle.clone())
    }

    /// The service for large files, which shares this server's limits.
    pub fn block_service(&self) -> BlockServiceServer<Self> {
        BlockServiceServer::new(self.clone())
    }

    /// Returns the closure's manifest, if the closure may be served.
    async fn manifest_of(&self, closure: &ClosureRef) -> Result<Arc<Manifest>, Status> {
        let roots =
            self.store.roots().await.map_err(|error| Status::unavailable(blixard_model::chain(&error)))?;
        if !may_serve(&roots, &closure.root) {
            return Err(Status::not_found(format!("{} has no GC root on this node", closure.root)));
        }
        if let Some(manifest) = self.cached_manifest(closure) {
            return Ok(manifest);
        }
        let listed = self.store.closure(closure.root.clone()).await;
        let manifest = Arc::new(listed.map_err(|error| Status::unavailable(blixard_model::chain(&error)))?);
        if manifest.digest() != closure.closure_digest {
            let reason = format!("the closure of {} has a different digest on this node", closure.root);
            return Err(Status::not_found(reason));
        }
        let mut kept = self.manifests.lock();
        kept.push_front((closure.clone(), Arc::clone(&manifest)));
        kept.truncate(MANIFESTS_KEPT);
        Ok(manifest)
    }

    /// The root must match too, because the GC root was checked for it.
    fn cached_manifest(&self, closure: &ClosureRef) -> Option<Arc<Manifest>> {
        let kept = self.manifests.lock();
        kept.iter().find(|(of, _)| of == closure).map(|(_, manifest)| Arc::clone(manifest))
    }

    /// Waits for an upload slot. The per-node slot is taken first, so that one node cannot starve others.
    async fn turn(&self, caller: Option<NodeId>) -> Result<UploadSlot, Status> {
        let shutting_down = |_| Status::unavailable("this node is shutting down");
        let node_slots = caller.map(|node| {
            let mut nodes = self.of_nodes.lock();
            let room = || Arc::new(Semaphore::new(self.limits.uploads_per_node.max(1)));
            Arc::clone(nodes.entry(node).or_insert_with(room))
        });
        let node_permit = match node_slots {
            Some(slots) => Some(slots.acquire_owned().await.map_err(shutting_down)?),
            None => None,
        };
        Ok(UploadSlot {
            _of_node: node_permit,
            _all: Arc::clone(&self.uploads).acquire_owned().await.map_err(shutting_down)?,
        })
    }

    async fn opened(&self, requests: &mut Streaming<FetchRequest>) -> Result<Arc<Manifest>, Status> {
        let first =
            requests.next().await.ok_or_else(|| Status::invalid_argument("empty request stream"))??;
        match first.request {
            Some(fetch_request::Request::Closure(closure)) => {
                self.manifest_of(&closure_from(Some(closure))?).await
            }
            _ => Err(Status::invalid_argument("the first message must specify the closure")),
        }
    }
}

/// Permission for one concurrent closure upload, released on drop.
struct UploadSlot {
    _of_node: Option<OwnedSemaphorePermit>,
    _all: OwnedSemaphorePermit,
}

/// The stream of NARs to one caller. Dropping it stops the thread that packs them.
pub struct Parts {
    parts: mpsc::Receiver<Result<NarPart, Status>>,
    _work: JoinSet<()>,
}

impl Stream for Parts {
    type Item = Result<NarPart, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.parts.poll_recv(context)
    }
}

#[tonic::async_trait]
impl ClosureService for ClosureServer {
    type ManifestStream = tokio_stream::Iter<std::vec::IntoIter<Result<ManifestPart, Status>>>;
    type FetchStream = Parts;

    async fn manifest(
        &self,
        request: Request<ManifestRequest>,
    ) -> Result<Response<Self::ManifestStream>, Status> {
        let closure = closure_from(request.into_inner().closure)?;
        let manifest = self.manifest_of(&closure).await?;
        let parts: Vec<_> = manifest_parts(&manifest).into_iter().map(Ok).collect();
        Ok(Response::new(tokio_stream::iter(parts)))
    }

    async fn fetch(
        &self,
        request: Request<Streaming<FetchRequest>>,
    ) -> Result<Response<Self::FetchStream>, Status> {
        let caller = (self.caller)(request.extensions());
        let mut requests = request.into_inner();
        let manifest = self.opened(&mut requests).await?;
        let turn = self.turn(caller).await?;
        let (sender, parts) = mpsc::channel(PARTS_QUEUED);
        let (wants, wanted) = mpsc::channel(blixard_core::store::transfer::WINDOW_PATHS);
        let packer = Packer { manifest, throttle: self.throttle.clone(), sender };
        let mut work = JoinSet::new();
        work.spawn_blocking(move || {
            let _serving = turn;
            packer.run(wanted);
        });
        work.spawn(forward_requests(requests, wants));
        Ok(Response::new(Parts { parts, _work: work }))
    }
}

/// Forwards a caller's requests for store paths, in order, to the thread that packs NARs. Any other message ends the
/// stream with an error.
async fn forward_requests(mut requests: Streaming<FetchRequest>, wants: mpsc::Sender<Result<u32, Status>>) {
    while let Some(request) = requests.next().await {
        let wanted = match request.map(|request| request.request) {
            Ok(Some(fetch_request::Request::Want(path))) => Ok(path),
            Ok(_) => Err(Status::invalid_argument("expected a path index")),
            Err(_) => return,
        };
        if wants.send(wanted).await.is_err() {
            return;
        }
    }
}

struct Packer {
    manifest: Arc<Manifest>,
    throttle: Throttle,
    sender: mpsc::Sender<Result<NarPart, Status>>,
}

impl Packer {
    /// Sends the requested store paths as NARs, until the requests end or the caller disconnects.
    fn run(&self, mut wanted: mpsc::Receiver<Result<u32, Status>>) {
        while let Some(path) = wanted.blocking_recv() {
            if let Err(status) = path.and_then(|path| self.pack(path)) {
                let _ = self.sender.blocking_send(Err(status));
                return;
            }
        }
    }

    fn pack(&self, path: u32) -> Result<(), Status> {
        let record = record_at(&self.manifest, path)?;
        nar::pack(record.path.as_path(), |data, last| {
            if let Some(delay) = self.throttle.delay(data.len()) {
                std::thread::sleep(delay);
            }
            let sent = self.sender.blocking_send(Ok(NarPart { path, data, last }));
            sent.map_err(|_| io::ErrorKind::BrokenPipe.into())
        })
        .map_err(|error| Status::unavailable(format!("{}: {}", record.path, blixard_model::chain(&error))))
    }
}

fn record_at(manifest: &Manifest, path: u32) -> Result<&PathRecord, Status> {
    let record = manifest.records().get(path as usize);
    record.ok_or_else(|| Status::out_of_range(format!("path index {path} is out of range")))
}

#[cfg(test)]
mod tests;
