//! Failed and aborted rollouts.

use super::*;
use crate::deploy::progress::{Stage, stages};
use crate::model::Failure;

fn failure(world: &World, number: u64) -> String {
    world.cluster.state.rollouts.deployments[&number].failure.as_ref().map(Failure::to_string).unwrap()
}

#[test]
fn canary_that_fails_late_is_the_only_one_and_is_reverted() {
    let mut world = World::with(&[web("a", |_| {}), plain("db", "a", &[])]);
    let outcome = world.deploy(&[web("flaky", |rollout| rollout.canary = 1), plain("db", "b", &[])]);
    world.pass(60_000);
    assert_eq!(world.starts, ["db:b", "web-0:flaky", "web-0:a"]);
    assert_eq!((world.result(2), world.least_serving), (Some(DeploymentResult::Failed), 2));
    assert_eq!(failure(&world, 2), "default/web-0: exited with status 1");
    let Outcome::Deployed { vms, .. } = outcome else { panic!() };
    let stages = stages(&world.cluster.state, &vms, &[].into(), &[].into());
    assert_eq!(stages[0].1, Stage::Failed("reverted to generation 1: exited with status 1".to_owned()));
    assert_eq!(stages[1].1, Stage::Failed("not updated: default/web-0: exited with status 1".to_owned()));
}

#[test]
fn restart_within_min_healthy_is_a_failure() {
    let mut world = World::updating();
    world.pass(17_000);
    world.cluster.ok(report(world.host("web-1"), "web-1", 1, running(2, HealthStatus::Pending)));
    world.pass(60_000);
    assert_eq!(world.starts, ["web-0:b", "web-1:b", "web-1:a", "web-0:a"]);
    assert_eq!((world.result(2), world.least_serving), (Some(DeploymentResult::Reverted), 2));
}

#[test]
fn restart_of_the_daemon_within_min_healthy_is_no_failure() {
    let mut world = World::updating();
    world.pass(6000);
    let node = world.host("web-0");
    world.silent.push(node);
    world.cluster.ok(fixture::session(node, 2, fixture::facts(1000)));
    for health in [HealthStatus::Pending, HealthStatus::Healthy] {
        world.pass(1000);
        world.cluster.ok(fixture::report_of(node, fixture::daemon(node, 2), "web-0", 1, running(2, health)));
    }
    world.pass(40_000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
}

#[test]
fn revert_all_goes_back_in_reverse_order_and_stops_new_vms() {
    let after_db = |rollout: &mut Rollout| rollout.after = vec![vm("db")];
    let mut world = World::with(&[web("a", after_db), plain("db", "a", &[]), task("job", "a", &[])]);
    let flake =
        [web("flaky", after_db), plain("db", "b", &[]), task("job", "b", &[]), plain("new", "b", &[])];
    world.cluster.ok(deployment(&flake, OnFailure::RevertAll));
    world.pass(60_000);
    let last_starts = ["web-0:flaky", "web-0:a", "db:a"].map(String::from);
    assert!(world.starts.ends_with(&last_starts), "{:?}", world.starts);
    assert_eq!(world.result(2), Some(DeploymentResult::Reverted));
    assert_eq!((world.cluster.vm("new").run.host(), world.runner("job").as_str()), (None, "b"));
    world.deploy(&[plain("new", "b", &[])]);
    world.pass(5000);
    assert_eq!(world.starts.last().unwrap(), "new:b");
}

#[test]
fn failed_migration_keeps_the_application_unchanged_on_every_attempt() {
    let flake = |app, migrate| [plain("app", app, &["migrate"]), task("migrate", migrate, &[])];
    let mut world = World::with(&flake("a", "a"));
    for number in [2, 3] {
        world.deploy(&flake("b", "bad"));
        world.pass(20_000);
        assert_eq!(world.result(number), Some(DeploymentResult::Failed));
        assert_eq!(world.runner("app").as_str(), "a");
    }
    assert!(failure(&world, 3).contains("after default/migrate"), "{}", failure(&world, 3));
}

#[test]
fn later_deployment_reverts_to_the_last_success() {
    let mut world = World::updating();
    world.pass(6000);
    world.deploy(&[web("bad", |_| {})]);
    world.pass(60_000);
    assert_eq!(world.runners(), ["a"; 3]);
}

#[test]
fn abort_reverts_the_canary() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[web("b", |rollout| (rollout.canary, rollout.promote) = (1, Promote::Manual))]);
    world.pass(20_000);
    world.control(2, Control::Abort).unwrap();
    world.pass(20_000);
    assert_eq!(world.starts, ["web-0:b", "web-0:a"]);
    assert_eq!(world.result(2), Some(DeploymentResult::Aborted));
}

#[test]
fn vm_without_a_host_fails_the_deployment_in_time() {
    let mut world = World::with(&[plain("db", "a", &[])]);
    world.deploy(&[Attribute("huge", "a", spec(5000), Rollout::default())]);
    world.pass(119_000);
    assert_eq!(world.result(2), None);
    world.pass(2000);
    assert_eq!(world.result(2), Some(DeploymentResult::Failed));
    assert!(world.cluster.vm("huge").wanted(), "it still starts when a host has room");
}

#[test]
fn paused_generation_is_checked_against_the_quota_again() {
    let mut world = World::with(&[web("a", |_| {})]);
    let mut larger = web("b", |_| {});
    larger.2.resources.memory_mib = 200;
    world.deploy(&[larger]);
    world.cluster.ok(fixture::policy(r#"{"tenants":{"default":{"quota":{"memoryMib":300}}}}"#));
    world.pass(20_000);
    assert!(failure(&world, 2).contains("quota"), "{}", failure(&world, 2));
    assert_eq!((world.starts.len(), world.cluster.state.budget(&vm("web")).serving), (0, 3));
    let json = serde_json::to_string(&world.cluster.state).unwrap();
    assert_eq!(serde_json::from_str::<ClusterState>(&json).unwrap(), world.cluster.state);
}

#[test]
fn revert_includes_replicas_that_only_the_superseded_deployment_updated() {
    let mut world = World::updating();
    world.pass(17_000);
    assert_eq!(world.runners(), ["b", "b", "a"]);
    world.deploy(&[web("bad", |_| {})]);
    world.pass(60_000);
    assert_eq!(world.runners(), ["a"; 3].map(String::from));
    assert_eq!(world.result(3), Some(DeploymentResult::Reverted));
}

#[test]
fn replicas_that_a_restarted_daemon_checks_again_are_not_replaced_together() {
    let mut world = World::updating();
    world.pass(5000);
    for name in ["web-1", "web-2"] {
        world.cluster.ok(report(world.host(name), name, 1, running(1, HealthStatus::Pending)));
    }
    world.pass(20_000);
    assert_eq!(world.runners(), ["b", "a", "a"]);
}

#[test]
fn failed_replica_that_was_not_reverted_fails_the_next_deployment() {
    let mut world = World::with(&[web("a", |_| {})]);
    let mut bad = web("bad", |_| {});
    bad.2.update.rollback = false;
    for number in [2, 3] {
        world.deploy(std::slice::from_ref(&bad));
        world.pass(20_000);
        assert_eq!(world.result(number), Some(DeploymentResult::Failed));
    }
    assert!(failure(&world, 3).contains("default/web-0 has failed"), "{}", failure(&world, 3));
    assert_eq!(world.runners(), ["bad", "a", "a"]);
}

#[test]
fn unchanged_prerequisite_without_a_host_fails_the_deployment_in_time() {
    let mut world = World::with(&[plain("app", "a", &[])]);
    world.deploy(&[Attribute("db", "a", spec(5000), Rollout::default())]);
    world.pass(125_000);
    world.deploy(&[plain("app", "b", &["db"])]);
    world.pass(125_000);
    assert_eq!((world.result(3), world.runner("app").as_str()), (Some(DeploymentResult::Failed), "a"));
}
