//! Rollouts with `update.strategy = "switch"`.

use super::*;
use crate::deploy::switch_gaps;
use crate::notify::state::TopicKind;

fn switching(runner: &'static str, replicas: Option<u32>) -> Attribute {
    let mut attribute = web(runner, |rollout| rollout.replicas = replicas);
    attribute.2.update.strategy = blixard_model::definition::UpdateStrategy::Switch;
    attribute
}

#[test]
fn switch_keeps_the_budget_and_the_last_backend() {
    for (replicas, backends) in [(Some(3), 2), (Some(1), 1), (None, 1)] {
        for (runner, result) in [("b", DeploymentResult::Succeeded), ("bad", DeploymentResult::Reverted)] {
            let mut world = World::with(&[switching("a", replicas)]);
            world.deploy(&[switching(runner, replicas)]);
            world.pass(60_000);
            assert_eq!(world.result(2), Some(result), "{replicas:?} {runner}");
            assert_eq!(world.starts.len(), 0, "{replicas:?} {runner}");
            assert_eq!(world.least_backends, backends, "{replicas:?} {runner}");
        }
    }
}

#[test]
fn switched_canary_waits_for_promotion() {
    let mut world = World::with(&[switching("a", Some(3))]);
    let mut next = switching("b", Some(3));
    (next.3.canary, next.3.promote) = (1, Promote::Manual);
    world.deploy(&[next]);
    world.pass(60_000);
    assert_eq!(world.runners(), ["b", "a", "a"]);
}

#[test]
fn rollback_during_a_switch_waits_for_the_host() {
    let mut world = World::with(&[switching("a", None)]);
    world.deploy(&[switching("b", None)]);
    world.pass(500);
    world.silent.push(world.host("web"));
    world.command(RolloutCommand::Rollback { to: None }).unwrap();
    world.pass(5000);
    assert_eq!(world.result(3), None, "the guest may run either generation");
    world.silent.clear();
    world.pass(5000);
    assert_eq!(world.result(3), Some(DeploymentResult::Succeeded));
}

#[test]
fn update_in_place_continues_the_switched_generation() {
    let mut world = World::with(&[switching("a", None)]);
    for (runner, priority) in [("a", 1), ("b", 1), ("b", 2)] {
        let mut next = switching(runner, None);
        next.2.placement.priority = priority;
        world.deploy(&[next]);
        world.pass(5000);
    }
    assert_eq!((world.cluster.vm("web").booted, world.starts.len()), (Some(GenerationNumber(3)), 0));
}

#[test]
fn memory_restarts_and_a_port_switches() {
    let mut world = World::with(&[switching("a", None)]);
    let mut next = switching("b", None);
    next.2.ports.get_mut("http").unwrap().port = 81;
    world.deploy(std::slice::from_ref(&next));
    world.pass(5000);
    assert_eq!(world.starts, [""; 0]);
    next.2.resources.memory_mib += 1;
    world.deploy(&[next]);
    world.pass(5000);
    assert_eq!((world.starts.len(), world.cluster.vm("web").switch), (1, None));
}

#[test]
fn gaps_are_sought_once_for_a_group_and_not_for_a_restart() {
    let world = World::with(&[switching("a", Some(3))]);
    let switches = |next: Attribute, rollback_data| {
        let mut deploy = flake_deploy(&[next]);
        deploy.rollout.protection.entry(vm("web")).or_default().rollback_data = rollback_data;
        switch_gaps::switches(&world.cluster.state, &deploy.vms, &deploy.rollout).len()
    };
    let mut larger = switching("b", Some(3));
    larger.2.resources.memory_mib += 1;
    assert_eq!(switches(switching("b", Some(3)), false), 1);
    assert_eq!(switches(switching("a", Some(3)), false), 0, "the runner is the same");
    assert_eq!(switches(switching("b", Some(3)), true), 0, "`rollbackData` restarts");
    assert_eq!(switches(larger, false), 0, "more memory restarts");
}

impl World {
    /// The guest reboots from inside, and then has this health.
    fn reboot(&mut self, name: &str, health: HealthStatus) {
        let host = self.host(name);
        let epoch = self.cluster.vm(name).current_epoch().0;
        let generation = self.cluster.vm(name).target.0;
        for health in [HealthStatus::Pending, health] {
            self.cluster.ok(report(host, name, epoch, running(generation, health)));
        }
    }

    fn problem(&self) -> String {
        self.cluster.problems(TopicKind::Vm).concat()
    }
}

fn unhealthy() -> HealthStatus {
    HealthStatus::Unhealthy { reason: "broken".into() }
}

#[test]
fn failed_first_boot_names_the_last_booted_generation() {
    let mut world = World::with(&[switching("a", None)]);
    // More switches than generations are kept. Each second one is followed by an update in place.
    for priority in 0..12 {
        let mut next = switching(if priority % 4 < 2 { "b" } else { "c" }, None);
        next.2.placement.priority = priority;
        world.deploy(&[next]);
        world.pass(5000);
    }
    world.reboot("web", unhealthy());
    let problem = world.problem();
    assert!(problem.contains("in the first boot of generation 13"), "{problem}");
    assert!(problem.contains("generation 1 is the last that has booted"), "{problem}");
}

#[test]
fn failed_first_boot_of_a_replica_rolls_its_group_back() {
    let mut world = World::with(&[switching("a", Some(3))]);
    world.deploy(&[switching("b", Some(3))]);
    world.pass(60_000);
    world.command(RolloutCommand::Scale { group: vm("web"), replicas: 4 }).unwrap();
    world.pass(500);
    // The new replica has no earlier generation.
    for replica in ["web-1", "web-3"] {
        world.reboot(replica, unhealthy());
    }
    assert_eq!(world.cluster.hints(TopicKind::Vm), ["blixard vm rollback default/web 1"; 2]);
}

#[test]
fn change_of_settings_does_not_count_as_a_boot() {
    let mut world = World::with(&[switching("a", None)]);
    let mut next = switching("b", None);
    world.deploy(std::slice::from_ref(&next));
    world.pass(5000);
    next.3.min_healthy_ms = Some(1);
    world.deploy(&[next]);
    world.pass(5000);
    world.reboot("web", unhealthy());
    let problem = world.problem();
    assert!(problem.contains("in the first boot of generation 3"), "{problem}");
    assert!(problem.contains("generation 1 is the last that has booted"), "{problem}");
}

#[test]
fn generation_that_has_booted_once_is_an_ordinary_problem() {
    let mut world = World::with(&[switching("a", None)]);
    world.deploy(&[switching("b", None)]);
    world.pass(5000);
    world.reboot("web", HealthStatus::Healthy);
    world.reboot("web", unhealthy());
    let problem = world.problem();
    assert!(problem.contains("is unhealthy: broken"), "{problem}");
}
