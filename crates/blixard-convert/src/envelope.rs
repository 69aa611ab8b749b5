//! Encodes and decodes Raft log entries, and their outcomes. An outcome is returned to the proposer and is never stored in
//! the log.

pub(crate) mod compress;

use blixard_core::model::Principal;
use blixard_core::model::command::{Envelope, Outcome};
use blixard_core::model::rejection::Rejection;
use blixard_core::time::UnixMillis;
use blixard_model::{Feature, NodeId, RequestId, StateMachineVersion};
use prost::Message;

use super::legacy::{command_from, command_to, id};
use super::{ConvertError, decode_json, encode_json, parse, random_id};
use crate::v1::{self, envelope};

/// The form of log entries, and of the specs in grants, that their readers know.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// That of state machine versions up to 12.
    Legacy,
    /// The serde form of the core's own types.
    Current,
}

impl Encoding {
    /// The encoding for a cluster or a host of this version.
    pub fn of(version: StateMachineVersion) -> Self {
        if version.has(Feature::TypedSpecs) { Self::Current } else { Self::Legacy }
    }
}

/// The newest format version of Raft log entries that this build can read. It is written only for entries that record
/// their caller, because older builds do not know that field.
pub(crate) const ENVELOPE_VERSION: u32 = 2;

/// The format version of Raft log entries that record no caller, which includes all entries from older builds.
const VERSION_WITHOUT_PRINCIPAL: u32 = 1;

/// Encodes a log entry for a cluster of any version.
pub fn encode_envelope(envelope: &Envelope) -> Result<Vec<u8>, ConvertError> {
    encode_envelope_as(envelope, Encoding::Legacy)
}

/// Encodes a log entry, for readers that know this encoding.
pub fn encode_envelope_as(envelope: &Envelope, encoding: Encoding) -> Result<Vec<u8>, ConvertError> {
    let mut message = v1::Envelope {
        version: if envelope.by.is_some() { ENVELOPE_VERSION } else { VERSION_WITHOUT_PRINCIPAL },
        request_id: id(envelope.request.0),
        at_ms: envelope.at.0,
        by: envelope.by.map(principal_to),
        ..v1::Envelope::default()
    };
    match encoding {
        Encoding::Legacy => message.command = Some(command_to(&envelope.command)?),
        Encoding::Current => message.json = encode_json("command", &envelope.command)?,
    }
    Ok(message.encode_to_vec())
}

/// Decodes a log entry.
/// Fails if the version or the command is unknown, or if the bytes are malformed. The server must then stop.
pub fn decode_envelope(bytes: &[u8]) -> Result<Envelope, ConvertError> {
    let message = compress::decode(bytes)?;
    if !(VERSION_WITHOUT_PRINCIPAL..=ENVELOPE_VERSION).contains(&message.version) {
        let read = format!("{VERSION_WITHOUT_PRINCIPAL} to {ENVELOPE_VERSION}");
        let problem = format!("unsupported version {}; this server reads versions {read}", message.version);
        return Err(ConvertError { field: "envelope", problem });
    }
    let command = match message.command {
        Some(legacy) => command_from(legacy)?,
        None if message.json.is_empty() => return Err(ConvertError::of("command", "unknown to this server")),
        None => decode_json("command", &message.json)?,
    };
    Ok(Envelope {
        request: RequestId(random_id("request_id", &message.request_id)?),
        at: UnixMillis(message.at_ms),
        by: message.by.map(principal_from).transpose()?,
        command,
    })
}

fn principal_to(principal: Principal) -> envelope::Principal {
    use envelope::principal::Who;
    let who = match principal {
        Principal::User { node, uid } => Who::User(envelope::User { node: node.0, uid }),
        Principal::Node { node } => Who::Node(node.0),
        Principal::TokenHolder => Who::TokenHolder(envelope::TokenHolder {}),
        Principal::Named { user } => Who::Named(user.to_string()),
    };
    envelope::Principal { who: Some(who) }
}

fn principal_from(principal: envelope::Principal) -> Result<Principal, ConvertError> {
    use envelope::principal::Who;
    match principal.who {
        Some(Who::User(user)) => Ok(Principal::User { node: NodeId(user.node), uid: user.uid }),
        Some(Who::Node(node)) => Ok(Principal::Node { node: NodeId(node) }),
        Some(Who::TokenHolder(_)) => Ok(Principal::TokenHolder),
        Some(Who::Named(user)) => Ok(Principal::Named { user: parse("user", &user)? }),
        None => Err(ConvertError::of("by", "unknown to this server")),
    }
}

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
