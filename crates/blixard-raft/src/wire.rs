//! The wire format of Raft messages. Snapshots have their own (`checkpoint/snapshot.rs`).
//!
//! The format is independent of openraft's, so nodes built with different openraft versions interoperate. Integers are
//! big endian. A log ID is a term and an index, and an optional value starts with a 0 or 1 byte:
//!
//! ```text
//! request: version (1) │ from (8) │ to (8) │ body          response: version (1) │ body
//! append:  vote │ previous log ID? │ committed? │ first index (8) │ count (4) │ entries
//! entry:   term (8) │ kind (1) │ length (4) │ payload
//! ```
//!
//! A request for another node is rejected before its body is read, because an address may have been reassigned.

use blixard_core::ports::peer::PeerRefusal;
use blixard_model::NodeId;
use bytes::{Buf, BufMut, Bytes};
use openraft::EntryPayload;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};

use crate::types::{Cmd, Entry, LogId, TypeConfig, Vote, log_id};

/// The only Raft message version that this binary sends and reads.
const VERSION: u8 = 1;

const BLANK: u8 = 0;
const COMMAND: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Approximate size in bytes of a Raft append message without its log entries.
const APPEND_HEAD_BYTES: usize = 96;
/// Encoded size of a Raft log entry without its payload, in bytes.
const ENTRY_HEAD_BYTES: usize = 13;

/// Why a Raft message cannot be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BadMessage {
    #[error("the Raft message has version {found}, this program reads {VERSION}")]
    Version { found: u8 },
    #[error("the Raft message is truncated")]
    Short,
    #[error("the Raft message has {left} trailing bytes")]
    Trailing { left: usize },
    #[error("{what} has unknown kind {found} in a Raft message")]
    Kind { what: &'static str, found: u8 },
    #[error("the first entry of the append request is {first}, which does not follow {}", before.map_or("nothing".to_owned(), |index| index.to_string()))]
    Follows { first: u64, before: Option<u64> },
    #[error("invalid membership in a Raft message: {0}")]
    Membership(serde_json::Error),
}

impl From<bytes::TryGetError> for BadMessage {
    fn from(_: bytes::TryGetError) -> Self {
        Self::Short
    }
}

impl From<BadMessage> for PeerRefusal {
    fn from(bad: BadMessage) -> Self {
        Self::BadMessage { reason: bad.to_string() }
    }
}

/// A Raft message that can be encoded for the network.
pub(crate) trait Message: Sized {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage>;
    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage>;
    /// The approximate size of the encoded message, in bytes.
    fn size_hint(&self) -> usize {
        64
    }
}

/// The sending and the receiving node of a Raft request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Route {
    pub(crate) from: u64,
    pub(crate) to: u64,
}

/// Encodes a Raft request for the network.
pub(crate) fn request(route: Route, message: &impl Message) -> Result<Bytes, BadMessage> {
    let mut out = Vec::with_capacity(17 + message.size_hint());
    out.put_u8(VERSION);
    out.put_u64(route.from);
    out.put_u64(route.to);
    message.put(&mut out)?;
    Ok(out.into())
}

/// Decodes a Raft request, which must be addressed to the node `this`.
pub(crate) fn read_request<M: Message>(this: u64, mut bytes: Bytes) -> Result<M, PeerRefusal> {
    version(&mut bytes)?;
    let mut word = || bytes.try_get_u64().map_err(BadMessage::from);
    let route = Route { from: word()?, to: word()? };
    if route.to != this {
        return Err(PeerRefusal::NotThisNode { this: NodeId(this), meant: NodeId(route.to) });
    }
    Ok(read_body(bytes)?)
}

/// Encodes a Raft response for the network.
pub(crate) fn answer(message: &impl Message) -> Result<Bytes, BadMessage> {
    let mut out = Vec::with_capacity(1 + message.size_hint());
    out.put_u8(VERSION);
    message.put(&mut out)?;
    Ok(out.into())
}

/// Decodes a Raft response from the network.
pub(crate) fn read_answer<M: Message>(mut bytes: Bytes) -> Result<M, BadMessage> {
    version(&mut bytes)?;
    read_body(bytes)
}

fn version(bytes: &mut Bytes) -> Result<(), BadMessage> {
    match bytes.try_get_u8()? {
        VERSION => Ok(()),
        found => Err(BadMessage::Version { found }),
    }
}

fn read_body<M: Message>(mut bytes: Bytes) -> Result<M, BadMessage> {
    let message = M::get(&mut bytes)?;
    if bytes.is_empty() { Ok(message) } else { Err(BadMessage::Trailing { left: bytes.len() }) }
}

impl Message for Vote {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        out.put_u64(self.leader_id.term);
        out.put_u64(self.leader_id.voted_for);
        out.put_u8(u8::from(self.committed));
        Ok(())
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        let (term, node) = (bytes.try_get_u64()?, bytes.try_get_u64()?);
        let committed = flag("a vote", bytes)?;
        Ok(if committed { Self::new_committed(term, node) } else { Self::new(term, node) })
    }
}

impl Message for Option<LogId> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        out.put_u8(u8::from(self.is_some()));
        if let Some(id) = self {
            out.put_u64(id.leader_id.term);
            out.put_u64(id.index);
        }
        Ok(())
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        if !flag("a log ID", bytes)? {
            return Ok(None);
        }
        let (term, index) = (bytes.try_get_u64()?, bytes.try_get_u64()?);
        Ok(Some(log_id(term, index)))
    }
}

fn flag(what: &'static str, bytes: &mut Bytes) -> Result<bool, BadMessage> {
    match bytes.try_get_u8()? {
        0 => Ok(false),
        1 => Ok(true),
        found => Err(BadMessage::Kind { what, found }),
    }
}

impl Message for AppendEntriesRequest<TypeConfig> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        self.vote.put(out)?;
        self.prev_log_id.put(out)?;
        self.leader_commit.put(out)?;
        out.put_u64(self.entries.first().map_or(0, |entry| entry.log_id.index));
        // The count fits into 32 bits, because openraft sends at most a few thousand entries at once.
        out.put_u32(u32::try_from(self.entries.len()).unwrap_or(u32::MAX));
        self.entries.iter().try_for_each(|entry| put_entry(entry, out))
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        let vote = Vote::get(bytes)?;
        let prev_log_id: Option<LogId> = Message::get(bytes)?;
        let leader_commit = Message::get(bytes)?;
        let first = bytes.try_get_u64()?;
        let count = u64::from(bytes.try_get_u32()?);
        let follows = prev_log_id.map_or(Some(0), |before| before.index.checked_add(1));
        let end = match first.checked_add(count) {
            Some(end) if count == 0 || follows == Some(first) => end,
            _ => return Err(BadMessage::Follows { first, before: prev_log_id.map(|id| id.index) }),
        };
        // Do not preallocate, because the entry count comes from the network and is untrusted.
        let mut entries = Vec::new();
        for index in first..end {
            entries.push(get_entry(index, bytes)?);
        }
        Ok(Self { vote, prev_log_id, entries, leader_commit })
    }

    fn size_hint(&self) -> usize {
        APPEND_HEAD_BYTES + self.entries.iter().map(entry_bytes).sum::<usize>()
    }
}

/// The encoded size of a Raft log entry, not counting the payload of a membership entry.
pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    match &entry.payload {
        EntryPayload::Normal(command) => ENTRY_HEAD_BYTES + command.0.len(),
        EntryPayload::Blank | EntryPayload::Membership(_) => ENTRY_HEAD_BYTES,
    }
}

fn put_entry(entry: &Entry, out: &mut Vec<u8>) -> Result<(), BadMessage> {
    out.put_u64(entry.log_id.leader_id.term);
    let mut put = |kind: u8, payload: &[u8]| {
        out.put_u8(kind);
        // The length fits into 32 bits, because a command is less than 1 MiB.
        out.put_u32(u32::try_from(payload.len()).unwrap_or(u32::MAX));
        out.put_slice(payload);
    };
    match &entry.payload {
        EntryPayload::Blank => put(BLANK, &[]),
        EntryPayload::Normal(command) => put(COMMAND, &command.0),
        EntryPayload::Membership(membership) => {
            put(MEMBERSHIP, &crate::json::encode_membership(membership).map_err(BadMessage::Membership)?);
        }
    }
    Ok(())
}

fn get_entry(index: u64, bytes: &mut Bytes) -> Result<Entry, BadMessage> {
    let term = bytes.try_get_u64()?;
    let kind = bytes.try_get_u8()?;
    let length = bytes.try_get_u32()? as usize;
    if length > bytes.len() {
        return Err(BadMessage::Short);
    }
    let payload = bytes.split_to(length);
    let payload = match kind {
        BLANK => EntryPayload::Blank,
        COMMAND => EntryPayload::Normal(Cmd(payload)),
        MEMBERSHIP => EntryPayload::Membership(
            crate::json::decode_membership(&payload).map_err(BadMessage::Membership)?,
        ),
        found => return Err(BadMessage::Kind { what: "an entry", found }),
    };
    Ok(Entry { log_id: log_id(term, index), payload })
}

const MATCHED: u8 = 0;
const CONFLICT: u8 = 1;
const HIGHER_VOTE: u8 = 2;

impl Message for AppendResult<TypeConfig> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        match self {
            Ok(matched) => {
                out.put_u8(MATCHED);
                matched.put(out)
            }
            // The format has no field for the hint. Without it, the leader finds the last common entry by bisection.
            Err(AppendError::Conflict { log_id, hint: _ }) => {
                out.put_u8(CONFLICT);
                Some(*log_id).put(out)
            }
            Err(AppendError::HigherVote(vote)) => {
                out.put_u8(HIGHER_VOTE);
                vote.put(out)
            }
        }
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        match bytes.try_get_u8()? {
            MATCHED => Ok(Ok(Message::get(bytes)?)),
            CONFLICT => {
                let log_id = <Option<LogId>>::get(bytes)?.ok_or(BadMessage::Short)?;
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            HIGHER_VOTE => Ok(Err(AppendError::HigherVote(Vote::get(bytes)?))),
            found => Err(BadMessage::Kind { what: "an append response", found }),
        }
    }
}

/// A request for a vote or a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Candidacy {
    vote: Vote,
    last_log_id: Option<LogId>,
    /// Whether the leader of the previous term has transferred its leadership to the candidate.
    is_transfer: bool,
}

impl From<VoteRequest<TypeConfig>> for Candidacy {
    fn from(request: VoteRequest<TypeConfig>) -> Self {
        let is_transfer = request.leadership_transfer_from.is_some();
        Self { vote: request.vote, last_log_id: request.last_log_id, is_transfer }
    }
}

impl Candidacy {
    /// Converts the request for a receiver whose current vote is `local_vote`.
    ///
    /// A transfer overrides only the lease of the leader that ordered it, but the format does not name that leader.
    /// Its term identifies it: the target campaigns in the next term, and a term has at most one leader.
    pub(crate) fn into_request(self, local_vote: Vote) -> VoteRequest<TypeConfig> {
        let mut request = VoteRequest::new(self.vote, self.last_log_id);
        let is_next_term = local_vote.leader_id.term.checked_add(1) == Some(self.vote.leader_id.term);
        if self.is_transfer && local_vote.committed && is_next_term {
            request.leadership_transfer_from = Some(local_vote);
        }
        request
    }
}

impl Message for Candidacy {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        self.vote.put(out)?;
        self.last_log_id.put(out)?;
        out.put_u8(u8::from(self.is_transfer));
        Ok(())
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        Ok(Self {
            vote: Message::get(bytes)?,
            last_log_id: Message::get(bytes)?,
            is_transfer: flag("a vote request", bytes)?,
        })
    }
}

impl Message for VoteResponse<TypeConfig> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        self.vote.put(out)?;
        self.last_log_id.put(out)?;
        out.put_u8(u8::from(self.vote_granted));
        Ok(())
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        let (vote, last_log_id): (Vote, _) = (Message::get(bytes)?, Message::get(bytes)?);
        Ok(Self::new(vote, last_log_id, flag("a vote response", bytes)?))
    }
}

impl Message for TransferLeaderRequest<TypeConfig> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        self.from_leader().put(out)?;
        out.put_u64(*self.to_node_id());
        self.last_log_id().copied().put(out)
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        Ok(Self::new(Message::get(bytes)?, bytes.try_get_u64()?, Message::get(bytes)?))
    }
}

const TAKEN: u8 = 0;
const VOTE_CHANGED: u8 = 1;
const NOT_FLUSHED: u8 = 2;

impl Message for TransferLeaderResponse<TypeConfig> {
    fn put(&self, out: &mut Vec<u8>) -> Result<(), BadMessage> {
        match self {
            Ok(()) => out.put_u8(TAKEN),
            Err(TransferLeaderError::VoteChanged { expected, actual }) => {
                out.put_u8(VOTE_CHANGED);
                expected.put(out)?;
                actual.put(out)?;
            }
            Err(TransferLeaderError::LogNotFlushed { expected, actual }) => {
                out.put_u8(NOT_FLUSHED);
                expected.put(out)?;
                actual.put(out)?;
            }
        }
        Ok(())
    }

    fn get(bytes: &mut Bytes) -> Result<Self, BadMessage> {
        match bytes.try_get_u8()? {
            TAKEN => Ok(Ok(())),
            VOTE_CHANGED => {
                let (expected, actual) = (Message::get(bytes)?, Message::get(bytes)?);
                Ok(Err(TransferLeaderError::VoteChanged { expected, actual }))
            }
            NOT_FLUSHED => {
                let (expected, actual) = (Message::get(bytes)?, Message::get(bytes)?);
                Ok(Err(TransferLeaderError::LogNotFlushed { expected, actual }))
            }
            found => Err(BadMessage::Kind { what: "a leadership transfer response", found }),
        }
    }
}

#[cfg(test)]
mod tests;
