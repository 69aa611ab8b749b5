//! The outcomes of generations, and the preview of a rollback.

use blixard_model::RequestId;

use super::*;
use crate::deploy::history::{GenerationOutcome, added_by, outcome, replaced_by};
use crate::deploy::rollback::{Undone, preview};

fn deploy_all(world: &mut World, flakes: &[&[Attribute]]) {
    for flake in flakes {
        world.deploy(flake);
        world.pass(60_000);
    }
}

fn outcomes(world: &World, name: &str) -> Vec<GenerationOutcome> {
    let found = world.cluster.vm(name);
    found.generations.keys().map(|number| outcome(&world.cluster.state, &vm(name), found, *number)).collect()
}

fn not_restored(world: &World, from: u64, to: Option<u64>) -> Vec<String> {
    Undone { from, to }.not_restored(&world.cluster.state).iter().map(ToString::to_string).collect()
}

#[test]
fn failed_generation_stays_marked_after_the_next_update() {
    use GenerationOutcome::{Failed, Healthy, Unproven};
    let flake = |runner| [web(runner, |_| {}), plain("db", runner, &[])];
    let mut world = World::with(&flake("a"));
    deploy_all(&mut world, &[&flake("bad"), &flake("c")]);
    assert_eq!(outcomes(&world, "db"), [Healthy, Failed, Healthy]);
    assert_eq!(outcomes(&world, "web-0"), [Healthy, Failed, Healthy]);
    assert_eq!(outcomes(&world, "web-1"), [Healthy, Unproven, Healthy]);
    let state = &world.cluster.state;
    let db = world.cluster.vm("db");
    let numbers: Vec<u64> =
        db.generations.values().map(|generation| added_by(state, generation).unwrap().0).collect();
    assert_eq!(numbers, [1, 2, 3]);
    assert_eq!(replaced_by(state, &vm("db"), db, GenerationNumber(3)), Some(GenerationNumber(1)));
}

#[test]
fn generation_that_another_failure_undid_is_reverted() {
    let mut world = World::with(&[plain("db", "a", &[]), plain("app", "a", &["db"])]);
    world
        .cluster
        .ok(deployment(&[plain("db", "b", &[]), plain("app", "bad", &["db"])], OnFailure::RevertAll));
    world.pass(60_000);
    assert_eq!(outcomes(&world, "db"), [GenerationOutcome::Healthy, GenerationOutcome::Reverted]);
}

#[test]
fn preview_has_the_steps_of_the_rollback() {
    let mut world = World::with(&[plain("db", "a", &[])]);
    deploy_all(&mut world, &[&[plain("db", "b", &[])]]);
    let state = world.cluster.state.clone();
    let record =
        preview(state, RolloutCommand::Rollback { to: None }, None, RequestId([0xff; 16]), world.cluster.at)
            .unwrap()
            .unwrap();
    assert_eq!(Undone::by(&record), Some(Undone { from: 2, to: None }));
    world.command(RolloutCommand::Rollback { to: None }).unwrap();
    assert_eq!(record.steps, world.cluster.state.rollouts.deployments[&3].steps);
}

#[test]
fn rollback_names_added_and_deleted_vms_and_tasks() {
    let mut world = World::with(&[plain("old", "a", &[]), task("migrate", "a", &[])]);
    deploy_all(&mut world, &[&[plain("new", "a", &[]), task("migrate", "b", &[])]]);
    world.cluster.ok(fixture::delete("old"));
    world.pass(5000);
    let expected = [
        "default/old was deleted, and is not created again",
        "default/new was added, and is not deleted",
        "the task default/migrate keeps its generation, and does not run again",
    ];
    assert_eq!(not_restored(&world, 2, None), expected);
    assert_eq!(not_restored(&world, 2, Some(1)), expected);
}

#[test]
fn rollback_names_a_changed_number_of_replicas() {
    let scaled = |count| [web("a", |rollout| rollout.replicas = Some(count))];
    let mut world = World::with(&scaled(3));
    deploy_all(&mut world, &[&scaled(1)]);
    assert_eq!(not_restored(&world, 2, None), ["default/web keeps 1 replica instead of 3"]);
    assert_eq!(not_restored(&world, 3, Some(2)), [""; 0], "deployment 2 deleted the replicas itself");
    deploy_all(&mut world, &[&scaled(3)]);
    assert_eq!(not_restored(&world, 3, None), ["default/web keeps 3 replicas instead of 1"]);
    assert_eq!(not_restored(&world, 2, Some(1)), [""; 0]);
}

#[test]
fn rollback_names_a_vm_that_became_a_group() {
    let mut world = World::with(&[plain("web", "a", &[])]);
    deploy_all(&mut world, &[&[web("a", |_| {})]]);
    let expected = [
        "default/web was deleted, and is not created again",
        "the group default/web was added, and is not deleted",
    ];
    assert_eq!(not_restored(&world, 2, Some(1)), expected);
}
