//! `vm scale`.

use super::*;
use crate::fixture::policy;

impl World {
    fn scale(&mut self, group: &str, replicas: u32) -> Result<Outcome, String> {
        self.command(RolloutCommand::Scale { group: vm(group), replicas }).map_err(|error| error.to_string())
    }
}

#[test]
fn scaling_restarts_nothing_and_the_flake_undoes_it() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.scale("web", 5).unwrap();
    world.pass(15_000);
    assert_eq!((world.starts.len(), world.result(2)), (2, Some(DeploymentResult::Succeeded)));
    world.scale("web", 2).unwrap();
    world.pass(WITHDRAW_MS - 500);
    assert_eq!(world.cluster.state.vms.len(), 5, "the replicas run while their clients leave");
    world.pass(2000);
    assert_eq!((world.names().as_str(), world.least_backends), ("web-0 web-1", 2));
    world.deploy(&[web("a", |_| {})]);
    world.pass(15_000);
    assert_eq!((world.names(), world.starts.len()), (WEB.join(" "), 3));
}

#[test]
fn group_returns_from_zero() {
    for by_flake in [false, true] {
        let mut world = World::with(&[web("a", |_| {})]);
        world.scale("web", 0).unwrap();
        world.pass(5000);
        assert_eq!((world.names().as_str(), world.cluster.vm("web-0").run.host()), ("web-0", None));
        if by_flake {
            world.deploy(&[web("a", |_| {})]);
        } else {
            world.scale("web", 3).unwrap();
        }
        world.pass(15_000);
        assert_eq!(world.cluster.state.budget(&vm("web")).serving, 3);
    }
}

#[test]
fn rollback_undoes_the_deployment_for_added_replicas_too() {
    let mut world = World::updating();
    assert!(world.scale("web", 4).unwrap_err().contains("while deployment 2 updates it"));
    world.pass(60_000);
    world.scale("web", 4).unwrap();
    world.pass(15_000);
    world.command(RolloutCommand::Rollback { to: None }).unwrap();
    world.pass(60_000);
    assert_eq!([world.runner("web-0"), world.runner("web-3")], ["a", "a"]);
}

#[test]
fn refused_scaling_changes_nothing() {
    let mut world = World::with(&[web("a", |_| {}), plain("web-4", "a", &[])]);
    world
        .cluster
        .ok(policy(r#"{"tenants": {"default": {"quota": {"vms": 6}, "allow": {"ports": [8080]}}}}"#));
    let before = (world.cluster.state.vms.clone(), world.cluster.state.rollouts.clone());
    for (group, replicas, expected) in [
        ("web", 9, "quota"),
        ("web", 5, "has the name of a new replica"),
        ("web", 1001, "at most 1000"),
        ("web-0", 2, "not a group"),
        ("other", 2, "other"),
    ] {
        let refusal = world.scale(group, replicas).unwrap_err();
        assert!(refusal.contains(expected), "{refusal}");
    }
    world.scale("web", 3).unwrap();
    assert_eq!((world.cluster.state.vms, world.cluster.state.rollouts), before);
}
