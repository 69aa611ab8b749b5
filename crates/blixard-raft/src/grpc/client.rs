//! The client side of the Raft transport.
//!
//! The gRPC status codes that the peer's [`service`](super::service) returns mean that the peer rejected the request.
//! All other codes mean a connection error.

use std::error::Error;
use std::pin::Pin;
use std::task::{Context, Poll};

use blixard_api::v1::PeerMessage;
use blixard_api::v1::raft_service_client::RaftServiceClient;
use blixard_core::ports::BoxFuture;
use blixard_core::ports::peer::{Incoming, Outgoing, PeerAddress, PeerCall, PeerError, PeerTransport};
use bytes::Bytes;
use futures_util::Stream;
use futures_util::stream::{Fuse, StreamExt as _};
use tonic::transport::Channel;
use tonic::{Code, ConnectError, Status};

use super::MAX_MESSAGE_BYTES;
use super::channels::{ChannelKind, Channels, PeerLink};

/// The Raft transport over gRPC.
#[derive(Debug, Clone)]
pub struct GrpcPeers {
    channels: Channels,
}

impl GrpcPeers {
    pub fn new(channels: Channels) -> Self {
        Self { channels }
    }
}

fn client(link: &PeerLink) -> RaftServiceClient<Channel> {
    RaftServiceClient::new(link.channel())
        .max_decoding_message_size(MAX_MESSAGE_BYTES)
        .max_encoding_message_size(MAX_MESSAGE_BYTES)
}

fn message(content: Bytes) -> PeerMessage {
    PeerMessage { content, last: false }
}

/// A stream of Raft messages that are being sent to a peer.
struct Messages {
    contents: Fuse<Outgoing>,
    /// The end marker to send after the stream's last message, if any.
    end: Option<PeerMessage>,
}

impl Stream for Messages {
    type Item = PeerMessage;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<PeerMessage>> {
        let this = self.get_mut();
        match this.contents.poll_next_unpin(context) {
            Poll::Ready(Some(content)) => Poll::Ready(Some(message(content))),
            Poll::Ready(None) => Poll::Ready(this.end.take()),
            Poll::Pending => Poll::Pending,
        }
    }
}

/// Records whether the peer was reached, for the reconnection backoff, and converts the gRPC error.
fn record_result<T>(link: &PeerLink, answer: Result<T, Status>) -> Result<T, PeerError> {
    answer.inspect(|_| link.worked()).map_err(|status| failed(link, &status))
}

fn failed(link: &PeerLink, status: &Status) -> PeerError {
    let node = link.peer();
    if is_refusal(status.code()) {
        link.worked();
        return PeerError::Refused { node, reason: status.message().to_owned() };
    }
    let reason = reason(status);
    link.failed(&reason);
    if causes(status).any(<dyn Error>::is::<ConnectError>) {
        PeerError::Unreachable { node, reason }
    } else {
        PeerError::Broken { node, reason }
    }
}

fn is_refusal(code: Code) -> bool {
    matches!(
        code,
        Code::InvalidArgument
            | Code::FailedPrecondition
            | Code::DataLoss
            | Code::Aborted
            // These status codes come from middleware, or from a peer without this service.
            | Code::PermissionDenied
            | Code::Unauthenticated
            | Code::Unimplemented
            | Code::ResourceExhausted
            | Code::OutOfRange
    )
}

/// Formats a gRPC status and its causes as one line.
fn reason(status: &Status) -> String {
    let mut text = status.message().to_owned();
    for cause in causes(status).map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}

fn causes(status: &Status) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(status.source(), |&cause| cause.source())
}

impl PeerTransport for GrpcPeers {
    fn append(
        &self,
        peer: &PeerAddress,
        messages: Outgoing,
    ) -> BoxFuture<'static, Result<Incoming, PeerError>> {
        let link = self.channels.link(peer, ChannelKind::Append);
        let messages = Messages { contents: messages.fuse(), end: None };
        Box::pin(async move {
            let link = link?;
            let answers = client(&link).append(messages).await;
            let answers = record_result(&link, answers)?.into_inner();
            let contents = answers.map(move |answer| match answer {
                Ok(answer) => Ok(answer.content),
                Err(status) => Err(failed(&link, &status)),
            });
            Ok(contents.boxed())
        })
    }

    fn call(
        &self,
        peer: &PeerAddress,
        call: PeerCall,
        content: Bytes,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let link = self.channels.link(peer, ChannelKind::Calls);
        Box::pin(async move {
            let link = link?;
            let mut client = client(&link);
            let answer = match call {
                PeerCall::Heartbeat => client.heartbeat(message(content)).await,
                PeerCall::Vote => client.vote(message(content)).await,
                PeerCall::PreVote => client.pre_vote(message(content)).await,
                PeerCall::TransferLeadership => client.transfer_leadership(message(content)).await,
            };
            Ok(record_result(&link, answer)?.into_inner().content)
        })
    }

    fn send_snapshot(
        &self,
        peer: &PeerAddress,
        chunks: Outgoing,
    ) -> BoxFuture<'static, Result<Bytes, PeerError>> {
        let link = self.channels.link(peer, ChannelKind::Snapshots);
        let last = PeerMessage { content: Bytes::new(), last: true };
        let messages = Messages { contents: chunks.fuse(), end: Some(last) };
        Box::pin(async move {
            let link = link?;
            let answer = client(&link).install_snapshot(messages).await;
            Ok(record_result(&link, answer)?.into_inner().content)
        })
    }
}
