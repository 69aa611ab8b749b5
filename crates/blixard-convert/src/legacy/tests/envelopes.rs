//! The fields of an envelope around its command, and damaged or random entries.

use super::*;

#[test]
fn principal_round_trips_and_selects_envelope_version() {
    let command = Command::Place { vm: vm(), node: NodeId(1), epoch: Epoch(1) };
    let anonymous = encode_envelope(&envelope(command.clone())).unwrap();
    assert_eq!(v1::Envelope::decode(anonymous.as_slice()).unwrap().version, 1);
    let user = Principal::User { node: NodeId(4), uid: 1000 };
    let named = Principal::Named { user: "ci".parse().unwrap() };
    for by in [user, named, Principal::Node { node: NodeId(2) }, Principal::TokenHolder] {
        let asked = Envelope { by: Some(by), ..envelope(command.clone()) };
        let bytes = encode_envelope(&asked).unwrap();
        assert_eq!(v1::Envelope::decode(bytes.as_slice()).unwrap().version, 2);
        assert_eq!(decode_envelope(&bytes).as_ref(), Ok(&asked));
    }
    let unknown = refused(|message| message.by = Some(envelope::Principal::default()));
    assert_eq!(unknown, "by: unknown to this server");
}

#[test]
fn command_from_newer_version_is_not_skipped() {
    // An empty field 24, which the envelope does not define: key (24 << 3 | 2), length 0.
    let mut bytes = v1::Envelope {
        json: String::new(),
        version: ENVELOPE_VERSION,
        request_id: bytes::Bytes::from_static(&[9; 16]),
        at_ms: 1,
        by: None,
        command: None,
        compressed: bytes::Bytes::new(),
    }
    .encode_to_vec();
    bytes.extend([0xc2, 0x01, 0x00]);
    let error = decode_envelope(&bytes).unwrap_err();
    assert_eq!(error, ConvertError::of("command", "unknown to this server"));
}

#[test]
fn truncated_or_corrupt_entry_never_panics() {
    for command in commands() {
        let whole = envelope(command);
        let bytes = encode_envelope(&whole).unwrap();
        for length in 0..bytes.len() {
            assert_ne!(decode_envelope(&bytes[..length]).as_ref(), Ok(&whole), "cut at {length}");
        }
        for at in 0..bytes.len() {
            for bit in 0..8 {
                let mut damaged = bytes.clone();
                damaged[at] ^= 1 << bit;
                let _ = decode_envelope(&damaged);
            }
        }
    }
}

#[test]
fn random_bytes_are_rejected() {
    // A linear congruential generator (Knuth's MMIX) is reproducible and needs no dependency.
    let mut state = 1_u64;
    let mut next = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        state.to_be_bytes()[0]
    };
    for round in 0..20_000 {
        let bytes: Vec<u8> = (0..round % 97).map(|_| next()).collect();
        assert!(decode_envelope(&bytes).is_err(), "{bytes:?}");
    }
}
