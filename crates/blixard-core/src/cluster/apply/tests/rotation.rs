//! Rotation of the certificate authority.

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::model::RotationPhase;
use crate::model::command::RotationReport;

/// The nodes that have certificates.
const SERVERS: [u64; 3] = [5, 6, 7];

fn begin(root: &str, restart: bool) -> Command {
    Command::Membership(MembershipCommand::BeginRotation { root: root.into(), origin: NodeId(5), restart })
}

fn report(node: u64, report: RotationReport) -> Command {
    let node = NodeId(node);
    let fingerprint = hash("new");
    Command::Membership(MembershipCommand::ReportRotation { node, fingerprint, report })
}

fn trusts(node: u64, key: &str) -> Command {
    report(node, RotationReport::Trusts { key: hash(key), shown: CertificateSerial(node - 4) })
}

fn phase(cluster: &Cluster) -> Option<RotationPhase> {
    cluster.state.registry.rotation.as_ref().map(|rotation| rotation.phase)
}

/// Three servers with certificates, and the unused token `t`.
fn servers() -> Cluster {
    let mut cluster = joinable();
    cluster.state.machine_version = StateMachineVersion::V9;
    for name in ["a", "b", "c"] {
        cluster.ok(token(name, &[Role::Server]));
        cluster.ok(admit(name, name, name, &[Role::Server]));
    }
    cluster
}

/// A rotation in which every server has been allocated a new certificate.
fn issuing() -> Cluster {
    let mut cluster = servers();
    cluster.ok(begin("new", false));
    for node in [SERVERS, SERVERS].concat() {
        cluster.ok(trusts(node, "key"));
    }
    cluster
}

#[test]
fn each_phase_waits_for_every_node() {
    let mut cluster = issuing();
    for (step, during) in
        [(RotationReport::Switched, RotationPhase::Issue), (RotationReport::Retired, RotationPhase::Retire)]
    {
        for node in SERVERS {
            assert_eq!(phase(&cluster), Some(during));
            assert_eq!(cluster.state.registry.authority, Some(hash("authority")));
            cluster.ok(report(node, step));
        }
    }
    assert_eq!((phase(&cluster), cluster.state.registry.authority), (None, Some(hash("new"))));
    refused(&mut cluster, admit("t", "d", "d", &[Role::Server]), &Refused::UnknownToken);
}

#[test]
fn report_cannot_skip_phase() {
    let mut cluster = servers();
    refused(&mut cluster, trusts(5, "key"), &Refused::RotationMismatch);
    cluster.ok(begin("new", false));
    cluster.ok(trusts(5, "key"));
    for early in [RotationReport::Switched, RotationReport::Retired] {
        refused(&mut cluster, report(5, early), &Refused::RotationMismatch);
    }
}

#[test]
fn repeated_request_keeps_its_serial() {
    let mut cluster = issuing();
    assert_eq!(cluster.apply(trusts(5, "key")), Ok(Outcome::Unchanged));
    assert_eq!(cluster.state.nodes[&NodeId(5)].certificates, [1, 4].map(CertificateSerial));
}

#[test]
fn second_key_for_node_stops_rotation() {
    let mut cluster = issuing();
    cluster.ok(trusts(6, "another key"));
    for node in SERVERS {
        cluster.ok(report(node, RotationReport::Switched));
    }
    assert_eq!(phase(&cluster), Some(RotationPhase::Issue));
    assert_eq!(cluster.state.rotation_waits_for(), [NodeId(6)]);
}

#[test]
fn nothing_is_issued_while_nodes_switch() {
    let mut cluster = issuing();
    refused(&mut cluster, begin("newer", false), &Refused::RotationInProgress);
    for _ in 0..2 {
        for command in [token("u", &[Role::Host]), admit("t", "d", "d", &[Role::Server]), certify(5)] {
            refused(&mut cluster, command, &Refused::RotationInProgress);
        }
        cluster.ok(begin("newer", true));
    }
    refused(&mut cluster, trusts(5, "key"), &Refused::RotationMismatch);
}

#[test]
fn removing_unreachable_node_unblocks_rotation() {
    let mut cluster = servers();
    for command in [begin("new", false), trusts(5, "key"), trusts(6, "key"), remove(7)] {
        cluster.ok(command);
    }
    assert_eq!(phase(&cluster), Some(RotationPhase::Trust));
    cluster.ok(forget(7));
    assert_eq!(phase(&cluster), Some(RotationPhase::Issue));
}

#[test]
fn removing_server_with_new_key_stops_rotation() {
    let mut cluster = issuing();
    for command in
        [report(5, RotationReport::Switched), report(6, RotationReport::Switched), remove(7), forget(7)]
    {
        cluster.ok(command);
    }
    assert_eq!(phase(&cluster), Some(RotationPhase::Issue));
    assert!(cluster.state.registry.rotation.as_ref().unwrap().exposed);
}

#[test]
fn removing_server_revokes_unused_tokens_since_version_9() {
    for (version, kept) in [(StateMachineVersion::V1, true), (StateMachineVersion::V9, false)] {
        let mut cluster = servers();
        cluster.state.machine_version = version;
        cluster.ok(remove(7));
        cluster.ok(forget(7));
        let tokens = &cluster.state.registry.tokens;
        assert_eq!((tokens.contains_key(&hash("t")), tokens.contains_key(&hash("a"))), (kept, true));
    }
}
