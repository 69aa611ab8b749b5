//! `MoveTargetService` and its client: carries a move's calls and connections between two hosts, within the limits for
//! transfers.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::move_target_service_client::MoveTargetServiceClient;
use blixard_api::v1::move_target_service_server::{MoveTargetService, MoveTargetServiceServer};
use blixard_api::v1::{self, MoveCallResponse, MoveFrame};
use blixard_convert::{decode_json, encode_json};
use blixard_core::ports::copies::CopyError;
use blixard_core::ports::moves::{MoveCall, MoveStream, MoveTarget, Pace};
use blixard_model::{FailureReason, NodeId, OperationId, Sha256Hash, chain};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Channel;
use tonic::{Extensions, Request, Response, Status, Streaming};

use super::Operations;
use super::service::{not_a_host, status};

/// How long a call waits for the target to learn of the move.
const MEETING_TIMEOUT: Duration = Duration::from_secs(30);
/// Covers a target whose disk hangs. A lost connection is noticed sooner.
const CALL_TIMEOUT: Duration = Duration::from_mins(2);
const FRAME_BYTES: usize = 256 << 10;
const FRAMES_QUEUED: usize = 2;

/// Opens a connection of its own to another node.
type Dial = Arc<dyn Fn(NodeId) -> Channel + Send + Sync>;

/// A host's connections for moves.
#[derive(Clone)]
pub struct MoveLinks {
    dial: Dial,
    /// The authenticated node that has sent a request.
    caller: fn(&Extensions) -> Option<NodeId>,
    uploads: Arc<dyn Pace>,
    downloads: Arc<dyn Pace>,
    expected: watch::Sender<BTreeMap<OperationId, Weak<Reception>>>,
}

/// A move that this host receives. Dropping it closes the move's connections.
pub(super) struct Reception {
    source: NodeId,
    target: Arc<dyn MoveTarget>,
    relays: Mutex<JoinSet<()>>,
}

impl MoveLinks {
    pub fn new(
        dial: Dial,
        caller: fn(&Extensions) -> Option<NodeId>,
        uploads: Arc<dyn Pace>,
        downloads: Arc<dyn Pace>,
    ) -> Self {
        Self { dial, caller, uploads, downloads, expected: watch::Sender::default() }
    }

    pub(super) fn open(&self, operation: OperationId, target: NodeId) -> Arc<dyn MoveTarget> {
        let client = MoveTargetServiceClient::new((self.dial)(target));
        Arc::new(TargetLink {
            operation: operation.0,
            client,
            pace: Arc::clone(&self.uploads),
            downloads: Arc::clone(&self.downloads),
            relays: Mutex::default(),
        })
    }

    pub(super) fn expect(
        &self,
        operation: OperationId,
        source: NodeId,
        target: Arc<dyn MoveTarget>,
    ) -> Arc<Reception> {
        let reception = Arc::new(Reception { source, target, relays: Mutex::default() });
        self.expected.send_modify(|all| {
            all.retain(|_, reception| reception.strong_count() > 0);
            all.insert(operation, Arc::downgrade(&reception));
        });
        reception
    }

    async fn reception(&self, operation: u64, caller: Option<NodeId>) -> Result<Arc<Reception>, Status> {
        let (id, mut expected) = (OperationId(operation), self.expected.subscribe());
        let found = timeout(MEETING_TIMEOUT, expected.wait_for(|all| all.contains_key(&id))).await;
        let found = found.ok().and_then(|all| all.ok()?.get(&id)?.upgrade());
        let reception = found.filter(|reception| Some(reception.source) == caller);
        reception
            .ok_or_else(|| Status::permission_denied(format!("it does not expect move {id} from this host")))
    }
}

/// Passes bytes between a socket and a stream, until both have ended or either fails.
async fn relay<T>(
    socket: OwnedFd,
    mut incoming: Streaming<MoveFrame>,
    outgoing: mpsc::Sender<T>,
    wrap: fn(MoveFrame) -> T,
    [sending, receiving]: [Option<Arc<dyn Pace>>; 2],
) -> io::Result<()> {
    let socket = std::os::unix::net::UnixStream::from(socket);
    socket.set_nonblocking(true)?;
    let (mut reader, mut writer) = UnixStream::from_std(socket)?.into_split();
    let send = async move {
        loop {
            reader.readable().await?;
            let mut data = Vec::with_capacity(FRAME_BYTES);
            if reader.read_buf(&mut data).await? == 0 {
                return Ok(());
            }
            if let Some(limit) = &sending {
                limit.pace(data.len()).await;
            }
            let frame = wrap(MoveFrame { data: data.into(), ..MoveFrame::default() });
            outgoing.send(frame).await.map_err(|_| io::Error::from(io::ErrorKind::BrokenPipe))?;
        }
    };
    let receive = async move {
        while let Some(frame) = incoming.message().await.map_err(io::Error::other)? {
            if let Some(limit) = &receiving {
                limit.pace(frame.data.len()).await;
            }
            writer.write_all(&frame.data).await?;
        }
        writer.shutdown().await
    };
    tokio::try_join!(send, receive).map(drop)
}

/// In a move, only acknowledgements flow back, and they must not wait.
fn if_offered(stream: &MoveStream, pace: &Arc<dyn Pace>) -> Option<Arc<dyn Pace>> {
    matches!(stream, MoveStream::Offered(_)).then(|| Arc::clone(pace))
}

fn spawn(relays: &Mutex<JoinSet<()>>, relay: impl Future<Output = io::Result<()>> + Send + 'static) {
    relays.lock().spawn(async {
        if let Err(error) = relay.await {
            tracing::debug!(error = chain(&error), "a connection of a move has ended");
        }
    });
}

/// The source's view of its target.
struct TargetLink {
    operation: u64,
    client: MoveTargetServiceClient<Channel>,
    pace: Arc<dyn Pace>,
    downloads: Arc<dyn Pace>,
    relays: Mutex<JoinSet<()>>,
}

async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, CopyError> {
    let result =
        timeout(CALL_TIMEOUT, call).await.unwrap_or_else(|_| Err(Status::unavailable("it does not respond")));
    result.map_err(|status| {
        let reason = match std::error::Error::source(&status) {
            Some(cause) => format!("cannot reach the target: {}", chain(cause)),
            None => format!("the target has failed: {}", status.message()),
        };
        CopyError::Move { reason: FailureReason::other(reason) }
    })
}

#[async_trait]
impl MoveTarget for TargetLink {
    async fn call(&self, call: MoveCall, data: Vec<u8>) -> Result<Vec<Sha256Hash>, CopyError> {
        self.pace.pace(data.len()).await;
        in_time(async {
            let call = encode_json("call", &call)?;
            let request = v1::MoveCall { operation: self.operation, call, data: data.into() };
            let digests = self.client.clone().call(request).await?.into_inner().digests;
            Ok(digests.iter().filter_map(|digest| digest.as_ref().try_into().ok().map(Sha256Hash)).collect())
        })
        .await
    }

    async fn connect(&self, stream: MoveStream) -> Result<OwnedFd, CopyError> {
        in_time(async move {
            let (outgoing, frames) = mpsc::channel(FRAMES_QUEUED);
            let first = MoveFrame {
                operation: self.operation,
                stream: encode_json("stream", &stream)?,
                ..MoveFrame::default()
            };
            let frames = futures_util::stream::iter([first]).chain(ReceiverStream::new(frames));
            let incoming = self.client.clone().connect(frames).await?.into_inner();
            let (relay_end, hypervisor) = std::os::unix::net::UnixStream::pair()?;
            let paces = [Some(Arc::clone(&self.pace)), if_offered(&stream, &self.downloads)];
            spawn(&self.relays, relay(relay_end.into(), incoming, outgoing, |frame| frame, paces));
            Ok(hypervisor.into())
        })
        .await
    }
}

/// Serves the sources of this host's moves.
pub struct MoveApi(Option<MoveLinks>);

impl Operations {
    /// Creates the gRPC service, which every node may call.
    pub fn move_service(&self) -> MoveTargetServiceServer<MoveApi> {
        MoveTargetServiceServer::new(MoveApi(self.mover.as_ref().map(|mover| mover.links.clone())))
    }
}

impl MoveApi {
    fn links(&self) -> Result<&MoveLinks, Status> {
        self.0.as_ref().ok_or_else(not_a_host)
    }
}

#[tonic::async_trait]
impl MoveTargetService for MoveApi {
    async fn call(&self, request: Request<v1::MoveCall>) -> Result<Response<MoveCallResponse>, Status> {
        let (links, (_, extensions, call)) = (self.links()?, request.into_parts());
        let target = Arc::clone(&links.reception(call.operation, (links.caller)(&extensions)).await?.target);
        links.downloads.pace(call.data.len()).await;
        let digests = target.call(decode_json("call", &call.call)?, call.data.into()).await;
        let digests = digests.map_err(status)?.into_iter().map(|digest| digest.0.to_vec().into());
        Ok(Response::new(MoveCallResponse { digests: digests.collect() }))
    }

    type ConnectStream = ReceiverStream<Result<MoveFrame, Status>>;

    async fn connect(
        &self,
        request: Request<Streaming<MoveFrame>>,
    ) -> Result<Response<Self::ConnectStream>, Status> {
        let (links, (_, extensions, mut incoming)) = (self.links()?, request.into_parts());
        let first =
            incoming.message().await?.ok_or_else(|| Status::invalid_argument("the stream is empty"))?;
        let reception = links.reception(first.operation, (links.caller)(&extensions)).await?;
        let stream = decode_json("stream", &first.stream)?;
        let paces = [if_offered(&stream, &links.uploads), Some(Arc::clone(&links.downloads))];
        let socket = reception.target.connect(stream).await.map_err(status)?;
        let (outgoing, frames) = mpsc::channel(FRAMES_QUEUED);
        spawn(&reception.relays, relay(socket, incoming, outgoing, Ok, paces));
        Ok(Response::new(frames.into()))
    }
}
