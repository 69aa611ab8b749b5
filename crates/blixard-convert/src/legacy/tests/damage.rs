//! Damaged and random entries.

use super::*;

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
