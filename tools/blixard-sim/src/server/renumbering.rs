//! A rule broken on purpose: every attempt of a proposal counts as a separate request.

use std::sync::Arc;

use async_trait::async_trait;
use blixard_convert::{decode_envelope, encode_envelope};
use blixard_core::ports::consensus::{Applied, Consensus, LinearizeError, ProposeError, RaftStatus};
use blixard_core::ports::{BoxStream, Entropy};
use blixard_model::{LogPosition, RequestId};
use blixard_raft::RaftNode;

use super::outside::Outside;

/// Replaces the request ID of every proposal with a new one.
pub(super) struct Renumbering {
    node: RaftNode,
    outside: Arc<Outside>,
}

impl Renumbering {
    pub(super) fn new(node: RaftNode, outside: Arc<Outside>) -> Self {
        Self { node, outside }
    }

    fn renumbered(&self, command: Vec<u8>) -> Vec<u8> {
        let Ok(mut envelope) = decode_envelope(&command) else { return command };
        envelope.request = RequestId(self.outside.id());
        encode_envelope(&envelope).unwrap_or(command)
    }
}

#[async_trait]
impl Consensus for Renumbering {
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        self.node.propose(self.renumbered(command)).await
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        self.node.linearize().await
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.node.linearize_by_lease().await
    }

    fn raft_status(&self) -> RaftStatus {
        self.node.raft_status()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        self.node.raft_statuses()
    }
}
