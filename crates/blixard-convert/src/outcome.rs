//! Encodes the outcome of applying a command. An outcome is returned to the proposer and is never stored in the log.

use blixard_core::model::command::Outcome;
use blixard_core::model::rejection::Rejection;

/// The outcome of a replicated command could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
#[error("cannot encode or decode the outcome of a replicated command")]
pub struct OutcomeError(#[from] serde_json::Error);

/// Encodes the outcome of a replicated command.
/// Does not fail in practice, because every outcome can be serialized as JSON.
pub fn encode_outcome(outcome: &Result<Outcome, Rejection>) -> Result<Vec<u8>, OutcomeError> {
    Ok(serde_json::to_vec(outcome)?)
}

/// Decodes the outcome of a replicated command.
pub fn decode_outcome(bytes: &[u8]) -> Result<Result<Outcome, Rejection>, OutcomeError> {
    Ok(serde_json::from_slice(bytes)?)
}
