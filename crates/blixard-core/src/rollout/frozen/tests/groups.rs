//! Scaling, the checks of `update.after`, and the budget that drains share.

use super::*;
use crate::model::command::FenceCommand;
use crate::model::{DEPLOYMENTS_KEPT, Eligibility};

fn refusal(world: &mut World, attributes: &[Attribute]) -> String {
    let before = (world.cluster.state.vms.clone(), world.cluster.state.rollouts.clone());
    let refused = world.cluster.apply(deployment(attributes, OnFailure::RevertVm)).unwrap_err();
    assert_eq!((world.cluster.state.vms.clone(), world.cluster.state.rollouts.clone()), before);
    refused.to_string()
}

#[test]
fn scaling_restarts_nothing() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.deploy(&[web("a", |rollout| rollout.replicas = Some(4))]);
    world.pass(20_000);
    world.deploy(&[web("a", |rollout| rollout.replicas = Some(2))]);
    world.pass(WITHDRAW_MS - 500);
    assert!(world.cluster.vm("web-3").run.host().is_some(), "the replica runs while its clients leave");
    world.pass(1000);
    assert_eq!(world.starts, ["web-3:a"]);
    assert_eq!(world.cluster.state.vms.keys().cloned().collect::<Vec<_>>(), [vm("web-0"), vm("web-1")]);
}

#[test]
fn vm_becomes_a_group_with_the_same_port_and_back() {
    let single = web("a", |rollout| rollout.replicas = None);
    let mut world = World::with(std::slice::from_ref(&single));
    world.deploy(&[web("a", |_| {})]);
    world.pass(20_000);
    assert_eq!(world.cluster.state.vms.keys().cloned().collect::<Vec<_>>(), WEB.map(vm));
    world.deploy(&[single]);
    world.pass(20_000);
    assert_eq!((world.cluster.state.vms.len(), world.cluster.state.rollouts.settings.len()), (1, 0));
}

#[test]
fn restarted_replica_runs_while_its_clients_leave() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.cluster.ok(Command::RestartVm { vm: vm("web-1") });
    world.pass(WITHDRAW_MS - 500);
    assert!(world.cluster.vm("web-1").run.host().is_some());
    assert_eq!((world.starts.len(), world.least_serving), (0, 2));
    world.pass(3000);
    assert_eq!(world.starts, ["web-1:a"]);
}

fn sized(runner: &'static str, replicas: Option<u32>) -> Attribute {
    web(runner, |rollout| (rollout.replicas, rollout.canary) = (replicas, u32::from(replicas.is_some())))
}

#[test]
fn failed_change_of_replicas_keeps_the_old_vms() {
    let changes = [(Some(3), Some(1)), (None, Some(2)), (Some(2), None)];
    for ((before, after), on_failure) in
        changes.into_iter().flat_map(|change| [(change, OnFailure::RevertVm), (change, OnFailure::RevertAll)])
    {
        let mut world = World::with(&[sized("a", before)]);
        let old = world.names();
        world.cluster.ok(deployment(&[sized("bad", after)], on_failure));
        world.pass(120_000);
        assert_eq!((world.names(), world.result(2)), (old.clone(), Some(DeploymentResult::Reverted)));
        let state = &world.cluster.state;
        assert_eq!(state.members_of(&vm("web")).len(), old.split(' ').count());
        assert!(state.vms.iter().all(|(id, record)| state.serves(id, record) && !record.rollout.surplus));
        world.deploy(&[sized("b", after)]);
        world.pass(60_000);
        assert_eq!(world.cluster.state.vms.len(), after.unwrap_or(1) as usize);
    }
}

#[test]
fn surplus_replicas_serve_until_the_others_are_updated() {
    let mut world = World::with(&[sized("a", Some(3))]);
    for _ in 0..2 {
        world.deploy(&[sized("b", Some(1))]);
        world.pass(3000);
    }
    assert_eq!(world.cluster.state.rollouts.deployments.len(), 2, "the second deployment joins the first");
    assert!(world.cluster.state.serves(&vm("web-2"), world.cluster.vm("web-2")));
    world.pass(20_000);
    assert_eq!(world.names(), "web-0");
}

#[test]
fn abort_rollback_and_old_flake_keep_surplus_replicas() {
    let undo: [fn(&mut World); 3] = [
        |world| drop(world.control(2, Control::Abort).unwrap()),
        |world| drop(world.command(RolloutCommand::Rollback { to: None }).unwrap()),
        |world| drop(world.deploy(&[sized("a", Some(3))])),
    ];
    for undo in undo {
        let mut world = World::with(&[sized("a", Some(3))]);
        world.deploy(&[sized("b", Some(1))]);
        world.pass(5000);
        undo(&mut world);
        world.pass(60_000);
        assert_eq!(world.runners(), ["a"; 3].map(str::to_owned));
        assert_eq!(world.cluster.state.budget(&vm("web")).serving, 3);
    }
}

#[test]
fn failed_scaling_cannot_raise_use_twice() {
    let mut world = World::with(&[sized("a", Some(3))]);
    world.cluster.ok(fixture::policy(
        r#"{"tenants":{"default":{"quota":{"memoryMib":300},"allow":{"ports":[8080]}}}}"#,
    ));
    world.deploy(&[sized("bad", Some(1)), plain("db", "a", &[])]);
    world.pass(120_000);
    assert_eq!(world.cluster.state.vms.len(), 4);
    assert!(refusal(&mut world, &[sized("bad", Some(1)), plain("cache", "a", &[])]).contains("quota"));
}

#[test]
fn vm_with_a_local_volume_is_not_renamed() {
    let mut single = web("a", |rollout| rollout.replicas = None);
    single.2.disks = vec![fixture::volume("data", 10, blixard_model::definition::VolumeKind::Local)];
    let mut world = World::with(&[single]);
    assert!(refusal(&mut world, &[web("a", |_| {})]).contains("local volume"));
}

#[test]
fn other_vm_cannot_share_the_port_of_a_group() {
    let mut world = World::with(&[web("a", |_| {})]);
    let other = Attribute("other", "a", web("a", |_| {}).2, Rollout::default());
    assert!(refusal(&mut world, &[other]).contains("8080"));
}

#[test]
fn quota_counts_replicas_but_not_the_removed_ones() {
    let mut world = World::with(&[web("a", |_| {})]);
    world.cluster.ok(fixture::policy(
        r#"{"tenants":{"default":{"quota":{"memoryMib":300},"allow":{"ports":[8080]}}}}"#,
    ));
    assert!(refusal(&mut world, &[web("a", |rollout| rollout.replicas = Some(4))]).contains("quota"));
    let mut larger = web("b", |rollout| rollout.replicas = Some(2));
    larger.2.resources.memory_mib = 150;
    world.deploy(&[larger]);
    world.pass(30_000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
}

#[test]
fn bad_order_is_refused() {
    let mut world = World::with(&[web("a", |_| {}), plain("app", "a", &["db"]), plain("db", "a", &[])]);
    let cycle = refusal(&mut world, &[plain("db", "b", &["app"])]);
    assert_eq!(cycle, "`update.after` has a cycle: default/app after default/db after default/app");
    assert!(refusal(&mut world, &[plain("db", "b", &["db"])]).contains("cycle"));
    assert!(refusal(&mut world, &[plain("db", "b", &["typo"])]).contains("neither in this deployment"));
    assert!(refusal(&mut world, &[plain("db", "b", &["web-1"])]).contains("is a replica"));
    world.deploy(&[plain("db", "b", &["web"])]);
}

#[test]
fn drain_and_rollout_share_the_budget() {
    let mut world = World::with(&[web("a", |_| {})]);
    let node = NodeId(world.host("web-2"));
    world.deploy(&[web("b", |_| {})]);
    let eligibility = Eligibility::Draining { max_parallel: 3, deadline: None };
    world.cluster.ok(Command::Fence(FenceCommand::SetEligibility { node, eligibility }));
    assert!(world.cluster.apply(Command::MoveVm { vm: vm("web-2"), epoch: Epoch(1) }).is_err());
    world.pass(60_000);
    assert_eq!((world.result(2), world.least_serving), (Some(DeploymentResult::Succeeded), 2));
    assert_ne!(world.host("web-2"), node.0);
}

#[test]
fn old_records_are_dropped() {
    let mut world = World::with(&[plain("db", "a", &[])]);
    for runner in ["b", "a"].into_iter().cycle().take(DEPLOYMENTS_KEPT + 4) {
        world.deploy(&[plain("db", runner, &[])]);
        world.pass(1500);
    }
    let rollouts = &world.cluster.state.rollouts;
    assert_eq!((rollouts.deployments.len(), rollouts.forgotten), (DEPLOYMENTS_KEPT, 5));
}
