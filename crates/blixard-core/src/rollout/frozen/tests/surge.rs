//! Updates and drains of VMs with `update.strategy = "surge"`.

use std::assert_matches;

use blixard_model::definition::VolumeKind;
use blixard_model::settings::UpdateStrategy;

use super::*;
use crate::fixture::{delete, desired, discard, policy, volume};
use crate::model::command::FenceCommand;
use crate::model::rejection::RolloutRejection;
use crate::model::{Desired, Eligibility};
use crate::network::names::Resolved;

pub(super) fn single(runner: &'static str) -> Attribute {
    web(runner, |rollout| (rollout.replicas, rollout.strategy) = (None, UpdateStrategy::Surge))
}

/// Deployment 2 has just started the second instance of `web`, with the runner `b`.
fn surging() -> World {
    let mut world = World::with(&[single("a")]);
    world.deploy(&[single("b")]);
    world
}

fn group(runner: &'static str) -> Attribute {
    web(runner, |rollout| (rollout.canary, rollout.strategy) = (1, UpdateStrategy::Surge))
}

fn with_memory(Attribute(name, runner, mut spec, rollout): Attribute, memory_mib: u64) -> Attribute {
    spec.resources.memory_mib = memory_mib;
    Attribute(name, runner, spec, rollout)
}

impl World {
    fn address(&self, name: &str) -> Resolved {
        NetworkMap::of(&self.cluster.state).resolve(&vm("client"), &[name])
    }

    fn own_address(&self, name: &str) -> Resolved {
        Resolved::Addresses(vec![self.cluster.state.network.addresses[&vm(name)]])
    }

    fn set_eligibility(&mut self, node: u64, eligibility: Eligibility) {
        self.cluster.ok(Command::Fence(FenceCommand::SetEligibility { node: NodeId(node), eligibility }));
    }

    fn drain(&mut self, node: u64) {
        self.set_eligibility(node, Eligibility::Draining { max_parallel: 1, deadline: None });
    }
}

#[test]
fn second_instance_takes_over_before_the_first_stops() {
    let mut world = World::with(&[single("a")]);
    let host = world.host("web");
    let first = world.address("web");
    let addresses = |world: &World| {
        let vms = NetworkMap::of(&world.cluster.state).vms;
        vms.into_iter().map(|(name, vm)| (name, vm.address)).collect::<Vec<_>>()
    };
    let reserved = addresses(&world);
    world.deploy(&[single("b")]);
    world.pass(500);
    assert_eq!((world.names().as_str(), world.address("web")), ("web web--surge", first.clone()));
    world.pass(500);
    assert_eq!((world.runner("web").as_str(), world.address("web")), ("b", world.own_address("web")));
    assert_ne!(world.address("web"), first);
    assert_eq!(world.address("web--surge"), Resolved::Forward);
    let assigned = assignments_of(&world.cluster.state, NodeId(host)).assignments;
    let Intent::Run(new) = &assigned[&vm("web--surge")].intent else { panic!("{assigned:?}") };
    assert_eq!(new.spec.identity.as_ref().unwrap().host_name.as_deref(), Some("web"));
    assert_matches!(&assigned[&vm("web")].intent, Intent::Run(old) if old.generation == GenerationNumber(1));
    world.pass(WITHDRAW_MS + 500);
    assert_eq!((world.names().as_str(), world.result(2)), ("web", Some(DeploymentResult::Succeeded)));
    world.deploy(&[single("c")]);
    world.pass(5000);
    assert_eq!((world.starts.join(" ").as_str(), world.least_backends), ("web--surge:b web--surge:c", 1));
    assert_eq!((world.address("web"), addresses(&world)), (first, reserved));
}

#[test]
fn failed_generation_never_gets_traffic() {
    let mut world = World::with(&[single("a")]);
    let before = world.cluster.vm("web").run.clone();
    world.deploy(&[single("bad")]);
    world.pass(5000);
    assert_eq!((world.result(2), world.names().as_str()), (Some(DeploymentResult::Reverted), "web"));
    assert_eq!((&world.cluster.vm("web").run, world.least_backends), (&before, 1));
    assert_eq!(world.served, ["a".to_owned()].into());
}

#[test]
fn failure_of_the_host_gets_a_second_attempt() {
    let mut world = surging();
    world.pass(500);
    let failure = VmReport::HostFailed { generation: GenerationNumber(2), reason: "no peer".into() };
    world.cluster.ok(report(world.host("web--surge"), "web--surge", 2, failure));
    world.pass(30_000);
    assert_eq!((world.result(2), world.least_backends), (Some(DeploymentResult::Succeeded), 1));
}

#[test]
fn all_replicas_serve_throughout_canary_and_revert() {
    let mut world = World::with(&[group("a")]);
    let hosts = WEB.map(|name| world.host(name));
    world.deploy(&[group("b")]);
    world.pass(5000);
    assert_eq!(world.runners(), ["b", "a", "a"]);
    assert_eq!(world.address("web-0"), world.own_address("web-0"));
    world.pass(10_000);
    world.control(2, Control::Abort).unwrap();
    world.pass(30_000);
    assert_eq!(world.result(2), Some(DeploymentResult::Aborted));
    assert_eq!(world.runners(), ["a"; 3].map(String::from));
    assert_eq!((world.least_backends, WEB.map(|name| world.host(name))), (3, hosts));
}

#[test]
fn drain_starts_the_vm_elsewhere_first() {
    let mut world = World::with(&[single("a")]);
    for _ in 0..2 {
        let from = world.host("web");
        world.drain(from);
        world.pass(10_000);
        assert_ne!(world.host("web"), from);
        assert_eq!((world.names().as_str(), world.least_backends), ("web", 1));
    }
}

#[test]
fn cancelled_drain_deletes_the_second_instance() {
    let mut world = World::with(&[single("a")]);
    let from = world.host("web");
    world.drain(from);
    world.pass(1000);
    assert_eq!(world.names(), "web web--surge");
    assert_eq!(
        world.cluster.state.movement(&vm("web")),
        Some(crate::model::Movement::Surge { from: NodeId(from) })
    );
    assert_eq!(scheduler::drain::on_the_way(&world.cluster.state, NodeId(from)), [vm("web")]);
    world.set_eligibility(from, Eligibility::Open);
    world.pass(2000);
    assert_eq!((world.names().as_str(), world.host("web")), ("web", from));
}

#[test]
fn later_deployment_joins_replaces_or_cancels_the_surge() {
    for (next, starts) in [("b", "web--surge:b"), ("c", "web--surge:b web--surge:c"), ("a", "web--surge:b")] {
        let mut world = surging();
        world.pass(500);
        world.deploy(&[single(next)]);
        world.pass(10_000);
        assert_eq!((world.runner("web").as_str(), world.starts.join(" ").as_str()), (next, starts));
        assert_eq!((world.names().as_str(), world.least_backends), ("web", 1));
    }
}

#[test]
fn stop_or_deletion_ends_both_instances() {
    let mut world = surging();
    world.cluster.ok(desired("web", Desired::Stopped));
    world.pass(2000);
    assert_eq!((world.names().as_str(), world.runner("web").as_str()), ("web", "b"));
    for delay_ms in [500, 1000, 5000] {
        let mut world = surging();
        world.pass(delay_ms);
        world.cluster.ok(delete("web"));
        world.pass(5000);
        let state = &world.cluster.state;
        assert!(state.vms.is_empty() && state.network.addresses.is_empty(), "{delay_ms}");
        assert!(state.rollouts.surges.is_empty() && state.rollouts.swapped.is_empty());
    }
}

#[test]
fn data_is_kept_and_deleted_under_the_own_name() {
    let swapped = || {
        let mut world = surging();
        world.pass(1000);
        world
    };
    let mut world = swapped();
    let mut with_volume = web("c", |rollout| rollout.replicas = None);
    with_volume.2.disks.push(volume("data", 1, VolumeKind::Local));
    world.deploy(&[with_volume]);
    world.pass(10_000);
    let set = assignments_of(&world.cluster.state, NodeId(world.host("web")));
    assert_eq!(set.assignments.keys().collect::<Vec<_>>(), [&vm("web")]);

    let mut world = swapped();
    let host = world.host("web");
    world.cluster.ok(discard("web"));
    world.pass(5000);
    let set = assignments_of(&world.cluster.state, NodeId(host));
    assert_eq!(set.discarded.keys().collect::<Vec<_>>(), [&vm("web")]);
}

#[test]
fn lack_of_capacity_or_quota_is_refused_at_once() {
    let mut world = World::with(&[single("a")]);
    let mut refusal =
        |attribute| world.cluster.apply(deployment(&[attribute], OnFailure::RevertVm)).unwrap_err();
    let refused = refusal(with_memory(single("b"), 5000));
    assert_matches!(refused, Rejection::Rollout(RolloutRejection::SurgeCapacity { .. }), "{refused}");
    let refused = refusal(plain("web--surge", "a", &[]));
    assert_matches!(refused, Rejection::Rollout(RolloutRejection::SurgeName { .. }), "{refused}");
    world.cluster.ok(policy(r#"{"tenants": {"default": {"quota": {"vms": 1}}}}"#));
    let refused = world.cluster.apply(deployment(&[single("b")], OnFailure::RevertVm)).unwrap_err();
    assert!(
        refused.to_string().contains("second instance") && refused.to_string().contains("quota"),
        "{refused}"
    );
}

#[test]
fn rollback_without_room_restarts_the_vm() {
    let mut world = surging();
    world.pass(5000);
    world.cluster.ok(policy(r#"{"tenants": {"default": {"quota": {"vms": 1}}}}"#));
    world.command(RolloutCommand::Rollback { to: None }).unwrap();
    world.pass(5000);
    assert_eq!(world.starts.join(" "), "web--surge:b web:a");
}

#[test]
fn second_instances_take_turns_in_a_tight_quota() {
    let wide =
        |runner| web(runner, |rollout| (rollout.max_parallel, rollout.strategy) = (3, UpdateStrategy::Surge));
    let mut world = World::with(&[wide("a")]);
    world.cluster.ok(policy(r#"{"tenants": {"default": {"quota": {"vms": 4}}}}"#));
    world.deploy(&[wide("b")]);
    assert_eq!(world.wait_of("web-1"), Some(Wait::Room));
    world.pass(30_000);
    assert_eq!((world.result(2), world.least_backends), (Some(DeploymentResult::Succeeded), 3));
}
