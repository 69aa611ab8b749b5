//! Rotations of the cluster key and of the API's key.

use blixard_model::{Definition, Incarnation, NodeId, SecretId, Sha256Hash};

use crate::access::state::UserName;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{Cluster, place, register, spec};
use crate::model::command::{
    AccessCommand, Command, FenceCommand, MembershipCommand, Outcome, SecretCommand,
};
use crate::model::rejection::{Rejection, SecretRejection};
use crate::model::{KeyPurpose, Restart, Role, Secret};

const fn key(number: u8) -> Sha256Hash {
    Sha256Hash([number; 32])
}

fn id() -> SecretId {
    "password".parse().unwrap()
}

const fn rotate(number: u8) -> Command {
    Command::Secret(SecretCommand::RotateKey { fingerprint: key(number) })
}

const fn rotate_api(number: u8) -> Command {
    Command::Secret(SecretCommand::RotateApiKey { fingerprint: key(number) })
}

fn set(ciphertext: &str, number: u8) -> Command {
    let id = id();
    let ciphertext = ciphertext.to_owned();
    Command::Secret(match number {
        1 => SecretCommand::Set { id, ciphertext },
        _ => SecretCommand::SetWithKey { id, ciphertext, key: key(number) },
    })
}

fn reencrypt(ciphertext: &str, number: u8) -> Command {
    Command::Secret(SecretCommand::Reencrypt {
        id: id(),
        ciphertext: ciphertext.to_owned(),
        key: key(number),
    })
}

/// The servers n2 and n3, the key 1, an API token, and a VM on n1 that uses a secret.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let hash = key(9);
    let user = UserName::ADMIN;
    for command in [
        register(2, &[Role::Server]),
        register(3, &[Role::Server]),
        Command::Membership(MembershipCommand::AdoptAuthority { fingerprint: key(8) }),
        Command::Secret(SecretCommand::AdoptKey { fingerprint: key(1) }),
        Command::Access(AccessCommand::CreateToken { hash, user, ttl_ms: 1000, note: String::new() }),
        set("under 1", 1),
    ] {
        cluster.ok(command);
    }
    cluster.deploy("web", "a", Definition { secrets: vec!["password".to_owned()], ..spec(64) });
    cluster.ok(place("web", 1, 1));
    cluster
}

fn stored(cluster: &Cluster) -> Secret {
    cluster.state.secrets.values[&id()].clone()
}

fn keys(cluster: &Cluster) -> [u8; 3] {
    [KeyPurpose::Secrets, KeyPurpose::HostKeys, KeyPurpose::Api]
        .map(|purpose| cluster.state.secrets.key_for(purpose).unwrap().0[0])
}

#[track_caller]
fn assert_refused(cluster: &mut Cluster, commands: &[Command], expected: SecretRejection) {
    let before = cluster.state.secrets.clone();
    let expected = Err(Rejection::from(expected));
    for command in commands {
        assert_eq!(cluster.apply(command.clone()), expected, "{command:?}");
    }
    assert_eq!(cluster.state.secrets, before);
}

#[test]
fn reencryption_changes_only_the_ciphertext() {
    let mut cluster = cluster();
    let before = stored(&cluster);
    cluster.ok(rotate(2));
    cluster.ok(reencrypt("under 2", 2));
    assert_eq!(stored(&cluster), Secret { ciphertext: "under 2".to_owned(), ..before });
    assert_eq!(cluster.vm("web").restart, Restart::No);
    assert_eq!((keys(&cluster), cluster.state.access.tokens.len()), ([2, 1, 1], 1));
}

#[test]
fn key_stays_in_use_until_its_secrets_are_reencrypted() {
    let mut cluster = cluster();
    for command in [rotate(2), reencrypt("under 2", 2), rotate(3), rotate(4)] {
        cluster.ok(command);
    }
    assert_eq!(cluster.state.keys_in_use(), [1, 2, 4].map(key).into());
    cluster.ok(reencrypt("under 4", 4));
    assert_eq!(cluster.state.keys_in_use(), [1, 4].map(key).into());
    assert_eq!(keys(&cluster), [4, 1, 1]);
}

#[test]
fn ciphertext_of_a_replaced_key_is_rejected() {
    let mut cluster = cluster();
    cluster.ok(rotate(2));
    cluster.ok(rotate(3));
    let late = [set("late", 1), set("late", 2), reencrypt("late", 2)];
    assert_refused(&mut cluster, &late, SecretRejection::KeyChanged { id: id() });
}

#[test]
fn late_reencryption_keeps_a_newer_value() {
    let mut cluster = cluster();
    cluster.ok(rotate(2));
    cluster.ok(set("newer", 2));
    assert_eq!(cluster.ok(reencrypt("older", 2)), Outcome::Unchanged);
    assert_eq!(stored(&cluster).ciphertext, "newer");
}

#[test]
fn api_rotation_revokes_tokens_and_keeps_other_keys() {
    let mut cluster = cluster();
    cluster.ok(rotate_api(5));
    assert_eq!((keys(&cluster), cluster.state.access.tokens.len()), ([1, 1, 5], 0));
    cluster.ok(rotate(2));
    assert_eq!(keys(&cluster), [2, 1, 5]);
}

#[test]
fn rotations_need_version_10() {
    let mut cluster = cluster();
    cluster.state.machine_version = StateMachineVersion::V9;
    let commands = [rotate(2), rotate_api(2), set("new", 2), reencrypt("new", 1)];
    assert_refused(&mut cluster, &commands, SecretRejection::RotationUnsupported);
}

#[test]
fn removed_server_blocks_rotations_until_the_ca_is_replaced() {
    let mut cluster = cluster();
    let node = NodeId(3);
    let rotations = [rotate(2), rotate_api(2)];
    cluster.ok(Command::Membership(MembershipCommand::RemoveNode { node }));
    assert_refused(&mut cluster, &rotations, SecretRejection::ServerLeaving { name: "n3".parse().unwrap() });
    cluster.ok(Command::Membership(MembershipCommand::ForgetNode { node }));
    assert_refused(&mut cluster, &rotations, SecretRejection::AuthorityExposed);
    let begin = MembershipCommand::BeginRotation { root: vec![1], origin: NodeId(2), restart: false };
    cluster.ok(Command::Membership(begin));
    assert_refused(&mut cluster, &rotations, SecretRejection::AuthorityRotating);
}

#[test]
fn server_that_a_recovery_cuts_off_blocks_rotations() {
    let mut cluster = cluster();
    let begin = FenceCommand::BeginIncarnation { incarnation: Incarnation(9), survivor: Some(NodeId(2)) };
    cluster.ok(Command::Fence(begin));
    assert_refused(&mut cluster, &[rotate(2), rotate_api(2)], SecretRejection::AuthorityExposed);
}
