//! `blixard rollback` and `blixard vm rollback`.

use std::assert_matches;

use super::*;
use crate::model::{NamedFlake, Principal};

fn history(runners: &[&'static str]) -> World {
    let flake = |runner| [web(runner, |_| {}), plain("db", runner, &[])];
    let mut world = World::with(&flake("a"));
    for runner in runners {
        world.deploy(&flake(runner));
        world.pass(60_000);
    }
    world
}

fn roll_back(world: &mut World, command: RolloutCommand) -> Result<[String; 2], String> {
    world.command(command).map_err(|refused| refused.to_string())?;
    world.pass(60_000);
    assert_eq!(world.runners(), [(); 3].map(|()| world.runner("web-0")));
    assert!(world.least_serving >= 2);
    Ok([world.runner("web-0"), world.runner("db")])
}

const UNDO: RolloutCommand = RolloutCommand::Rollback { to: None };

#[test]
fn repeated_rollback_goes_further_back() {
    let mut world = history(&["b", "c"]);
    assert_eq!(roll_back(&mut world, UNDO).unwrap(), ["b", "b"]);
    assert_eq!(roll_back(&mut world, UNDO).unwrap(), ["a", "a"]);
    assert!(roll_back(&mut world, UNDO).unwrap_err().contains("deployment 1 would change nothing"));
    assert_eq!(roll_back(&mut world, RolloutCommand::Rollback { to: Some(3) }).unwrap(), ["c", "c"]);
}

#[test]
fn deployment_does_not_overwrite_rollback_during_its_build() {
    let mut world = history(&["b"]);
    let base_revision = Some(world.cluster.state.applied.revision());
    roll_back(&mut world, UNDO).unwrap();
    for (runner, is_accepted) in [("b", false), ("c", false), ("a", true)] {
        let deploy = flake_deploy(&[plain("db", runner, &[])]);
        let result = world.cluster.apply(Command::Deploy(Deploy { base_revision, ..deploy }));
        assert_eq!(result.is_ok(), is_accepted, "{runner}: {result:?}");
    }
}

#[test]
fn rollback_needs_a_succeeded_deployment() {
    let mut world = history(&["bad"]);
    let to = |number| RolloutCommand::Rollback { to: Some(number) };
    assert!(roll_back(&mut world, to(2)).unwrap_err().contains("has not succeeded"));
    assert!(roll_back(&mut world, to(1)).unwrap_err().contains("already as deployment 1"));
    assert!(roll_back(&mut world, to(9)).unwrap_err().contains("does not exist"));
    assert!(roll_back(&mut world, UNDO).unwrap_err().contains("it was reverted"));
}

#[test]
fn replica_that_was_added_later_gets_the_generation_of_its_group() {
    let mut world = history(&[]);
    world.deploy(&[web("b", |rollout| rollout.replicas = Some(4))]);
    world.pass(60_000);
    assert_eq!(roll_back(&mut world, UNDO).unwrap(), ["a", "a"]);
    assert_eq!(world.runner("web-3"), "a");
}

#[test]
fn vm_rollback_changes_one_vm_or_group() {
    let mut world = history(&["b", "c"]);
    let of = |name, generation: Option<u64>| RolloutCommand::RollbackVm {
        vm: vm(name),
        generation: generation.map(GenerationNumber),
    };
    assert_eq!(roll_back(&mut world, of("web", None)).unwrap(), ["b", "c"]);
    assert_eq!(roll_back(&mut world, of("db", Some(1))).unwrap(), ["b", "a"]);
    assert!(roll_back(&mut world, of("db", None)).unwrap_err().contains("no earlier generation"));
    assert!(roll_back(&mut world, of("db", Some(7))).unwrap_err().contains("no generation 7"));
    // An automatic rollback returns to what the operator chose, not to the newest healthy generation.
    world.deploy(&[plain("db", "bad", &[])]);
    world.pass(20_000);
    assert_eq!(world.runner("db"), "a");
}

#[test]
fn second_vm_rollback_needs_a_generation_while_the_first_runs() {
    let mut world = history(&["b", "c"]);
    let to = |generation| RolloutCommand::RollbackVm { vm: vm("db"), generation };
    world.command(to(None)).unwrap();
    assert!(world.command(to(None)).unwrap_err().to_string().contains("already rolling VM default/db back"));
    assert_eq!(roll_back(&mut world, to(Some(GenerationNumber(1)))).unwrap(), ["c", "a"]);
}

#[test]
fn recreated_vm_is_not_rolled_back_to_a_number_of_its_predecessor() {
    let mut world = history(&["b"]);
    world.cluster.ok(fixture::delete("db"));
    world.pass(1000);
    for runner in ["x", "y"] {
        world.deploy(&[plain("db", runner, &[])]);
        world.pass(5000);
    }
    assert_eq!(roll_back(&mut world, RolloutCommand::Rollback { to: Some(1) }).unwrap(), ["a", "y"]);
}

#[test]
fn only_deployers_control_or_undo_deployments() {
    let mut world = history(&["b"]);
    let policy = r#"{"tenants":{"default":{},"blog":{}},"users":{"eve":{"roles":{"default":"operator","blog":"deployer"}}}}"#;
    world.cluster.ok(fixture::policy(policy));
    world.deploy(&[web("c", |_| {})]);
    world.cluster.by = Some(Principal::Named { user: "eve".parse().unwrap() });
    assert_matches!(world.control(3, Control::Abort), Err(Rejection::Access(_)));
    assert_matches!(world.command(RolloutCommand::Rollback { to: Some(1) }), Err(Rejection::Access(_)));
    assert_matches!(
        world.command(RolloutCommand::RollbackVm { vm: vm("db"), generation: None }),
        Err(Rejection::Access(_))
    );
    assert_eq!(world.command(UNDO).unwrap_err().to_string(), "there is no deployment to undo");
}

#[test]
fn rollback_keeps_a_waiting_migration_from_running() {
    let flake = |runner| [plain("db", runner, &[]), task("migrate", runner, &["db"])];
    for command in [UNDO, RolloutCommand::RollbackVm { vm: vm("db"), generation: None }] {
        let mut world = World::with(&flake("a"));
        world.deploy(&flake("b"));
        world.command(command).unwrap();
        world.pass(20_000);
        assert_eq!([world.runner("db"), world.runner("migrate")], ["a", "a"]);
    }
}

#[test]
fn rollback_keeps_what_an_earlier_deployment_has_finished() {
    let mut world = history(&[]);
    let slow =
        Attribute("slow", "a", spec(100), Rollout { min_healthy_ms: Some(60_000), ..Rollout::default() });
    world.deploy(&[web("b", |_| {}), slow]);
    world.pass(45_000);
    world.deploy(&[web("b", |_| {}), plain("db", "b", &[])]);
    world.pass(30_000);
    assert_eq!(roll_back(&mut world, UNDO).unwrap(), ["b", "a"]);
}

#[test]
fn vm_rollback_skips_the_generation_that_was_rolled_back() {
    let mut world = history(&["b"]);
    let command = RolloutCommand::RollbackVm { vm: vm("db"), generation: None };
    roll_back(&mut world, command.clone()).unwrap();
    world.deploy(&[plain("db", "c", &[])]);
    world.pass(5000);
    assert_eq!(roll_back(&mut world, command).unwrap(), ["b", "a"]);
}

#[test]
fn rollback_ignores_the_flake_of_another_tenant_with_the_same_name() {
    let mut world = history(&[]);
    world.cluster.ok(fixture::policy(r#"{"tenants":{"default":{},"blog":{}}}"#));
    for (source, name, runner) in [
        ("path:/a", "app", "a"),
        ("path:/b", "blog/app", "a"),
        ("path:/a", "app", "b"),
        ("path:/b", "blog/app", "b"),
    ] {
        let deploy = flake_deploy(&[plain(name, runner, &[])]);
        let named = Some(NamedFlake { name: "infra".parse().unwrap(), commit: None });
        world.cluster.ok(Command::Deploy(Deploy { source: source.parse().unwrap(), named, ..deploy }));
        world.pass(5000);
    }
    roll_back(&mut world, RolloutCommand::Rollback { to: Some(2) }).unwrap();
    assert_eq!([world.runner("app"), world.runner("blog/app")], ["a", "b"]);
}

fn deploy_preview(world: &mut World, runner: &'static str) {
    let deploy = flake_deploy(&[plain("preview", runner, &[])]);
    world.cluster.ok(Command::Deploy(Deploy { source: "path:/preview".parse().unwrap(), ..deploy }));
    world.pass(1500);
}

#[test]
fn second_rollback_with_the_same_preview_is_rejected() {
    let mut world = history(&["b", "c"]);
    let shown = Some(crate::model::command::ShownRollback { from: 3, newest: 3 });
    let undo = RolloutCommand::Undo { of: 3, to: None, shown };
    deploy_preview(&mut world, "a");
    assert_eq!(roll_back(&mut world, undo.clone()).unwrap(), ["b", "b"]);
    assert!(
        roll_back(&mut world, undo).unwrap_err().contains("deployment 5 has changed the flake's history")
    );
    assert_eq!(world.runner("db"), "b");
}

#[test]
fn flake_keeps_its_history_while_another_is_deployed() {
    let mut world = history(&["b", "c"]);
    for runner in ["a", "b"].into_iter().cycle().take(crate::model::DEPLOYMENTS_KEPT + 5) {
        deploy_preview(&mut world, runner);
    }
    assert!(!world.cluster.state.rollouts.deployments.contains_key(&4));
    let undo = RolloutCommand::Undo { of: 3, to: None, shown: None };
    assert_eq!(roll_back(&mut world, undo).unwrap(), ["b", "b"]);
    assert_eq!(roll_back(&mut world, RolloutCommand::Rollback { to: Some(1) }).unwrap(), ["a", "a"]);
}
