//! The released views carry the values of a cluster to which real commands were applied.

use std::collections::{BTreeMap, BTreeSet};

use blixard_core::deploy::closure_diff::ClosureDiff;
use blixard_core::deploy::dry_run::{DryRunOptions, preview_built};
use blixard_core::deploy::progress::Stage;
use blixard_core::model::command::{Command, DeployRollout, DeployedVm, NetworkCommand, TakeOver, VmChange};
use blixard_core::model::data::{Image, Snapshot, SnapshotReason};
use blixard_core::model::ingress::Site;
use blixard_core::model::{FailedBuild, HealthStatus, NodeFacts};
use blixard_core::scheduler::explain::explain;
use blixard_core::scheduler::rebalance::plan::plan;
use blixard_core::time::UnixMillis;
use blixard_proto::v1::deploy_event::Event;
use blixard_proto::{HostLoad, v1};
use blixard_types::spec::{HttpRoute, Route, VmKind, VolumeKind};
use blixard_types::{DeploymentId, Epoch, GenerationNumber, NodeId, OperationId, Spec};

use crate::fixture::{
    Cluster, SOURCE, definition, facts, lost, place, report, running, session, spec, vm, volume,
};

/// Two hosts with 1000 MiB. Each of these VMs is healthy on `n1`, and uses 400 MiB.
fn healthy(names: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    for name in names {
        cluster.deploy(name, "a", spec(400));
        cluster.ok(place(name, 1, 1));
        cluster.ok(report(1, name, 1, running(1, HealthStatus::Healthy)));
    }
    cluster
}

#[test]
fn node_has_its_roles_and_its_load() {
    let state = healthy(&["web"]).state;
    let node = &state.nodes[&NodeId(1)];
    let view = blixard_proto::node_view(&state, NodeId(1), node);
    assert_eq!((view.name.as_str(), view.vms, view.used_memory_mib), ("n1", 1, 400));
    assert_eq!(view.roles().collect::<Vec<_>>(), [v1::Role::Host]);
    let load = HostLoad { vms: 7, ..HostLoad::default() };
    assert_eq!(blixard_proto::node_view_with(&state, NodeId(1), node, load).vms, 7);
}

#[test]
fn node_is_ready_until_it_is_lost() {
    let mut cluster = healthy(&[]);
    cluster.ok(lost(2));
    let states: Vec<_> = cluster.state.nodes.values().map(blixard_proto::node_state).collect();
    assert_eq!(states, [v1::NodeState::Ready, v1::NodeState::Lost]);
}

#[test]
fn roles_have_the_names_of_the_configuration_file() {
    let roles = [v1::Role::Server, v1::Role::Host, v1::Role::Builder, v1::Role::Unspecified];
    assert_eq!(roles.map(blixard_proto::role_name), ["server", "host", "builder", "unknown"]);
}

#[test]
fn vm_has_its_host_and_its_status() {
    let cluster = healthy(&["web"]);
    let id = vm("web");
    let view = blixard_proto::vm_view(&cluster.state, &id, cluster.vm("web"), None).unwrap();
    assert_eq!(
        (view.vm.as_str(), view.node.as_str(), view.running_generation),
        ("default/web", "n1", Some(1))
    );
    let later = blixard_proto::vm_view_at(&cluster.state, &id, cluster.vm("web"), None, Some(UnixMillis(9)));
    assert_eq!(later.unwrap().status(), v1::VmStatus::Healthy);
    let status = blixard_proto::vm_status(&cluster.state, &id, cluster.vm("web"), None, None);
    assert_eq!(status, (v1::VmStatus::Healthy, String::new()));
}

#[test]
fn vm_has_no_address_or_backups_by_default() {
    let mut cluster = healthy(&["web"]);
    cluster.ok(Command::Network(NetworkCommand::Enable { range: "10.9.9.0/24".parse().unwrap() }));
    assert_eq!(blixard_proto::address_view(&cluster.state, &vm("web")), None);
    assert_eq!(blixard_proto::backup_status_view(&cluster.state, Some(&vm("web")), cluster.at), None);
}

#[test]
fn explanation_names_the_best_host() {
    let mut cluster = healthy(&["web"]);
    cluster.deploy("db", "a", spec(800));
    let explanation = explain(&cluster.state, &vm("db"), cluster.at).unwrap();
    let view = blixard_proto::explanation_view(&cluster.state, &vm("db"), cluster.vm("db"), &explanation);
    assert_eq!((view.status(), view.best.as_str(), view.verdicts.len()), (v1::VmStatus::Pending, "n2", 2));
}

#[test]
fn rebalance_shows_the_memory_use_before_and_after() {
    let state = healthy(&["web", "db"]).state;
    let view = blixard_proto::rebalance_view(&state, &plan(&state));
    let hosts: Vec<_> = view.hosts.iter().map(|host| (host.node.as_str(), host.now, host.then)).collect();
    assert_eq!(hosts, [("n1", 800, 400), ("n2", 0, 400)]);
}

#[test]
fn plan_has_the_changed_keys_of_a_spec() {
    let cluster = healthy(&["web"]);
    let removed = BTreeSet::new();
    let rollout = DeployRollout::default();
    let options = DryRunOptions { take_over: TakeOver::Refuse, removed: &removed, rollout: &rollout };
    let vms = vec![definition("web", "a", spec(500))];
    let previews = preview_built(&cluster.state, &SOURCE.parse().unwrap(), options, vms, cluster.at).unwrap();
    let memory = [v1::SpecChange {
        key: "resources.memoryMib".into(),
        before: "400".into(),
        after: "500".into(),
        needs_no_restart: false,
    }];
    assert_eq!(blixard_proto::spec_changes(&previews[0].spec_changes), memory);

    let builds = [vm("web")].into();
    let event = blixard_proto::planned(&cluster.state, &previews, &builds).event;
    let Some(Event::Planned(planned)) = event else { panic!("{event:?}") };
    for vms in [planned.vms, blixard_proto::planned_vms(&cluster.state, &previews, &builds)] {
        assert_eq!((vms[0].fate(), vms[0].generation, vms[0].builds), (v1::Fate::Restarts, 2, true));
        assert_eq!(vms[0].spec_changes, memory);
    }
}

#[test]
fn closure_diff_tells_no_changes_from_no_comparison() {
    let diff = ClosureDiff {
        size_before: Some(8),
        size: 9,
        packages: Some(Vec::new()),
        rebuilt: 0,
        units: None,
        note: None,
    };
    let view = blixard_proto::closure_diff(diff);
    assert_eq!((view.size_before, view.size), (Some(8), 9));
    assert!(view.packages_compared && !view.units_compared);
}

#[test]
fn accepted_deployment_lists_its_generations() {
    let deployed = DeployedVm { vm: vm("web"), generation: GenerationNumber(2), change: VmChange::Changed };
    let event = blixard_proto::accepted(DeploymentId([7; 16]), &[deployed]).event;
    let Some(Event::Accepted(accepted)) = event else { panic!("{event:?}") };
    let web = &accepted.vms[0];
    assert_eq!((web.vm.as_str(), web.generation, web.change()), ("default/web", 2, v1::VmChange::Changed));
}

#[test]
fn stage_names_its_host() {
    let state = healthy(&["web"]).state;
    let event = blixard_proto::stage_reached(&state, &vm("web"), &Stage::Fetching(NodeId(2))).event;
    let Some(Event::Stage(reached)) = event else { panic!("{event:?}") };
    assert_eq!((reached.stage(), reached.node.as_str()), (v1::Stage::Fetching, "n2"));
}

#[test]
fn deployment_record_omits_invisible_vms() {
    let state = healthy(&["web"]).state;
    let deployment = &state.rollouts.deployments[&1];
    for (is_visible, vms) in [(true, 1), (false, 0)] {
        let view = blixard_proto::deployment_view(&state, 1, deployment, &BTreeMap::new(), |_| is_visible);
        assert_eq!((view.number, view.source.as_str(), view.vms), (1, SOURCE, vms));
    }
}

#[test]
fn event_names_its_node() {
    let state = healthy(&[]).state;
    let views = state.events.iter().map(|event| blixard_proto::event_view(&state, event));
    let names: Vec<_> =
        views.filter(|view| view.kind == "node-registered").map(|view| view.node_name).collect();
    assert_eq!(names, ["n1", "n2"]);
}

#[test]
fn failed_build_names_its_builder() {
    let build = FailedBuild {
        source: SOURCE.parse().unwrap(),
        commit: None,
        by: None,
        at: UnixMillis(5000),
        builder: NodeId(2),
        log: DeploymentId([7; 16]),
        reason: "boom".to_owned(),
    };
    let view = blixard_proto::failed_build_view(&healthy(&[]).state, 4, &build);
    assert_eq!(
        (view.number, view.at_ms, view.builder.as_str(), view.reason.as_str()),
        (4, 5000, "n2", "boom")
    );
}

#[test]
fn domain_counts_its_replicas() {
    let cluster = healthy(&["web"]);
    let site = Site {
        domain: &"shop.example".parse().unwrap(),
        workload: &vm("web"),
        port: "http",
        route: &Route::default(),
        http: &HttpRoute::default(),
        path: "/api",
        redirect: None,
    };
    let view = blixard_proto::domain_view(&cluster.state, site, cluster.at);
    assert_eq!((view.domain.as_str(), view.vm.as_str(), view.replicas), ("shop.example", "default/web", 1));
}

#[test]
fn first_run_of_a_task_is_triggered_by_its_deployment() {
    let mut cluster = healthy(&[]);
    cluster.deploy("job", "a", Spec { kind: VmKind::Task, ..spec(100) });
    let run = cluster.vm("job").task.runs.first().unwrap();
    let view = blixard_proto::task_run_view(&cluster.state, &vm("job"), run, None);
    assert_eq!((view.trigger(), view.status()), (v1::TaskTrigger::Deployment, v1::TaskRunStatus::Pending));
}

#[test]
fn volume_has_its_host_and_its_size() {
    let mut cluster = healthy(&[]);
    cluster.ok(session(1, 1, NodeFacts { disk_mib: Some(1000), ..facts(1000) }));
    cluster.deploy("db", "a", Spec { volumes: vec![volume("data", 100, VolumeKind::Local)], ..spec(100) });
    cluster.ok(place("db", 1, 1));
    let data = cluster.state.volumes_of(&vm("db")).next().unwrap().1.clone();
    let view = blixard_proto::volume_view(&cluster.state, &"db:data".parse().unwrap(), &data);
    assert_eq!((view.node.as_str(), view.size_mib, view.state()), ("n1", 100, v1::VolumeState::Promised));
}

#[test]
fn snapshot_has_its_volumes_and_its_reason() {
    let image = Image { image: "data.img".to_owned(), size_mib: 100, instance: Epoch(1) };
    let snapshot = Snapshot {
        node: NodeId(2),
        volumes: [("data".parse().unwrap(), image)].into(),
        generation: None,
        taken: UnixMillis(5000),
        operation: OperationId(1),
        by: None,
        reason: SnapshotReason::Update,
        deleting: false,
        identities: BTreeMap::new(),
        origin: None,
    };
    let view =
        blixard_proto::snapshot_view(&healthy(&[]).state, &vm("db"), &"daily".parse().unwrap(), &snapshot);
    assert_eq!((view.node.as_str(), view.size_mib, view.reason()), ("n2", 100, v1::SnapshotReason::Update));
    assert_eq!(view.volumes, ["data"]);
}
