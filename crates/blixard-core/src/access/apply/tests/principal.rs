//! The principal is recorded with each change, and does not affect it while there is no policy.

use blixard_model::{GenerationNumber, NodeId};

use crate::fixture::{Cluster, desired, spec, vm};
use crate::model::command::Command;
use crate::model::{ClusterState, Desired, EventKind, Principal};

const ALICE: Principal = Principal::User { node: NodeId(1), uid: 1000 };
const ROOT: Principal = Principal::User { node: NodeId(2), uid: 0 };

/// One user deployed `web`, the scheduler placed it, and another user stopped it.
fn asked() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.by = Some(ALICE);
    cluster.deploy("web", "a", spec(100));
    cluster.by = None;
    cluster.start_on("web", 1, 1);
    cluster.by = Some(ROOT);
    cluster.ok(desired("web", Desired::Stopped));
    cluster.by = None;
    cluster
}

#[test]
fn only_user_changes_record_principal() {
    let cluster = asked();
    assert_eq!(cluster.vm("web").generations[&GenerationNumber(1)].by, Some(ALICE));
    let by = |kind: fn(&EventKind) -> bool| {
        let found = cluster.state.events.iter().find(|event| kind(&event.kind)).unwrap();
        found.by
    };
    assert_eq!(by(|kind| matches!(kind, EventKind::GenerationAdded { .. })), Some(ALICE));
    assert_eq!(by(|kind| matches!(kind, EventKind::DesiredSet { .. })), Some(ROOT));
    assert_eq!(by(|kind| matches!(kind, EventKind::Placed { .. })), None);
    assert_eq!(by(|kind| matches!(kind, EventKind::PhaseReached { .. })), None);
}

#[test]
fn last_user_change_is_tracked_per_vm() {
    let mut cluster = asked();
    let last =
        |cluster: &Cluster, name: &str| cluster.state.last_request(&vm(name)).and_then(|event| event.by);
    assert_eq!(last(&cluster, "web"), Some(ROOT));
    cluster.by = Some(ALICE);
    cluster.deploy("db", "a", spec(100));
    assert_eq!((last(&cluster, "web"), last(&cluster, "db")), (Some(ROOT), Some(ALICE)));
    cluster.ok(Command::RestartVm { vm: vm("db") });
    assert_eq!(last(&cluster, "mail"), None);
}

#[test]
fn principal_does_not_affect_resulting_state() {
    let [one, other] = [ALICE, ROOT].map(|by| {
        let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
        cluster.by = Some(by);
        cluster.deploy("web", "a", spec(100));
        serde_json::to_value(&cluster.state).unwrap()
    });
    assert_ne!(one, other);
    assert_eq!(without_names(one), without_names(other));
}

#[test]
fn state_without_principals_is_read() {
    let cluster = asked();
    let old = without_names(serde_json::to_value(&cluster.state).unwrap());
    let read: ClusterState = serde_json::from_value(old).unwrap();
    assert!(read.events.iter().all(|event| event.by.is_none()));
    assert_eq!(read.vms.len(), cluster.state.vms.len());
}

/// A checkpoint with all principals removed.
fn without_names(mut value: serde_json::Value) -> serde_json::Value {
    match &mut value {
        serde_json::Value::Object(fields) => {
            fields.remove("by");
            for field in fields.values_mut() {
                *field = without_names(field.take());
            }
        }
        serde_json::Value::Array(items) => {
            for item in items {
                *item = without_names(item.take());
            }
        }
        _ => {}
    }
    value
}

#[test]
fn principal_is_shown_with_node_name() {
    let cluster = asked();
    let name = cluster.state.nodes[&NodeId(1)].name.clone();
    assert_eq!(ALICE.named(&cluster.state), format!("uid 1000 on {name}"));
    assert_eq!(Principal::User { node: NodeId(9), uid: 0 }.named(&cluster.state), "root on node 9");
    assert_eq!(Principal::TokenHolder.named(&cluster.state), "a machine with a token");
}
