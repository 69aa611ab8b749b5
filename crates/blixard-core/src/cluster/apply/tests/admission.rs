//! Names that the policy reserves, labels that it fixes, and the return of a node after a recovery.

use blixard_model::definition::VolumeKind;
use blixard_model::{Definition, NodeId, Sha256Hash};

use crate::access::changes::policy_warnings;
use crate::access::state::Policy;
use crate::cluster::state::version::StateMachineVersion;
use crate::fixture::{Cluster, begin_incarnation, facts, keep_spec, policy, register, session, volume};
use crate::model::Role;
use crate::model::command::{AdmitNode, Command, FenceCommand, MembershipCommand};

const POLICY: &str = r#"{
    "users": { "alice": { "admin": true, "logins": ["root@office"] } },
    "nodes": { "n2": { "labels": { "zone": "dmz" } }, "vault": { "labels": { "trust": "high" } } }
}"#;

fn cluster() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 4096), (2, 4096)]);
    cluster.ok(register(1, &[Role::Server, Role::Host]));
    cluster.state.machine_version = StateMachineVersion::V10;
    cluster.ok(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash([1; 32]) }));
    cluster
}

/// Creates a token, and joins with it. Returns the refusal.
fn join(cluster: &mut Cluster, token_name: Option<&str>, name: &str, rejoins: Option<u64>) -> Option<String> {
    let token = Sha256Hash::of(&cluster.state.applied.index.to_be_bytes());
    let roles = [Role::Host];
    let allowed = token_name.map(|name| name.parse().unwrap());
    let create = MembershipCommand::CreateToken { token, roles: roles.into(), ttl_ms: 60_000, name: allowed };
    cluster.ok(Command::Membership(create));
    let name = name.parse().unwrap();
    let rejoins = rejoins.map(NodeId);
    let admit = AdmitNode { token, key: token, name, roles: roles.into(), address: None, rejoins };
    let result = cluster.apply(Command::Membership(MembershipCommand::AdmitNode(admit)));
    result.err().map(|error| error.to_string())
}

#[test]
fn name_in_the_policy_needs_a_token_for_it() {
    let mut cluster = cluster();
    cluster.ok(policy(POLICY));
    for name in ["office", "vault"] {
        assert!(join(&mut cluster, None, name, None).unwrap().contains("needs a join token for that name"));
        assert!(join(&mut cluster, Some("other"), name, None).unwrap().contains("is for the node other"));
        assert_eq!(join(&mut cluster, Some(name), name, None), None);
    }
    assert_eq!(join(&mut cluster, None, "plain", None), None);
    let (_, vault) = cluster.state.node_by_name(&"vault".parse().unwrap()).unwrap();
    assert_eq!(vault.label("trust"), Some("high"));
}

#[test]
fn node_cannot_take_or_leave_a_name_of_the_policy() {
    let policy = Policy::parse(POLICY).unwrap();
    let allows = |from: &str, to: &str| policy.allows_rename(&from.parse().unwrap(), &to.parse().unwrap());
    assert!(allows("n1", "n9") && allows("office", "n9") && allows("n2", "n2"));
    assert!(!allows("n1", "office") && !allows("n1", "vault") && !allows("n2", "n9"));
}

#[test]
fn policy_replaces_own_labels_with_its_keys() {
    let mut cluster = cluster();
    let mut claimed = facts(4096);
    let claimed_labels = [("zone", "safe"), ("trust", "high"), ("disk", "ssd")];
    claimed.policy.labels = claimed_labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    cluster.ok(session(2, 2, claimed));
    let labels = |cluster: &Cluster| {
        claimed_labels.map(|(key, _)| cluster.state.nodes[&NodeId(2)].label(key).unwrap_or("-").to_owned())
    };
    let warnings = policy_warnings(&cluster.state, &Policy::parse(POLICY).unwrap());
    assert!(
        warnings.iter().any(|warning| warning.starts_with("node n2 loses its label trust")),
        "{warnings:?}"
    );
    cluster.ok(policy(POLICY));
    assert_eq!(labels(&cluster), ["dmz", "-", "ssd"]);
    assert_eq!(cluster.state.nodes[&NodeId(2)].labels().count(), 2);
    cluster.ok(policy("{}"));
    assert_eq!(labels(&cluster), ["safe", "high", "ssd"]);
}

#[test]
fn invalid_fixed_label_is_refused() {
    for key in ["", "blixard/node", "a\\nb"] {
        let error =
            Policy::parse(&format!(r#"{{ "nodes": {{ "n1": {{ "labels": {{ "{key}": "x" }} }} }} }}"#));
        assert_eq!(error.unwrap_err().key, "blixard.cluster.nodes.n1.labels");
    }
}

#[test]
fn cut_off_node_rejoins_with_its_id_and_volumes() {
    let mut cluster = cluster();
    cluster.deploy_running(
        "db",
        2,
        Definition { disks: vec![volume("data", 10, VolumeKind::Local)], ..keep_spec(64) },
    );
    assert!(join(&mut cluster, Some("n2"), "n2", Some(2)).unwrap().contains("no recovery has cut off"));

    cluster.ok(begin_incarnation(9, Some(1)));
    let volumes = cluster.state.volumes.clone();
    for (token_name, name, rejoins, refusal) in [
        (None, "n2", Some(2), "only with a join token for its name"),
        (Some("n2"), "n2", None, "already used"),
        (Some("n3"), "n3", Some(2), "knows this machine as n2"),
        (Some("n2"), "n2", Some(7), "already used"),
    ] {
        assert!(join(&mut cluster, token_name, name, rejoins).unwrap().contains(refusal), "{refusal}");
    }
    assert_eq!(cluster.vm("db").run.host(), Some(NodeId(2)));
    assert_eq!(join(&mut cluster, Some("n2"), "n2", Some(2)), None);
    assert!(!cluster.state.is_cut_off(&cluster.state.nodes[&NodeId(2)]));
    assert_eq!((cluster.vm("db").run.host(), &cluster.state.volumes), (None, &volumes));
}

#[test]
fn wait_after_a_recovery_ends_when_every_node_has_rejoined_or_is_off() {
    let mut cluster = cluster();
    cluster.state.machine_version = StateMachineVersion::V13;
    assert_eq!(join(&mut cluster, Some("n3"), "n3", None), None);
    let (third, _) = cluster.state.node_by_name(&"n3".parse().unwrap()).unwrap();
    cluster.ok(begin_incarnation(9, Some(1)));
    assert_eq!(join(&mut cluster, Some("n2"), "n2", Some(2)), None);
    assert_eq!(cluster.state.fencing.quarantine, crate::model::Quarantine::Waiting);
    cluster.ok(Command::Fence(FenceCommand::DeclareLost { node: third }));
    assert_eq!(cluster.state.fencing.quarantine, crate::model::Quarantine::Over);
}
