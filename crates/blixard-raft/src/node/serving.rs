//! Serves Raft requests from peers: decodes them, calls openraft, and encodes the responses.
//!
//! A malformed message, or one addressed to another node, is rejected without side effects.

use std::sync::Arc;

use blixard_core::ports::peer::{PeerCall, PeerEndpoint, PeerRefusal, ReceivedMessages};
use blixard_core::ports::{BoxFuture, BoxStream};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use openraft::errors::{Fatal, RaftError};
use openraft::raft::{AppendEntriesRequest, VoteRequest};
use openraft::storage::Snapshot;
use parking_lot::Mutex;

use super::RaftNode;
use crate::types::{TypeConfig, Vote};
use crate::wire;

impl PeerEndpoint for RaftNode {
    fn append(&self, messages: ReceivedMessages) -> BoxStream<'static, Result<Bytes, PeerRefusal>> {
        let node = self.clone();
        let this = self.number();
        // The first invalid Raft message ends the request stream. This variable stores why the message was rejected.
        let refusal = Arc::new(Mutex::new(None));
        let requests = {
            let refusal = Arc::clone(&refusal);
            messages.scan((), move |(), message| {
                let request =
                    message.map_err(PeerRefusal::from).and_then(|message| wire::read_request(this, message));
                std::future::ready(request.map_err(|refused| *refusal.lock() = Some(refused)).ok())
            })
        };
        let answers = self.raft().stream_append(requests).map(move |answer| match answer {
            Ok(answer) => Ok(wire::answer(&answer)?),
            Err(fatal) => Err(node.refuse(&fatal)),
        });
        let end = stream::once(async move { refusal.lock().take().map(Err) });
        answers.chain(end.filter_map(std::future::ready)).boxed()
    }

    fn answer(&self, call: PeerCall, message: Bytes) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        let node = self.clone();
        async move {
            match call {
                PeerCall::Vote | PeerCall::PreVote | PeerCall::TransferLeadership if !node.is_admitted() => {
                    Err(PeerRefusal::NotAdmitted)
                }
                PeerCall::Heartbeat => {
                    let request: AppendEntriesRequest<TypeConfig> =
                        wire::read_request(node.number(), message)?;
                    let answer = node
                        .raft()
                        .append_entries(request)
                        .await
                        .map_err(|error| node.refuse_error(error))?;
                    Ok(wire::answer(&answer)?)
                }
                PeerCall::Vote => {
                    let request = node.read_vote_request(message).await?;
                    let answer = node.raft().vote(request).await;
                    Ok(wire::answer(&answer.map_err(|error| node.refuse_error(error))?)?)
                }
                PeerCall::PreVote => {
                    let request = node.read_vote_request(message).await?;
                    let answer = node.raft().pre_vote(request).await;
                    Ok(wire::answer(&answer.map_err(|error| node.refuse_error(error))?)?)
                }
                PeerCall::TransferLeadership => {
                    let request = wire::read_request(node.number(), message)?;
                    let answer = node.raft().handle_transfer_leader(request).await;
                    Ok(wire::answer(&answer.map_err(|fatal| node.refuse(&fatal))?)?)
                }
            }
        }
        .boxed()
    }

    fn install_snapshot(
        &self,
        mut chunks: ReceivedMessages,
    ) -> BoxFuture<'static, Result<Bytes, PeerRefusal>> {
        let node = self.clone();
        async move {
            let empty = || PeerRefusal::BadMessage { reason: "the snapshot stream is empty".to_owned() };
            let head = chunks.next().await.ok_or_else(empty)??;
            let vote: Vote = wire::read_request(node.number(), head)?;
            let (meta, body) = node.0.checkpoints.receive(chunks).await?;
            let snapshot = Snapshot { meta, snapshot: body };
            let installed = node.raft().install_full_snapshot(vote, snapshot).await;
            let answer = installed.map_err(|fatal| node.refuse(&fatal))?;
            Ok(wire::answer(&answer.vote)?)
        }
        .boxed()
    }
}

impl RaftNode {
    async fn read_vote_request(&self, message: Bytes) -> Result<VoteRequest<TypeConfig>, PeerRefusal> {
        let candidacy: wire::Candidacy = wire::read_request(self.number(), message)?;
        // If the vote changes before openraft handles the request, it treats a transfer as an ordinary election.
        let local_vote = self.raft().with_raft_state(|state| *state.vote_ref()).await;
        Ok(candidacy.into_request(local_vote.map_err(|fatal| self.refuse(&fatal))?))
    }

    fn refuse(&self, fatal: &Fatal<TypeConfig>) -> PeerRefusal {
        PeerRefusal::Stopped { reason: self.stopped(fatal).reason }
    }

    fn refuse_error(&self, error: RaftError<TypeConfig>) -> PeerRefusal {
        match error {
            RaftError::Fatal(fatal) => self.refuse(&fatal),
        }
    }
}
