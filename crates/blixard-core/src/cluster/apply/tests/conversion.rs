//! The switch to version 13 converts the stored specs.

use blixard_model::{Definition, NodeId};
use serde_json::json;

use crate::cluster::state::version::StateMachineVersion;
use crate::fencing::assignment::assignments_of;
use crate::fixture::{Cluster, facts, register, session};
use crate::model::command::{Command, Outcome, VmChange};
use crate::model::{ClusterState, Role};

fn with_typed_fields() -> Definition {
    let written = json!({
        "schema": 1, "resources": { "vcpus": 1, "memoryMib": 64 }, "agent": { "transport": "serial" },
        "update": { "strategy": "switch" },
        "shares": [{ "tag": "data", "source": "data", "protocol": "9p" }],
        "labels": { "blixard/boot.kernel": "0123", "blixard/no-qmp": "true" },
    });
    Definition { forced_restarts: 2, ..Definition::parse(&written).unwrap().spec() }
}

fn running_at_version_12() -> Cluster {
    let mut cluster = Cluster::at_version(StateMachineVersion::V12);
    cluster.ok(register(1, &[Role::Server, Role::Host]));
    cluster.ok(session(1, 1, facts(1024)));
    cluster.arm();
    cluster.deploy_running("web", 1, with_typed_fields());
    cluster
}

fn switch(cluster: &mut Cluster) {
    cluster.ok(Command::AnnounceVersion { node: NodeId(1), newest: StateMachineVersion::V13 });
}

#[test]
fn converted_specs_have_no_labels_or_slashes() {
    let mut cluster = running_at_version_12();
    for is_converted in [false, true] {
        let specs = json!(cluster.state.specs).to_string();
        for encoding in ["blixard/switch", "blixard/boot.restarts", "blixard/no-qmp", "data/"] {
            assert_eq!(specs.contains(encoding), !is_converted, "{encoding}: {specs}");
        }
        let restored: ClusterState =
            serde_json::from_str(&serde_json::to_string(&cluster.state).unwrap()).unwrap();
        assert_eq!(restored.specs, cluster.state.specs);
        switch(&mut cluster);
    }
}

#[test]
fn conversion_and_redeployment_restart_nothing() {
    let mut cluster = running_at_version_12();
    let before = assignments_of(&cluster.state, NodeId(1)).assignments;
    switch(&mut cluster);
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "a", with_typed_fields()) else { panic!() };
    assert_eq!(vms[0].change, VmChange::Unchanged);
    assert_eq!(assignments_of(&cluster.state, NodeId(1)).assignments, before);
}
