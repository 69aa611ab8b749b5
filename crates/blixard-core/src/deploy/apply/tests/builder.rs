//! Only a builder's signature authorises a closure.

use std::assert_matches;

use blixard_model::{DeploymentId, NodeId};
use ed25519_dalek::{Signer as _, SigningKey};

use crate::apply::tests::{deploy_of, host_failure};
use crate::deploy::state::signature::{BuilderSignature, NodeKey, statement};
use crate::fixture::{Cluster, closure, definition, register, spec};
use crate::model::Role;
use crate::model::command::{Command, Deploy, Outcome, VmChange};
use crate::model::rejection::Rejection;

const BUILDER: NodeId = NodeId(1);
const HOST: NodeId = NodeId(2);

fn secret(node: NodeId) -> SigningKey {
    SigningKey::from_bytes(&[u8::try_from(node.0).unwrap(); 32])
}

fn set_key(node: NodeId) -> Command {
    Command::SetNodeKey { node, key: NodeKey(secret(node).verifying_key().to_bytes()) }
}

/// A builder and a host, both with known keys.
fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.ok(register(1, &[Role::Builder, Role::Server]));
    cluster.ok(register(2, &[Role::Host]));
    cluster.ok(set_key(BUILDER));
    cluster.ok(set_key(HOST));
    cluster
}

fn signed(by: NodeId) -> Deploy {
    signed_as(by, DeploymentId([7; 16]))
}

fn signed_as(by: NodeId, deployment: DeploymentId) -> Deploy {
    let vms = vec![definition("web", "a", spec(100)), definition("db", "b", spec(100))];
    let signature = secret(by).sign(&statement(deployment, &vms)).to_bytes();
    Deploy { deployment, builder: Some(BuilderSignature { node: by, signature }), ..deploy_of(vms) }
}

#[test]
fn signed_deployment_is_accepted_and_records_builder() {
    let mut cluster = cluster();
    cluster.ok(Command::Deploy(signed(BUILDER)));
    assert_eq!(cluster.vm("web").target_generation().unwrap().builder, Some(BUILDER));
}

#[test]
fn deployment_without_builder_signature_is_rejected() {
    let mut cluster = cluster();
    let unsigned = Deploy { builder: None, ..signed(BUILDER) };
    assert_eq!(cluster.apply(Command::Deploy(unsigned)), Err(Rejection::NotSigned));
    let by_host = Command::Deploy(signed(HOST));
    assert_eq!(cluster.apply(by_host), Err(Rejection::NotABuilder { node: HOST }));
    let mut forged = signed(HOST);
    forged.builder.as_mut().unwrap().node = BUILDER;
    assert_eq!(cluster.apply(Command::Deploy(forged)), Err(Rejection::BadSignature { node: BUILDER }));
    let mut stranger = signed(BUILDER);
    stranger.builder.as_mut().unwrap().node = NodeId(9);
    assert_eq!(cluster.apply(Command::Deploy(stranger)), Err(Rejection::UnknownNode { node: NodeId(9) }));
    assert!(cluster.state.vms.is_empty());
}

#[test]
fn change_after_signing_is_rejected() {
    let changes: [fn(&mut Deploy); 8] = [
        |deploy| deploy.deployment = DeploymentId([8; 16]),
        |deploy| deploy.vms[0].closure = closure("c"),
        |deploy| deploy.vms[0].closure.closure_digest.0[0] ^= 1,
        |deploy| deploy.vms[0].closure.nar_size += 1,
        |deploy| deploy.vms[0].drv = deploy.vms[1].drv.clone(),
        |deploy| deploy.vms[0].vm = "other".parse().unwrap(),
        |deploy| drop(deploy.vms.pop()),
        |deploy| deploy.builder.as_mut().unwrap().signature[5] ^= 1,
    ];
    for (at, change) in changes.into_iter().enumerate() {
        let mut deploy = signed(BUILDER);
        change(&mut deploy);
        let refused = cluster().apply(Command::Deploy(deploy));
        assert_eq!(refused, Err(Rejection::BadSignature { node: BUILDER }), "change {at}");
    }
}

#[test]
fn new_node_key_replaces_old_one() {
    let mut cluster = cluster();
    assert_matches!(cluster.ok(set_key(BUILDER)), Outcome::Unchanged);
    let unknown = Command::SetNodeKey { node: NodeId(9), key: NodeKey([1; 32]) };
    assert_eq!(cluster.apply(unknown), Err(Rejection::UnknownNode { node: NodeId(9) }));
    cluster.ok(Command::SetNodeKey { node: BUILDER, key: NodeKey(secret(HOST).verifying_key().to_bytes()) });
    let old = cluster.apply(Command::Deploy(signed(BUILDER)));
    assert_eq!(old, Err(Rejection::BadSignature { node: BUILDER }));
    // A node that is registered again keeps its key.
    cluster.ok(set_key(BUILDER));
    cluster.ok(register(1, &[Role::Builder, Role::Server]));
    cluster.ok(Command::Deploy(signed(BUILDER)));
}

#[test]
fn unsigned_deployment_is_accepted_before_first_key() {
    let mut cluster = Cluster::with_hosts(&[]);
    cluster.ok(register(1, &[Role::Builder]));
    let unsigned = Deploy { builder: None, ..signed(BUILDER) };
    cluster.ok(Command::Deploy(unsigned));
}

#[test]
fn rebuild_updates_builder_without_new_generation() {
    let mut cluster = cluster();
    cluster.ok(Command::Deploy(signed(BUILDER)));
    cluster.ok(register(2, &[Role::Host, Role::Builder]));
    let again = signed_as(HOST, DeploymentId([8; 16]));
    let Outcome::Deployed { vms, .. } = cluster.ok(Command::Deploy(again)) else { panic!() };
    assert!(vms.iter().all(|vm| vm.change == VmChange::Unchanged), "{vms:?}");
    let web = cluster.vm("web").target_generation().unwrap();
    assert_eq!((web.builder, web.deployment), (Some(HOST), DeploymentId([8; 16])));
    // The builder's GC root is named after the deployment that created it, so that ID stays.
    cluster.ok(Command::Deploy(signed_as(HOST, DeploymentId([9; 16]))));
    assert_eq!(cluster.vm("web").target_generation().unwrap().deployment, DeploymentId([8; 16]));
}

#[test]
fn unchanged_deployment_clears_fetch_failure_from_version_3() {
    use crate::cluster::state::version::StateMachineVersion;
    use crate::fixture::{facts, place, report, session};
    use crate::model::{Run, Unplaced};
    for (version, cleared) in [(StateMachineVersion::V1, false), (StateMachineVersion::V9, true)] {
        let mut cluster = cluster();
        cluster.state.machine_version = version;
        cluster.ok(session(2, 1, facts(4096)));
        cluster.ok(Command::Deploy(signed(BUILDER)));
        cluster.ok(place("web", 2, 1));
        cluster.ok(report(2, "web", 1, host_failure(1, "no other node has the closure")));
        cluster.ok(Command::Deploy(signed(BUILDER)));
        let failed = matches!(cluster.vm("web").run, Run::Unplaced { why: Unplaced::Failed { .. } });
        assert_eq!((!failed, cluster.vm("web").tries() == 0), (cleared, cleared), "{version}");
    }
}
