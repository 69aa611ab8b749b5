//! Proposes commands to the Raft log: timestamps and encodes them, and decodes their outcome.

use std::sync::Arc;
use std::time::Duration;

use blixard_convert::{
    ConvertError, Encoding, OutcomeError, UNCOMPRESSED_MAX_BYTES, compress_envelope, decode_outcome,
    encode_envelope_as,
};
use blixard_core::cluster::rules::upgrade::NeedsUpgrade;
use blixard_core::model::Principal;
use blixard_core::model::command::{COMMAND_MAX_BYTES, Command, Envelope, Outcome};
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::consensus::{ProposeError, SharedConsensus};
use blixard_core::ports::{Clock, Entropy};
use blixard_model::RequestId;

use crate::Server;
use crate::state_store::StateStore;

#[derive(Clone)]
pub struct Proposer {
    consensus: SharedConsensus,
    clock: Arc<dyn Clock>,
    entropy: Arc<dyn Entropy>,
    by: Option<Principal>,
    /// Provides the active state machine version.
    state_store: Arc<StateStore>,
}

/// Why a proposal failed. The command may still have been applied.
#[derive(Debug, thiserror::Error)]
pub enum ProposeFailure {
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Unsupported(#[from] NeedsUpgrade),
    /// The Raft log did not confirm that the command was committed.
    #[error(transparent)]
    Log(#[from] ProposeError),
    #[error(transparent)]
    Encode(#[from] ConvertError),
    #[error(transparent)]
    Decode(#[from] OutcomeError),
}

/// Encodes a log entry and enforces the size limit. A deployment that exceeds it is compressed.
pub(crate) fn encode(envelope: &Envelope, encoding: Encoding) -> Result<Vec<u8>, ProposeFailure> {
    let mut bytes = encode_envelope_as(envelope, encoding)?;
    if bytes.len() > COMMAND_MAX_BYTES && matches!(envelope.command, Command::Deploy(_)) {
        let too_large = ProposeError::TooLarge { size: bytes.len(), limit: UNCOMPRESSED_MAX_BYTES };
        bytes = compress_envelope(&bytes).ok_or(too_large)?;
    }
    if bytes.len() > COMMAND_MAX_BYTES {
        return Err(ProposeError::TooLarge { size: bytes.len(), limit: COMMAND_MAX_BYTES }.into());
    }
    Ok(bytes)
}

impl ProposeFailure {
    /// Whether the command may have been, or may still be, committed.
    pub(crate) fn may_be_applied(&self) -> bool {
        match self {
            Self::Rejected(_) | Self::Unsupported(_) | Self::Encode(_) => false,
            Self::Decode(_) => true,
            Self::Log(error) => {
                !matches!(error, ProposeError::TooLarge { .. } | ProposeError::Refused { .. })
            }
        }
    }
}

/// Delay before retrying a command that was rejected because of too many recent requests.
const CAPACITY_RETRY_DELAY: Duration = Duration::from_millis(200);

impl Server {
    /// Returns a handle that proposes commands to the Raft log, forwarding them to the leader.
    pub fn proposer(&self) -> Proposer {
        Proposer::new(self, &self.consensus)
    }

    /// Returns a handle that proposes commands to the local Raft log. It fails instead of forwarding if this server is
    /// not the leader.
    pub(crate) fn proposer_here(&self) -> Proposer {
        Proposer::new(self, &self.log)
    }
}

impl Proposer {
    fn new(server: &Server, consensus: &SharedConsensus) -> Self {
        Self {
            consensus: Arc::clone(consensus),
            clock: Arc::clone(&server.clock),
            entropy: Arc::clone(&server.entropy),
            by: None,
            state_store: Arc::clone(&server.state),
        }
    }

    /// Sets the caller that each proposed command is attributed to.
    #[must_use]
    pub(crate) fn by(self, by: Option<Principal>) -> Self {
        Self { by, ..self }
    }

    /// Generates a request ID, which makes retries idempotent, for a command that the server issues itself.
    pub fn fresh_request(&self) -> RequestId {
        RequestId(self.entropy.id())
    }

    /// Proposes a command and waits until this server has applied it.
    pub async fn propose(&self, request: RequestId, command: Command) -> Result<Outcome, ProposeFailure> {
        self.state_store.read(|state| state.admit(&command))?;
        let encoding = self.state_store.encoding();
        let envelope = Envelope { request, at: self.clock.wall(), by: self.by, command };
        let applied = self.consensus.propose(encode(&envelope, encoding)?).await?;
        Ok(decode_outcome(&applied.outcome)??)
    }

    /// Like `propose`, with a new request ID.
    pub async fn submit(&self, command: Command) -> Result<Outcome, ProposeFailure> {
        self.propose(self.fresh_request(), command).await
    }

    /// Like `submit`, but retries while the cluster's table of recent request IDs is full.
    pub(crate) async fn submit_with_retry(&self, command: Command) -> Result<Outcome, ProposeFailure> {
        self.propose_with_retry(self.fresh_request(), command).await
    }

    /// Like `submit_with_retry`, with a given request ID.
    pub(crate) async fn propose_with_retry(
        &self,
        request: RequestId,
        command: Command,
    ) -> Result<Outcome, ProposeFailure> {
        loop {
            match self.propose(request, command.clone()).await {
                Err(ProposeFailure::Rejected(Rejection::TooManyCalls)) => {
                    tokio::time::sleep(CAPACITY_RETRY_DELAY).await;
                }
                done => return done,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use blixard_api::hint::hint_of;
    use blixard_core::cluster::state::version::StateMachineVersion;
    use blixard_model::ClusterId;

    use super::*;
    use crate::fencing::leader::tests::bench::Bench;
    use crate::status;

    #[tokio::test(start_paused = true)]
    async fn cluster_with_an_unsupported_server_accepts_no_change() {
        let bench = Bench::elected(None);
        let machine_version = StateMachineVersion(1);
        let init = Command::InitCluster { cluster: ClusterId([1; 16]), machine_version };
        let node = blixard_model::NodeId(1);
        let name = "old".parse().unwrap();
        let roles = [blixard_core::model::Role::Server].into();
        bench.elsewhere.append(init);
        bench.elsewhere.append(Command::RegisterNode { node, name, roles });
        let proposer =
            Proposer { state_store: Arc::clone(&bench.elsewhere.state_store), ..bench.server.proposer() };

        let restart = Command::RestartVm { vm: "web".parse().unwrap() };
        let refused = status::propose(&proposer.propose(RequestId([1; 16]), restart).await.unwrap_err());
        assert_eq!(
            refused.message(),
            "a change needs state machine version 12, but the cluster uses version 1"
        );
        assert_eq!(
            hint_of(&refused).unwrap(),
            format!("Blixard is too old on old: {}", blixard_model::UPGRADE_STEPS)
        );
        assert_eq!(bench.elsewhere.commands(), []);
    }
}
