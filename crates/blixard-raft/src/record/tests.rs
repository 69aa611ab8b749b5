use std::assert_matches;

use super::*;
use crate::types::Membership;

const SLOT: &str = "slot";

fn entries() -> [Entry; 3] {
    let members = [(1, crate::Peer { name: "one".to_owned(), address: "[::1]:1".to_owned() })];
    let named = Membership::new(vec![[1].into()], std::collections::BTreeMap::from(members)).unwrap();
    [
        Entry { log_id: log_id(3, 7), payload: EntryPayload::Blank },
        Entry { log_id: log_id(3, 7), payload: EntryPayload::Normal(Cmd(Bytes::from_static(b"command"))) },
        Entry { log_id: log_id(3, 7), payload: EntryPayload::Membership(named) },
    ]
}

#[test]
fn entries_round_trip_through_records() {
    for entry in entries() {
        let record = encode_entry(&entry).unwrap();
        assert_eq!(decode_entry(7, &record).unwrap(), entry);
    }
}

#[test]
fn metadata_round_trips_through_records() {
    for vote in [Vote::new(4, 2), Vote::new_committed(4, 2)] {
        assert_eq!(decode_vote(SLOT, &encode_vote(SLOT, &vote)).unwrap(), vote);
    }
    assert_eq!(decode_log_id(SLOT, &encode_log_id(SLOT, &log_id(5, 9))).unwrap(), log_id(5, 9));
    assert_eq!(decode_node(SLOT, &encode_node(SLOT, 3)).unwrap(), 3);
}

#[test]
fn every_bit_flip_is_detected() {
    for entry in entries() {
        let record = encode_entry(&entry).unwrap();
        for bit in 0..record.len() * 8 {
            let mut damaged = record.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            decode_entry(7, &damaged).unwrap_err();
        }
    }
}

#[test]
fn every_truncation_is_detected() {
    for entry in entries() {
        let record = encode_entry(&entry).unwrap();
        for length in 0..record.len() {
            decode_entry(7, &record[..length]).unwrap_err();
        }
    }
}

#[test]
fn misplaced_record_is_detected() {
    let [_, entry, _] = entries();
    let record = encode_entry(&entry).unwrap();
    assert_matches!(decode_entry(8, &record), Err(BadRecord::Checksum));
    let vote = encode_vote(SLOT, &Vote::new(4, 2));
    assert_matches!(decode_vote("other", &vote), Err(BadRecord::Checksum));
    assert_matches!(decode_node(SLOT, &vote), Err(BadRecord::Kind { found: VOTE }));
}

#[test]
fn unsupported_record_version_is_reported() {
    let mut record = encode_node(SLOT, 3);
    record[0] = VERSION + 1;
    let refused = decode_node(SLOT, &record).unwrap_err();
    assert_eq!(refused.to_string(), "the Raft log record has format version 3, this program reads 2");
}

#[test]
fn newer_records_are_not_reported_as_damage() {
    let place = 7_u64.to_be_bytes();
    let term = 1_u64.to_be_bytes();
    let mut newer_version = seal(&place, BLANK, &[&term]);
    newer_version[0] = VERSION + 1;
    let newer_kind = seal(&place, LAST_KIND + 1, &[&term]);
    let newer_membership = seal(&place, MEMBERSHIP, &[&term, br#"{"voters":[1]}"#]);
    let error = |record: &[u8]| crate::LogOpenError::BadEntry {
        index: 7,
        source: decode_entry(7, record).unwrap_err(),
    };
    for record in [newer_version, newer_kind, newer_membership] {
        let error = error(&record);
        assert!(error.is_newer() && !error.is_damage(), "{error:?}");
    }
    let zeroed = error(&[0; 20]);
    assert!(zeroed.is_damage() && !zeroed.is_newer(), "{zeroed:?}");
}
