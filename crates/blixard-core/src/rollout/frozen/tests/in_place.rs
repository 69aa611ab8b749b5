//! Changes that the guest cannot see.

use blixard_model::definition::HttpOptions;

use super::*;

fn changed(change: impl FnOnce(&mut Definition)) -> Attribute {
    let mut attribute = web("a", |_| {});
    change(&mut attribute.2);
    attribute
}

fn port(spec: &mut Definition) -> &mut Port {
    spec.ports.get_mut("http").unwrap()
}

#[test]
fn unseen_keys_restart_and_withdraw_nothing() {
    let mut world = World::with(&[web("a", |_| {})]);
    let changes: [fn(&mut Definition); 4] = [
        |spec| spec.labels.extend([("app".to_owned(), "shop".to_owned())]),
        |spec| spec.placement.priority = 5,
        |spec| spec.health.deadline_ms = 50_000,
        |spec| port(spec).publish = Some(9090),
    ];
    // More changes than generations are kept.
    for (number, change) in (2..).zip(changes.iter().cycle().take(12)) {
        world.deploy(&[changed(change)]);
        world.pass(35_000);
        assert_eq!(world.result(number), Some(DeploymentResult::Succeeded));
    }
    assert_eq!((world.starts.len(), world.least_backends), (0, 3));
    assert_eq!(world.tracker.map().published_ports(), [(Protocol::Tcp, 9090)].into());
    let set = assignments_of(&world.cluster.state, NodeId(world.host("web-0")));
    assert!(
        set.retained[&vm("web-0")].contains(&GenerationNumber(1)),
        "the unit's closure keeps its GC root"
    );
}

#[test]
fn label_does_not_wait_for_min_healthy() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[changed(|spec| spec.labels.extend([("app".to_owned(), "shop".to_owned())]))]);
    world.pass(3000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
}

#[test]
fn new_guest_port_or_an_older_host_restarts() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[changed(|spec| port(spec).port = 81)]);
    world.pass(40_000);
    assert_eq!((world.starts.len(), world.least_backends), (3, 2));

    let mut world = World::with(&[web("a", |_| {})]);
    let old = NodeId(world.host("web-1"));
    let session = world.cluster.state.nodes.get_mut(&old).unwrap().session.as_mut().unwrap();
    session.facts.machine_version = crate::model::Feature::Rollouts.since();
    world.deploy(&[changed(|spec| spec.placement.priority = 5)]);
    world.pass(40_000);
    assert_eq!(world.starts, ["web-1:a"]);
}

#[test]
fn failing_check_is_rolled_back_without_losing_traffic() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[changed(|spec| spec.health.units = vec!["missing.service".to_owned()])]);
    world.pass(500);
    world.cluster.ok(report(world.host("web-0"), "web-0", 1, running(2, HealthStatus::Pending)));
    world.pass(5000);
    assert_eq!(world.result(2), Some(DeploymentResult::Reverted));
    assert_eq!((world.starts.len(), world.least_backends), (0, 3));
}

#[test]
fn failing_option_of_a_check_is_rolled_back() {
    let check = serde_json::from_str(r#"{"kind": "http", "port": 80, "path": "/"}"#).unwrap();
    let checked = changed(|spec| spec.health.checks = vec![check]);
    let mut world = World::with(std::slice::from_ref(&checked));
    let mut deploy = flake_deploy(&[checked]);
    let options = HttpOptions { status: Some(204), ..HttpOptions::default() };
    deploy.rollout.check_options.insert(vm("web"), [(0, options)].into());
    world.cluster.ok(Command::Deploy(deploy));
    let unhealthy = HealthStatus::Unhealthy { reason: "status 200".into() };
    world.cluster.ok(report(world.host("web-0"), "web-0", 1, running(2, unhealthy)));
    world.pass(5000);
    assert_eq!(world.result(2), Some(DeploymentResult::Reverted));
}
