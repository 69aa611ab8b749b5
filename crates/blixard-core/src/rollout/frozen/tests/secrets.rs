//! Rollouts of secrets.

use blixard_model::Sha256Hash;

use super::*;
use crate::model::command::{SecretCommand, ValueCommand};

const KEY: Sha256Hash = Sha256Hash([1; 32]);

pub(super) fn adopt_key() -> Command {
    Command::Secret(SecretCommand::AdoptKey { fingerprint: KEY })
}

pub(super) fn set(name: &str, value: &str) -> Command {
    Command::Secret(SecretCommand::Set { id: name.parse().unwrap(), ciphertext: value.to_owned() })
}

fn change(command: ValueCommand) -> Command {
    Command::Secret(SecretCommand::Change(command))
}

fn using(mut attribute: Attribute) -> Attribute {
    attribute.2.secrets = vec!["key".to_owned()];
    attribute
}

fn group(runner: &'static str) -> Attribute {
    using(web(runner, |_| {}))
}

impl World {
    fn secrets(&self) -> [&str; 3] {
        WEB.map(|name| self.secret(name).unwrap())
    }

    fn current(&self) -> &str {
        assert!(self.cluster.state.secrets.changes.is_empty(), "the change has not ended");
        &self.cluster.state.secrets.values[&"key".parse().unwrap()].ciphertext
    }
}

#[test]
fn replicas_keep_the_previous_value_until_their_turn() {
    let manual = using(web("a", |rollout| (rollout.canary, rollout.promote) = (1, Promote::Manual)));
    let mut world = World::with(&[manual]);
    world.cluster.ok(set("key", "second"));
    world.pass(60_000);
    assert_eq!(world.secrets(), ["second", "first", "first"]);
    assert_eq!(world.wait_of("web-1"), Some(Wait::Promotion(2)));
    world.control(2, Control::Promote).unwrap();
    world.pass(60_000);
    assert_eq!((world.result(2), world.least_backends), (Some(DeploymentResult::Succeeded), 2));
    assert_eq!((world.secrets(), world.current()), (["second"; 3], "second"));
}

#[test]
fn bad_value_is_taken_back_from_every_user() {
    let mut world = World::with(&[group("a"), using(plain("db", "a", &[]))]);
    world.cluster.ok(set("key", "bad"));
    world.pass(60_000);
    assert_eq!((world.result(2), world.least_backends), (Some(DeploymentResult::Reverted), 2));
    assert_eq!(world.secrets(), ["first"; 3]);
    assert_eq!(world.secret("db"), Some("first"));
    assert_eq!(world.current(), "first");
    assert!(world.cluster.state.vms.values().all(|vm| world.cluster.state.runs_healthy(vm)));
    assert_eq!(world.cluster.state.rollouts.deployments.len(), 2);
}

#[test]
fn failed_vm_gets_the_value_at_once_and_reverts_nothing() {
    let mut world = World::with(&[using(plain("db", "a", &[]))]);
    let node = world.host("db");
    let Epoch(epoch) = world.cluster.vm("db").last_epoch;
    let unhealthy = HealthStatus::Unhealthy { reason: "login".into() };
    world.cluster.ok(report(node, "db", epoch, running(1, unhealthy)));
    world.cluster.ok(set("key", "bad"));
    world.pass(5000);
    assert_eq!((world.starts[0].as_str(), world.current()), ("db:a+bad", "bad"));
}

#[test]
fn serving_replicas_without_a_proven_starting_point_take_turns() {
    let slow = |runner| using(web(runner, |rollout| rollout.min_healthy_ms = Some(20_000)));
    let mut world = World::with(&[plain("db", "a", &[])]);
    world.deploy(&[slow("bad")]);
    world.deploy(&[slow("b")]);
    world.pass(5000);
    assert_eq!((world.cluster.state.budget(&vm("web")).serving, world.result(3)), (3, None));
    world.least_backends = usize::MAX;
    world.cluster.ok(set("key", "second"));
    world.pass(90_000);
    assert_eq!((world.secrets(), world.current(), world.least_backends), (["second"; 3], "second", 2));
}

#[test]
fn second_change_reverts_to_the_value_that_worked() {
    let mut world = World::with(&[group("a")]);
    world.cluster.ok(set("key", "second"));
    world.pass(5000);
    world.cluster.ok(set("key", "bad"));
    world.pass(90_000);
    assert_eq!((world.secrets(), world.current(), world.least_backends), (["first"; 3], "first", 2));
    assert_eq!(world.starts.iter().rfind(|start| start.starts_with("web-0")).unwrap(), "web-0:a+first");
}

#[test]
fn deployment_and_secret_in_either_order_both_arrive() {
    for (runner, is_secret_first) in [("a", true), ("b", true), ("b", false)] {
        let mut world = World::with(&[group("a")]);
        let mut commands = [set("key", "second"), deployment(&[group(runner)], OnFailure::RevertVm)];
        commands.rotate_left(usize::from(!is_secret_first));
        for command in commands {
            world.cluster.ok(command);
            world.pass(5000);
        }
        world.pass(60_000);
        for name in WEB {
            let last = world.starts.iter().rfind(|start| start.starts_with(name));
            assert_eq!(last, Some(&format!("{name}:{runner}+second")));
        }
        assert_eq!((world.current(), world.least_backends), ("second", 2));
    }
}

#[test]
fn retiring_replica_shares_the_budget() {
    let mut world = World::with(&[group("a")]);
    world.cluster.ok(set("key", "second"));
    world.deploy(&[using(web("b", |rollout| rollout.replicas = Some(2)))]);
    world.cluster.ok(set("key", "third"));
    world.deploy(&[using(web("c", |rollout| rollout.replicas = Some(2)))]);
    for _ in 0..120 {
        world.pass(500);
        let state = &world.cluster.state;
        assert!(state.vms.iter().filter(|(id, vm)| vm.wanted() && !state.serves(id, vm)).count() <= 1);
    }
    assert_eq!((world.names().as_str(), world.current()), ("web-0 web-1", "third"));
}

#[test]
fn staged_values_are_applied_in_one_deployment() {
    let mut world = World::with(&[group("a")]);
    let ids: BTreeSet<blixard_model::SecretId> = ["key", "other"].map(|id| id.parse().unwrap()).into();
    for id in ids.clone() {
        world.cluster.ok(change(ValueCommand::Stage { id, ciphertext: "second".to_owned(), key: KEY }));
    }
    world.pass(5000);
    assert_eq!((world.starts.len(), world.current()), (0, "first"));
    world.cluster.ok(change(ValueCommand::Apply { ids: ids.clone() }));
    world.pass(60_000);
    assert_eq!(world.starts.len(), 3);
    assert_eq!(world.current(), "second");
    assert_eq!(world.cluster.state.secrets.values.len(), 2);
    assert!(world.cluster.apply(change(ValueCommand::Apply { ids })).is_err());
    let rollback = |id: &str, confirm| change(ValueCommand::Rollback { id: id.parse().unwrap(), confirm });
    world.cluster.ok(rollback("key", false));
    world.pass(60_000);
    assert_eq!((world.starts.len(), world.current(), world.least_backends), (6, "first", 2));
    let refused = world.cluster.apply(rollback("key", false)).unwrap_err();
    assert!(refused.to_string().contains("already rolled back"), "{refused}");
    world.cluster.ok(rollback("key", true));
    world.pass(60_000);
    assert_eq!(world.current(), "second");
}

#[test]
fn rollback_skips_changes_of_secrets() {
    let rollbacks = [
        RolloutCommand::Rollback { to: None },
        RolloutCommand::RollbackVm { vm: vm("db"), generation: None },
    ];
    for rollback in rollbacks {
        let mut world = World::with(&[using(plain("db", "a", &[]))]);
        world.deploy(&[using(plain("db", "b", &[]))]);
        for round in 0..15 {
            world.pass(5000);
            world.cluster.ok(set("key", &format!("v{round}")));
        }
        world.pass(5000);
        world.command(rollback).unwrap();
        world.pass(5000);
        assert_eq!(world.starts.last().unwrap(), "db:a+v14");
    }
}

#[test]
fn single_vm_surges_to_a_new_value() {
    let mut world = World::with(&[using(surge::single("a"))]);
    for value in ["second", "bad"] {
        world.cluster.ok(set("key", value));
        world.pass(10_000);
    }
    assert_eq!(world.starts.join(" "), "web--surge:a+second web--surge:a+bad");
    assert_eq!((world.current(), world.least_backends), ("second", 1));
}
