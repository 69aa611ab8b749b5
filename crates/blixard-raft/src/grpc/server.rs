//! The server side of the Raft transport, which passes messages to a
//! [`PeerEndpoint`](blixard_core::ports::peer::PeerEndpoint).
//!
//! The listener that hosts this service must authorise callers.

use blixard_api::http2::SESSION_WINDOW_BYTES;
use blixard_api::v1::PeerMessage;
use blixard_api::v1::raft_service_server::{RaftService, RaftServiceServer};
use blixard_core::ports::BoxStream;
use blixard_core::ports::peer::{PeerCall, PeerRefusal, ReceivedMessages, SenderGone, SharedPeerEndpoint};
use futures_util::stream::{self, StreamExt as _};
use tonic::transport::Server;
use tonic::{Request, Response, Status, Streaming};

use super::dialer::WINDOW_BYTES;
use super::{MAX_MESSAGE_BYTES, keepalive};

/// How many cancelled calls may arrive before a listener has accepted them. One more closes the connection. A node that
/// was stalled receives at once all the calls that timed out meanwhile, so the HTTP/2 layer's default of 20 is too low.
pub const CANCELLED_CALLS_MAX: usize = 1024;

/// The server implementation of the gRPC service `RaftService`.
pub struct PeerService {
    endpoint: SharedPeerEndpoint,
}

impl std::fmt::Debug for PeerService {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.write_str("PeerService")
    }
}

/// Creates the gRPC service that receives Raft messages.
pub fn service(endpoint: SharedPeerEndpoint) -> RaftServiceServer<PeerService> {
    RaftServiceServer::new(PeerService { endpoint })
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

/// Applies the settings that all peer listeners share. The caller must also set `TCP_NODELAY` on each accepted
/// connection, or small responses wait for the acknowledgement of earlier ones.
pub fn configure_server(server: Server) -> Server {
    server
        .http2_keepalive_interval(Some(keepalive::LISTENER_INTERVAL))
        .http2_keepalive_timeout(Some(keepalive::BULK_MAX))
        .initial_stream_window_size(WINDOW_BYTES)
        .initial_connection_window_size(SESSION_WINDOW_BYTES)
        .http2_max_pending_accept_reset_streams(Some(CANCELLED_CALLS_MAX))
}

fn status(refusal: &PeerRefusal) -> Status {
    let text = refusal.to_string();
    match refusal {
        PeerRefusal::NotThisNode { .. } | PeerRefusal::NotAdmitted => Status::failed_precondition(text),
        PeerRefusal::BadMessage { .. } => Status::invalid_argument(text),
        PeerRefusal::Snapshot { .. } => Status::data_loss(text),
        PeerRefusal::SenderGone { .. } | PeerRefusal::Stopped { .. } => Status::aborted(text),
    }
}

fn gone(reason: impl Into<String>) -> SenderGone {
    SenderGone { reason: reason.into() }
}

/// The messages of a stream of Raft log entries. tonic reports a reset stream as a normal end, which is harmless here.
fn appended(messages: Streaming<PeerMessage>) -> ReceivedMessages {
    messages
        .map(|message| message.map(|message| message.content).map_err(|status| gone(status.message())))
        .boxed()
}

/// The chunks of a Raft snapshot from a peer. A stream that ends without the end marker is an error.
fn chunks(messages: Streaming<PeerMessage>) -> ReceivedMessages {
    let chunks = stream::unfold(Some(messages), |open| async move {
        let mut messages = open?;
        match messages.message().await {
            Ok(Some(message)) if message.last => None,
            Ok(Some(message)) => Some((Ok(message.content), Some(messages))),
            Ok(None) => Some((Err(gone("the stream ended prematurely")), None)),
            Err(status) => Some((Err(gone(status.message())), None)),
        }
    });
    chunks.boxed()
}

impl PeerService {
    async fn call(
        &self,
        call: PeerCall,
        request: Request<PeerMessage>,
    ) -> Result<Response<PeerMessage>, Status> {
        let answer = self.endpoint.answer(call, request.into_inner().content).await;
        let content = answer.map_err(|refusal| status(&refusal))?;
        Ok(Response::new(PeerMessage { content, last: false }))
    }
}

#[tonic::async_trait]
impl RaftService for PeerService {
    type AppendStream = BoxStream<'static, Result<PeerMessage, Status>>;

    async fn append(
        &self,
        request: Request<Streaming<PeerMessage>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        let answers = self.endpoint.append(appended(request.into_inner())).map(|answer| match answer {
            Ok(content) => Ok(PeerMessage { content, last: false }),
            Err(refusal) => Err(status(&refusal)),
        });
        Ok(Response::new(answers.boxed()))
    }

    async fn heartbeat(&self, request: Request<PeerMessage>) -> Result<Response<PeerMessage>, Status> {
        self.call(PeerCall::Heartbeat, request).await
    }

    async fn vote(&self, request: Request<PeerMessage>) -> Result<Response<PeerMessage>, Status> {
        self.call(PeerCall::Vote, request).await
    }

    async fn pre_vote(&self, request: Request<PeerMessage>) -> Result<Response<PeerMessage>, Status> {
        self.call(PeerCall::PreVote, request).await
    }

    async fn transfer_leadership(
        &self,
        request: Request<PeerMessage>,
    ) -> Result<Response<PeerMessage>, Status> {
        self.call(PeerCall::TransferLeadership, request).await
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<PeerMessage>>,
    ) -> Result<Response<PeerMessage>, Status> {
        let answer = self.endpoint.install_snapshot(chunks(request.into_inner())).await;
        let content = answer.map_err(|refusal| status(&refusal))?;
        Ok(Response::new(PeerMessage { content, last: true }))
    }
}
