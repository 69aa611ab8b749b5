//! Tests of the metrics of a small cluster state.

use blixard_core::access::state::Policy;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::data::state::{BackupFailure, BackupStatus, Protected};
use blixard_core::model::command::{
    AccessCommand, Command, Deploy, DeployRollout, Envelope, TakeOver, VmDefinition,
};
use blixard_core::model::{DeploymentEnd, Desired, HealthStatus, Phase, Run};
use blixard_core::time::UnixMillis;
use blixard_model::{ClusterId, DaemonId, Definition, DeploymentId, Epoch, LogPosition, RequestId};

use super::*;
use crate::metrics::testing::{Scraped, closure, web};

const HOST: NodeId = NodeId(1);

fn deploy() -> Deploy {
    let vm = VmDefinition {
        vm: web(),
        drv: "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-runner.drv".parse().unwrap(),
        system: "x86_64-linux".to_owned(),
        closure: closure(),
        spec: Definition { tenant: web().tenant().clone(), ..Definition::minimal(2, 64) },
    };
    Deploy {
        deployment: DeploymentId([7; 16]),
        source: "git+https://example.org/machines".parse().unwrap(),
        named: None,
        take_over: TakeOver::Refuse,
        vms: vec![vm],
        builder: None,
        base_revision: None,
        rollout: DeployRollout::default(),
    }
}

/// `shop/web` is healthy on `alpha`, and its deployment is still open.
fn state() -> ClusterState {
    let facts =
        r#"{"cpus":1,"memoryMib":1024,"system":"x86_64-linux","kvm":true,"kernel":"6","version":"1"}"#;
    let facts = serde_json::from_str(facts).unwrap();
    let policy = Box::new(Policy::parse(r#"{"tenants":{"shop":{"quota":{"memoryMib":128}}}}"#).unwrap());
    let commands = [
        Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: SUPPORTED_VERSIONS.newest },
        Command::RegisterNode { node: HOST, name: "alpha".parse().unwrap(), roles: [Role::Host].into() },
        Command::OpenSession { node: HOST, daemon: DaemonId([1; 16]), boot: "boot".to_owned(), facts },
        Command::Deploy(deploy()),
        Command::Access(AccessCommand::ApplyPolicy { policy }),
    ];
    let mut state = ClusterState::default();
    for (index, command) in (1_u8..).zip(commands) {
        let envelope = Envelope { request: RequestId([index; 16]), at: UnixMillis(5000), by: None, command };
        state.apply(&envelope, LogPosition { term: 1, index: index.into() }).unwrap();
    }
    let vm = state.vms.get_mut(&web()).unwrap();
    let phase = Phase::Running { generation: vm.target, health: HealthStatus::Healthy };
    (vm.run, vm.rollout.held) = (Run::Placed { node: HOST, epoch: Epoch(1), phase }, false);
    state
}

fn scrape(state: &ClusterState) -> Scraped {
    Scraped::of(samples(state, &BTreeSet::new(), &[], UnixMillis(6000)))
}

#[test]
fn vm_on_silent_host_is_not_healthy() {
    let series = ["node_up{node=alpha}", "vm_healthy{tenant=shop,vm=web}", "node_lost{node=alpha}"];
    for (down, expected) in [([].into(), [1.0, 1.0, 0.0]), ([HOST].into(), [0.0; 3])] {
        let scraped = Scraped::of(samples(&state(), &down, &[], UnixMillis(6000)));
        assert_eq!(series.map(|name| scraped.get(name)), expected.map(Some));
    }
}

#[test]
fn stopped_vm_has_status_but_no_health() {
    let mut state = state();
    state.vms.get_mut(&web()).unwrap().desired = Desired::Stopped;
    let scraped = scrape(&state);
    assert_eq!(scraped.get("vm_status{tenant=shop,vm=web,status=stopping}"), Some(1.0));
    assert_eq!(scraped.get("vm_healthy{tenant=shop,vm=web}"), None);
}

#[test]
fn capacity_and_quotas_use_base_units() {
    let scraped = scrape(&state());
    assert_eq!(scraped.get("node_capacity{node=alpha,resource=memory_bytes}"), Some(1_073_741_824.0));
    assert_eq!(scraped.get("node_allocated{node=alpha,resource=vcpus}"), Some(2.0));
    assert_eq!(scraped.get("quota_used{tenant=shop,resource=memory_bytes}"), Some(67_108_864.0));
    assert_eq!(scraped.get("quota_limit{tenant=shop,resource=memory_bytes}"), Some(134_217_728.0));
    assert_eq!(scraped.get("quota_limit{tenant=shop,resource=vms}"), None);
}

#[test]
fn deployment_moves_from_running_to_its_result() {
    let series = [
        "deployments{status=running}",
        "deployments{status=reverted}",
        "deployment_oldest_start_timestamp_seconds",
        "deployment_last_end_timestamp_seconds{status=reverted}",
    ];
    let mut state = state();
    assert_eq!(series.map(|name| scrape(&state).get(name)), [Some(1.0), Some(0.0), Some(5.0), None]);
    let end = DeploymentEnd { at: UnixMillis(8000), result: DeploymentResult::Reverted };
    state.rollouts.deployments.get_mut(&1).unwrap().end = Some(end);
    assert_eq!(series.map(|name| scrape(&state).get(name)), [Some(0.0), Some(1.0), None, Some(8.0)]);
}

#[test]
fn backup_status_follows_the_latest_attempt() {
    let mut state = state();
    let settings = serde_json::from_str(r#"{"backup": {"to": "offsite"}}"#).unwrap();
    let backups = BackupStatus { last: Some(UnixMillis(5000)), ..BackupStatus::default() };
    state.data.protected.insert(web(), Protected { settings, backups });
    assert_eq!(scrape(&state).get("vm_backup_status{tenant=shop,vm=web,status=current}"), Some(1.0));
    let failure = Some(BackupFailure { at: UnixMillis(5500), reason: "full".to_owned() });
    state.data.protected.get_mut(&web()).unwrap().backups.failure = failure;
    assert_eq!(scrape(&state).get("vm_backup_status{tenant=shop,vm=web,status=failed}"), Some(1.0));
    assert_eq!(scrape(&state).get("vm_backup_last_timestamp_seconds{tenant=shop,vm=web}"), Some(5.0));
}

#[test]
fn only_chosen_labels_are_exported_and_escaped() {
    let mut state = state();
    let hash = state.vms[&web()].target_generation().unwrap().spec;
    let labels = [("example.org/team", "a\nb"), ("owner", "alice")];
    let mut spec = state.specs[&hash].clone();
    spec.labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    state.specs.insert(hash, &spec);
    let mut samples = Samples::default();
    add_vm_labels(&mut samples, &state, &["example.org/team".to_owned(), "absent".to_owned()]);
    let series = r"vm_labels{tenant=shop,vm=web,label_example_org_team=a\nb}";
    assert_eq!(Scraped::of(samples).get(series), Some(1.0));
}
