use blixard_convert::{decode_outcome, encode_envelope};
use blixard_core::model::Files;
use blixard_core::model::command::{Command, Envelope};
use blixard_core::time::UnixMillis;
use blixard_model::{ClusterId, RequestId};
use futures_util::FutureExt as _;

use super::*;

mod golden;
mod version;

fn position(index: u64) -> LogPosition {
    LogPosition { term: 1, index }
}

fn init() -> Vec<u8> {
    let command =
        Command::InitCluster { cluster: ClusterId([7; 16]), machine_version: SUPPORTED_VERSIONS.newest };
    encode_envelope(&Envelope { request: RequestId([1; 16]), at: UnixMillis(5), by: None, command }).unwrap()
}

fn delete(vm: &str) -> Command {
    Command::DeleteVm { vm: vm.parse().unwrap(), files: Files::Keep, source: None, base_revision: None }
}

#[test]
fn readers_are_notified_and_see_change() {
    let state_store = StateStore::default();
    let mut changes = state_store.changes();
    let outcome = state_store.apply(position(3), &init()).unwrap();
    assert!(decode_outcome(&outcome).unwrap().is_ok());
    assert_eq!(changes.changed().now_or_never(), Some(Ok(())));
    assert_eq!(state_store.read(|state| state.applied.revision()), Revision(3));
    assert_eq!(state_store.read(|state| state.identity.unwrap().cluster), ClusterId([7; 16]));
}

#[test]
fn checkpoint_restores_state_as_of_its_creation() {
    let state_store = StateStore::default();
    state_store.apply(position(3), &init()).unwrap();
    let checkpoint = state_store.checkpoint();
    let before = state_store.read(ClusterState::clone);
    let again = Envelope { request: RequestId([2; 16]), at: UnixMillis(6), by: None, command: delete("web") };
    state_store.apply(position(4), &encode_envelope(&again).unwrap()).unwrap();

    let restored = StateStore::default();
    restored.restore(&checkpoint()).unwrap();
    assert_eq!(restored.read(ClusterState::clone), before);
    assert_ne!(state_store.read(ClusterState::clone), before);
}

#[test]
fn unknown_command_halts_without_changing_state() {
    let state_store = StateStore::default();
    let mut newer = init();
    newer[1] = 99; // The version is the first field: its tag, then its value.
    for bytes in [newer.as_slice(), b"garbage", b""] {
        let halt = state_store.apply(position(3), bytes).unwrap_err();
        assert_eq!(halt.position, position(3));
    }
    assert_eq!(state_store.read(ClusterState::clone), ClusterState::default());
}

#[test]
fn unreadable_checkpoint_leaves_state_unchanged() {
    let state_store = StateStore::default();
    state_store.apply(position(3), &init()).unwrap();
    let before = state_store.read(ClusterState::clone);
    let newer =
        String::from_utf8(state_store.checkpoint()()).unwrap().replace("\"version\":1", "\"version\":2");
    for bytes in [newer.as_bytes(), b"{}", b""] {
        assert!(state_store.restore(bytes).is_err());
    }
    assert_eq!(state_store.read(ClusterState::clone), before);
}

#[test]
fn newer_checkpoint_format_is_reported_as_newer() {
    let error = StateStore::default().restore(br#"{"version":2,"tables":[]}"#).unwrap_err();
    assert!(
        error.reason.contains("format version 2, but this program reads version 1; a newer version"),
        "{error}"
    );
}

/// Applies commands that each change the digest. The one at index 4 names the VM `fourth`.
fn apply_sample_log(state_store: &StateStore, fourth: &str) {
    let command = |index: u64, vm: &str| {
        let mut request = [0; 16];
        request[15] = u8::try_from(index).unwrap();
        let command = delete(vm);
        encode_envelope(&Envelope { request: RequestId(request), at: UnixMillis(index), by: None, command })
            .unwrap()
    };
    state_store.apply(position(1), &init()).unwrap();
    for index in 2..=5 {
        let vm = if index == 4 { fourth } else { "web" };
        state_store.apply(position(index), &command(index, vm)).unwrap();
    }
}

fn check_digests(taken: StateDigest) -> Vec<u8> {
    let StateDigest { revision, machine_version, digest } = taken;
    let command = Command::CheckDigest { revision, digest, machine_version };
    encode_envelope(&Envelope { request: RequestId([8; 16]), at: UnixMillis(9), by: None, command }).unwrap()
}

#[test]
fn diverged_server_halts_at_digest_check() {
    let [leader, same, other] = ["web", "web", "db"].map(|fourth| {
        let state_store = StateStore::with_digest_interval(4);
        apply_sample_log(&state_store, fourth);
        state_store
    });
    let taken = leader.digests().borrow().unwrap();
    assert_eq!((taken.revision, taken.machine_version), (Revision(4), SUPPORTED_VERSIONS.newest));
    same.apply(position(6), &check_digests(taken)).unwrap();
    let halt = other.apply(position(6), &check_digests(taken)).unwrap_err();
    assert!(halt.reason.contains("at revision 4"), "{halt}");
    // A server without a digest for that entry, as after a restart, has nothing to compare.
    StateStore::default().apply(position(6), &check_digests(taken)).unwrap();
}

#[test]
fn digest_survives_checkpoint_restore() {
    let state_store = StateStore::default();
    apply_sample_log(&state_store, "web");
    let restored = StateStore::default();
    restored.restore(&state_store.checkpoint()()).unwrap();
    assert_eq!(restored.digest_now(), state_store.digest_now());
}
