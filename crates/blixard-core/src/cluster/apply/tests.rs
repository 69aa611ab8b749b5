//! Tokens, joining, certificates and removal.

mod admission;
mod conversion;
mod rotation;
mod version;

use std::assert_matches;

use blixard_model::{CertificateSerial, NodeId, Revision, Sha256Hash};

use crate::apply::tests::{scene, without_log_fields};
use crate::fixture::{Cluster, desired, discard, facts, place, report, session, spec, vm};
use crate::model::command::{AdmitNode, Command, MembershipCommand, Outcome};
use crate::model::rejection::{MembershipRejection as Refused, Rejection};
use crate::model::{
    CERTIFICATES_KEPT, Desired, EVENTS_KEPT, Fence, PeerStatus, Role, TOKEN_REMEMBERED_MS, TOKEN_TTL_MAX_MS,
    TOKENS_MAX, VmReport,
};
use crate::time::UnixMillis;

const TTL_MS: u64 = 1000;

fn hash(text: &str) -> Sha256Hash {
    Sha256Hash::of(text.as_bytes())
}

fn authority() -> Command {
    Command::Membership(MembershipCommand::AdoptAuthority { fingerprint: hash("authority") })
}

fn token(secret: &str, roles: &[Role]) -> Command {
    let roles = roles.iter().copied().collect();
    let create = MembershipCommand::CreateToken { token: hash(secret), roles, ttl_ms: TTL_MS, name: None };
    Command::Membership(create)
}

fn admit(secret: &str, key: &str, name: &str, roles: &[Role]) -> Command {
    Command::Membership(MembershipCommand::AdmitNode(AdmitNode {
        token: hash(secret),
        key: hash(key),
        rejoins: None,
        name: name.parse().unwrap(),
        roles: roles.iter().copied().collect(),
        address: Some(format!("{name}:7440").parse().unwrap()),
    }))
}

fn remove(node: u64) -> Command {
    Command::Membership(MembershipCommand::RemoveNode { node: NodeId(node) })
}

fn forget(node: u64) -> Command {
    Command::Membership(MembershipCommand::ForgetNode { node: NodeId(node) })
}

fn certify(node: u64) -> Command {
    Command::Membership(MembershipCommand::CertifyNode { node: NodeId(node), shown: None })
}

/// [`scene`] with a certificate authority and a server token `t`.
fn joinable() -> Cluster {
    let mut cluster = scene();
    cluster.ok(authority());
    cluster.ok(token("t", &[Role::Server]));
    cluster
}

#[track_caller]
fn refused(cluster: &mut Cluster, command: Command, expected: &Refused) {
    let before = without_log_fields(cluster.state.clone());
    let shown = format!("{command:?}");
    assert_eq!(cluster.apply(command), Err(Rejection::Membership(expected.clone())), "{shown}");
    assert_eq!(without_log_fields(cluster.state.clone()), before, "{shown}");
}

#[track_caller]
fn certified(outcome: &Outcome) -> (u64, u64) {
    let Outcome::Certified { node, serial, .. } = outcome else { panic!("{outcome:?}") };
    (node.0, serial.0)
}

#[test]
fn token_admits_one_node_with_new_id() {
    let mut cluster = joinable();
    let joined = cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    assert_eq!(certified(&joined), (5, 1));
    let node = &cluster.state.nodes[&NodeId(5)];
    assert_eq!((node.name.as_str(), &node.roles), ("n5", &[Role::Server].into()));
    assert_eq!(node.address.as_ref().unwrap().as_str(), "n5:7440");
    assert_eq!(cluster.state.peer_status(NodeId(5), CertificateSerial(1)), PeerStatus::Member);
    refused(&mut cluster, admit("t", "another", "n6", &[Role::Server]), &Refused::TokenUsed);
}

#[test]
fn interrupted_join_resumes_with_new_certificate() {
    let mut cluster = joinable();
    cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    // Even if the token has expired since.
    cluster.at = UnixMillis(cluster.at.0 + TTL_MS + 1);
    assert_eq!(certified(&cluster.ok(admit("t", "k", "n5", &[Role::Server]))), (5, 2));
    assert_eq!(cluster.state.nodes.len(), 5);
    // But not once the node has been removed.
    cluster.ok(remove(5));
    cluster.ok(forget(5));
    refused(&mut cluster, admit("t", "k", "n5", &[Role::Server]), &Refused::TokenUsed);
}

#[test]
fn unknown_expired_or_insufficient_token_is_rejected() {
    let mut cluster = joinable();
    refused(&mut cluster, admit("x", "k", "n5", &[Role::Server]), &Refused::UnknownToken);
    let wanted = [Role::Server, Role::Builder].into();
    let allowed = [Role::Server].into();
    let narrow = Refused::TokenRoles { wanted, allowed };
    refused(&mut cluster, admit("t", "k", "n5", &[Role::Server, Role::Builder]), &narrow);
    let Command::Membership(MembershipCommand::AdmitNode(mut mute)) = admit("t", "k", "n5", &[Role::Server])
    else {
        unreachable!()
    };
    mute.address = None;
    let mute = Command::Membership(MembershipCommand::AdmitNode(mute));
    refused(&mut cluster, mute, &Refused::ServerWithoutAddress);
    let taken = cluster.apply(admit("t", "k", "n1", &[Role::Server]));
    assert_matches!(taken, Err(Rejection::NameTaken { .. }));
    cluster.at = UnixMillis(cluster.at.0 + TTL_MS + 1);
    refused(&mut cluster, admit("t", "k", "n5", &[Role::Server]), &Refused::TokenExpired);
}

#[test]
fn second_host_enables_fencing() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.ok(authority());
    assert_eq!(cluster.state.fencing.since, None);
    cluster.ok(token("h", &[Role::Server, Role::Host]));
    let id = certified(&cluster.ok(admit("h", "k", "n5", &[Role::Host]))).0;
    assert_eq!(cluster.state.fencing.since, Some(cluster.state.applied.revision()));
    assert_eq!(cluster.state.nodes[&NodeId(id)].fence, Fence::Armed);
    cluster.ok(session(id, 1, facts(1000)));
    cluster.deploy("web", "a", spec(100));
    let placed = cluster.apply(place("web", id, 1));
    assert_matches!(placed, Err(Rejection::BesideUnfenced { .. }));
}

#[test]
fn tokens_are_limited_and_pruned_after_expiry() {
    let mut cluster = scene();
    refused(&mut cluster, token("t", &[Role::Server]), &Refused::NoAuthority);
    cluster.ok(authority());
    refused(&mut cluster, token("t", &[]), &Refused::TokenWithoutRoles);
    for ttl_ms in [0, TOKEN_TTL_MAX_MS + 1] {
        let roles = [Role::Server].into();
        let token = MembershipCommand::CreateToken { token: hash("t"), roles, ttl_ms, name: None };
        refused(&mut cluster, Command::Membership(token), &Refused::TokenLifetime { ttl_ms });
    }
    for number in 0..TOKENS_MAX {
        cluster.ok(token(&number.to_string(), &[Role::Server]));
    }
    refused(&mut cluster, token("0", &[Role::Server]), &Refused::TokenKnown);
    refused(&mut cluster, token("t", &[Role::Server]), &Refused::TooManyTokens);
    cluster.ok(admit("0", "k", "n5", &[Role::Server]));
    cluster.at = UnixMillis(cluster.at.0 + TTL_MS + 1);
    cluster.ok(token("t", &[Role::Server]));
    assert_eq!(cluster.state.registry.tokens.len(), 2, "the used token is kept for retries");
    cluster.at = UnixMillis(cluster.at.0 + TOKEN_REMEMBERED_MS);
    cluster.ok(token("u", &[Role::Server]));
    assert_eq!(cluster.state.registry.tokens.len(), 1);
}

#[test]
fn cluster_has_one_certificate_authority() {
    let mut cluster = joinable();
    assert_eq!(cluster.ok(authority()), Outcome::Unchanged);
    let other = MembershipCommand::AdoptAuthority { fingerprint: hash("other") };
    refused(&mut cluster, Command::Membership(other), &Refused::OtherAuthority);
    refused(&mut scene(), certify(1), &Refused::NoAuthority);
}

#[test]
fn presented_certificate_survives_lost_renewals() {
    let mut cluster = joinable();
    cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    let renew =
        |shown| MembershipCommand::CertifyNode { node: NodeId(5), shown: Some(CertificateSerial(shown)) };
    let counts = |cluster: &Cluster| {
        let kept = cluster.state.nodes[&NodeId(5)].certificates.iter();
        kept.map(|serial| serial.0).collect::<Vec<_>>()
    };
    for kept in [[1, 2], [1, 3], [1, 4]] {
        cluster.ok(Command::Membership(renew(1)));
        assert_eq!(counts(&cluster), kept);
    }
    // The fourth certificate has reached the node.
    cluster.ok(Command::Membership(renew(4)));
    assert_eq!(counts(&cluster), [4, 5]);
    // Presenting an invalid certificate does not keep it.
    cluster.ok(Command::Membership(renew(2)));
    assert_eq!(counts(&cluster), [5, 6]);
}

#[test]
fn certificate_is_valid_until_replaced_or_removed() {
    let mut cluster = joinable();
    cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    let peer_status =
        |cluster: &Cluster, serial| cluster.state.peer_status(NodeId(5), CertificateSerial(serial));
    for serial in 2..=3 {
        assert_eq!(certified(&cluster.ok(certify(5))), (5, serial));
    }
    assert_eq!(cluster.state.nodes[&NodeId(5)].certificates.len(), CERTIFICATES_KEPT);
    assert_eq!(
        [1, 2, 3, 4].map(|serial| peer_status(&cluster, serial)),
        [PeerStatus::Replaced, PeerStatus::Member, PeerStatus::Member, PeerStatus::Newer]
    );
    let unknown = cluster.state.peer_status(NodeId(6), CertificateSerial(4));
    assert_eq!(unknown, PeerStatus::Newer, "it joined after this copy of the state");
    cluster.ok(remove(5));
    assert_eq!(peer_status(&cluster, 3), PeerStatus::Member, "it must leave the Raft group first");
    cluster.ok(forget(5));
    assert_eq!([3, 4].map(|serial| peer_status(&cluster, serial)), [PeerStatus::Removed; 2]);
    assert_eq!(cluster.state.registry.removed.back().unwrap().node, NodeId(5));
}

#[test]
fn removal_rejects_last_server_and_busy_host() {
    let mut cluster = joinable();
    refused(&mut cluster, remove(3), &Refused::LastServer { name: "n3".parse().unwrap() });
    cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    refused(&mut cluster, remove(1), &Refused::HostsVms { name: "n1".parse().unwrap(), vms: 2 });
    refused(&mut cluster, forget(5), &Refused::NotLeaving { name: "n5".parse().unwrap() });
    cluster.ok(remove(3));
    assert_eq!(cluster.ok(remove(3)), Outcome::Unchanged);
    refused(&mut cluster, remove(5), &Refused::LastServer { name: "n5".parse().unwrap() });
    assert_eq!(cluster.apply(remove(9)), Err(Rejection::UnknownNode { node: NodeId(9) }));
}

#[test]
fn leaving_node_accepts_no_placements() {
    let mut cluster = joinable();
    cluster.ok(remove(2));
    refused(&mut cluster, place("idle", 2, 1), &Refused::Leaving { name: "n2".parse().unwrap() });
    cluster.ok(place("idle", 1, 1));
}

#[test]
fn file_deletion_does_not_wait_for_removed_node() {
    for ask_after in [false, true] {
        let mut cluster = joinable();
        cluster.ok(place("idle", 2, 1));
        cluster.ok(desired("idle", Desired::Stopped));
        cluster.ok(report(2, "idle", 1, VmReport::Stopped));
        cluster.ok(remove(2));
        if !ask_after {
            cluster.ok(discard("idle"));
            assert!(cluster.state.vms.contains_key(&vm("idle")), "its files are there");
        }
        cluster.ok(forget(2));
        if ask_after {
            cluster.ok(discard("idle"));
        }
        assert!(!cluster.state.vms.contains_key(&vm("idle")), "asked after: {ask_after}");
    }
}

#[test]
fn node_id_is_never_reused() {
    let mut cluster = joinable();
    cluster.ok(admit("t", "k", "n5", &[Role::Server]));
    cluster.ok(remove(5));
    cluster.ok(forget(5));
    cluster.ok(token("u", &[Role::Server]));
    // The name may be reused.
    assert_eq!(certified(&cluster.ok(admit("u", "k", "n5", &[Role::Server]))), (6, 2));
}

#[test]
fn events_resume_without_gap_or_report_compaction() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.deploy("web", "a", spec(1));
    let all = cluster.state.events_after(Revision(0)).unwrap().count();
    assert_eq!(all, cluster.state.events.iter().count());
    for round in 0..EVENTS_KEPT + 5 {
        let wanted = [Desired::Stopped, Desired::Running][round % 2];
        cluster.ok(desired("web", wanted));
    }
    let oldest = cluster.state.events_forgotten;
    assert!(oldest > Revision(0));
    let kept: Vec<_> = cluster.state.events_after(oldest).unwrap().collect();
    assert_eq!(kept.len(), EVENTS_KEPT);
    assert_eq!(kept[0].revision, oldest.next());
    let gone = cluster.state.events_after(Revision(oldest.0 - 1)).map(Iterator::count);
    assert_eq!(gone, Err(crate::model::Compacted { oldest }));
    let now = Revision(cluster.index);
    assert_eq!(cluster.state.events_after(now).unwrap().count(), 0);
}

#[test]
fn revoked_token_admits_no_node() {
    let revoke = || Command::Membership(MembershipCommand::RevokeToken { token: hash("t") });
    let mut cluster = joinable();
    cluster.ok(revoke());
    refused(&mut cluster, admit("t", "key", "new", &[Role::Server]), &Refused::UnknownToken);
    refused(&mut cluster, revoke(), &Refused::UnknownToken);
}
