//! The JSON of memberships and of checkpoint headers, on disk and between servers.
//!
//! The field names are part of our stored formats. They are defined here and not by openraft's own serde
//! implementations, which can change with any update of that crate.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::Error as _;
use serde::{Deserialize, Serialize};

use crate::types::{LogId, Membership, Peer, SnapshotMeta, StoredMembership, log_id};

#[derive(Serialize, Deserialize)]
struct MembershipJson {
    /// The sets of Raft voters: one set, or two during a membership change.
    configs: Vec<BTreeSet<u64>>,
    /// All members of the Raft group, voters and learners, by node ID.
    nodes: BTreeMap<u64, Peer>,
}

#[derive(Serialize, Deserialize)]
struct LogIdJson {
    #[serde(rename = "leader_id")]
    term: u64,
    index: u64,
}

#[derive(Serialize, Deserialize)]
struct StoredMembershipJson {
    log_id: Option<LogIdJson>,
    membership: MembershipJson,
}

#[derive(Serialize, Deserialize)]
struct HeaderJson {
    last_log_id: Option<LogIdJson>,
    last_membership: StoredMembershipJson,
    /// Always empty. The field exists only because version 1 of the checkpoint format has this key.
    #[serde(default)]
    snapshot_id: String,
}

impl From<&Membership> for MembershipJson {
    fn from(membership: &Membership) -> Self {
        let nodes = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        Self { configs: membership.get_joint_config().clone(), nodes }
    }
}

impl TryFrom<MembershipJson> for Membership {
    type Error = serde_json::Error;

    fn try_from(json: MembershipJson) -> serde_json::Result<Self> {
        Self::new(json.configs, json.nodes).map_err(serde_json::Error::custom)
    }
}

impl From<LogId> for LogIdJson {
    fn from(id: LogId) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<LogIdJson> for LogId {
    fn from(json: LogIdJson) -> Self {
        log_id(json.term, json.index)
    }
}

pub(crate) fn encode_membership(membership: &Membership) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&MembershipJson::from(membership))
}

pub(crate) fn decode_membership(bytes: &[u8]) -> serde_json::Result<Membership> {
    serde_json::from_slice::<MembershipJson>(bytes)?.try_into()
}

pub(crate) fn encode_header(meta: &SnapshotMeta) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(&HeaderJson {
        last_log_id: meta.last_log_id.map(Into::into),
        last_membership: StoredMembershipJson {
            log_id: meta.last_membership.log_id().map(Into::into),
            membership: meta.last_membership.membership().into(),
        },
        snapshot_id: String::new(),
    })
}

pub(crate) fn decode_header(bytes: &[u8]) -> serde_json::Result<SnapshotMeta> {
    let header: HeaderJson = serde_json::from_slice(bytes)?;
    let StoredMembershipJson { log_id, membership } = header.last_membership;
    Ok(SnapshotMeta {
        last_log_id: header.last_log_id.map(Into::into),
        last_membership: StoredMembership::new(log_id.map(Into::into), membership.try_into()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOINT: &str = concat!(
        r#"{"configs":[[1],[1,2]],"nodes":{"1":{"name":"a","address":"a:7440"},"#,
        r#""2":{"name":"b","address":"b:7440"},"3":{"name":"c","address":""}}}"#
    );

    #[test]
    fn membership_keeps_the_json_of_format_version_1() {
        let membership = decode_membership(JOINT.as_bytes()).unwrap();
        assert_eq!(membership.voter_ids().collect::<Vec<_>>(), [1, 2]);
        assert_eq!(membership.non_write_voter_ids().collect::<Vec<_>>(), [3]);
        assert_eq!(encode_membership(&membership).unwrap(), JOINT.as_bytes());
    }

    #[test]
    fn header_keeps_the_json_of_format_version_1() {
        let json = format!(
            r#"{{"last_log_id":{{"leader_id":2,"index":9}},"last_membership":{{"log_id":{{"leader_id":1,"index":4}},"membership":{JOINT}}},"snapshot_id":""}}"#
        );
        let meta = decode_header(json.as_bytes()).unwrap();
        assert_eq!(meta.last_log_id, Some(log_id(2, 9)));
        assert_eq!(*meta.last_membership.log_id(), Some(log_id(1, 4)));
        assert_eq!(encode_header(&meta).unwrap(), json.as_bytes());
    }

    #[test]
    fn header_without_members_round_trips() {
        let empty = SnapshotMeta::default();
        assert_eq!(decode_header(&encode_header(&empty).unwrap()).unwrap(), empty);
    }
}
