//! Tests binaries whose state machine versions differ from the cluster's, and logs that predate versioning.

use blixard_core::model::Role;
use blixard_model::{NodeId, Sha256Hash};

use super::*;

const EVERY: u64 = 4;

fn supporting(oldest: u32, newest: u32) -> StateStore {
    StateStore::supporting(
        SupportedVersions { oldest: StateMachineVersion(oldest), newest: StateMachineVersion(newest) },
        EVERY,
    )
}

fn encode(index: u8, command: Command) -> Vec<u8> {
    let request = RequestId([index; 16]);
    let at = UnixMillis(index.into());
    encode_envelope(&Envelope { request, at, by: None, command }).unwrap()
}

/// A cluster that starts at version `founded`. Its only server announces `newest` in entry 4.
fn log(founded: u32, newest: u32) -> Vec<Vec<u8>> {
    let node = NodeId(1);
    let name = "n1".parse().unwrap();
    let roles = [Role::Server].into();
    let commands = [
        Command::InitCluster { cluster: ClusterId([7; 16]), machine_version: StateMachineVersion(founded) },
        Command::RegisterNode { node, name, roles },
        delete("web"),
        Command::AnnounceVersion { node, newest: StateMachineVersion(newest) },
        delete("db"),
    ];
    (1..).zip(commands).map(|(index, command)| encode(index, command)).collect()
}

fn apply_all(state_store: &StateStore, log: &[Vec<u8>]) -> Result<(), ApplyHalt> {
    (1..).zip(log).try_for_each(|(index, entry)| state_store.apply(position(index), entry).map(drop))
}

/// A digest check from a leader with a different state.
fn other(machine_version: u32) -> Vec<u8> {
    let digest = Sha256Hash::of(b"another state");
    check_digests(StateDigest {
        revision: Revision(EVERY),
        machine_version: StateMachineVersion(machine_version),
        digest,
    })
}

#[test]
fn unversioned_log_ignores_digest_mismatch() {
    let state_store = supporting(1, 2);
    apply_all(&state_store, &log(0, 0)).unwrap();
    assert_eq!(state_store.digests().borrow().unwrap().machine_version, StateMachineVersion::UNNUMBERED);
    state_store.apply(position(6), &other(0)).unwrap();
}

#[test]
fn digest_mismatch_in_supported_version_halts_server() {
    for machine_version in [1, 2] {
        let state_store = supporting(1, 2);
        apply_all(&state_store, &log(1, machine_version)).unwrap();
        let digest = state_store.digests().borrow().unwrap();
        assert_eq!(digest.machine_version, StateMachineVersion(machine_version));
        state_store.apply(position(6), &check_digests(digest)).unwrap();
        let halt = state_store.apply(position(7), &other(machine_version)).unwrap_err();
        assert!(halt.reason.contains("at revision 4"), "{halt}");
    }
    // A server that is still unversioned while the leader is not has diverged.
    let state_store = supporting(1, 2);
    apply_all(&state_store, &log(0, 0)).unwrap();
    assert!(state_store.apply(position(6), &other(1)).is_err());
}

#[test]
fn server_halts_at_unsupported_version() {
    let halt = apply_all(&supporting(1, 1), &log(1, 2)).unwrap_err();
    assert_eq!(halt.position, position(4));
    insta::assert_snapshot!(halt.reason, @"the cluster uses state machine version 2, but this program supports at most 1: upgrade this server to the release that the others run");
    let halt = apply_all(&supporting(2, 3), &log(1, 1)).unwrap_err();
    assert_eq!(halt.position, position(1));
    insta::assert_snapshot!(halt.reason, @"the cluster uses state machine version 1, but this program needs at least 2: first run an intermediate release on every server");
}

#[test]
fn checkpoint_of_unsupported_version_is_rejected() {
    let newer = supporting(1, 2);
    apply_all(&newer, &log(1, 2)).unwrap();
    let checkpoint = newer.checkpoint()();
    // Newer binaries may store fields that this one does not know.
    let strange =
        String::from_utf8(checkpoint.clone()).unwrap().replacen("\"rules\"", "\"new\":1,\"rules\"", 1);
    for checkpoint in [checkpoint.as_slice(), strange.as_bytes()] {
        let refused = supporting(1, 1).restore(checkpoint).unwrap_err();
        assert!(refused.reason.starts_with("the cluster uses state machine version 2"), "{refused}");
    }
    let forgotten = supporting(3, 3).restore(&checkpoint).unwrap_err();
    assert!(forgotten.reason.contains("needs at least 3"), "{forgotten}");
    supporting(2, 3).restore(&checkpoint).unwrap();
}
