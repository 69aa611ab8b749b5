//! What a generation's host must check during a rollout, and how its diagnosis affects the rollout.

use blixard_model::settings::UpdateStrategy;

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::fencing::assignment::Expectations;
use crate::model::Diagnosis;

/// A single VM whose only port has this name, number and published port.
fn single(runner: &'static str, name: &str, port: u16, publish: u16) -> Attribute {
    let mut attribute = web(runner, |rollout| rollout.replicas = None);
    attribute.2.ports = [(name.to_owned(), Port::new(port, Some(publish), Protocol::Tcp))].into();
    attribute
}

impl World {
    fn diagnose(&mut self, name: &str, diagnosis: Diagnosis) {
        let record = self.cluster.vm(name);
        let found = VmReport::Diagnosed { generation: record.target, diagnosis: diagnosis.into() };
        let instance = self.cluster.state.instance_name(&vm(name)).to_string();
        self.cluster.ok(report(self.host(name), &instance, record.last_epoch.0, found));
    }

    fn answers(&mut self, name: &str) {
        self.diagnose(name, Diagnosis { open_ports: [80].into(), ..Diagnosis::default() });
    }

    fn expected(&self, name: &str) -> Expectations {
        Expectations::of(&self.cluster.state, &vm(name)).unwrap()
    }
}

#[test]
fn port_is_required_where_the_previous_generation_answered() {
    for (has_answered, next, required) in [
        (true, single("b", "http", 81, 8081), &[81][..]),
        (true, single("b", "other", 80, 8081), &[80]),
        (true, single("b", "other", 81, 8080), &[81]),
        (true, single("b", "other", 81, 8081), &[]),
        (false, single("b", "http", 80, 8080), &[]),
        // In place.
        (true, single("a", "http", 80, 8081), &[]),
    ] {
        let mut world = World::with(&[single("a", "http", 80, 8080)]);
        if has_answered {
            world.answers("web");
        }
        world.deploy(&[next]);
        assert_eq!(Vec::from_iter(world.expected("web").required), required);
    }
}

#[test]
fn surge_passes_the_answered_ports_on() {
    let surging =
        |runner| web(runner, |rollout| (rollout.replicas, rollout.strategy) = (None, UpdateStrategy::Surge));
    let mut world = World::with(&[surging("a")]);
    world.deploy(&[surging("b")]);
    world.pass(500);
    world.answers("web--surge");
    world.pass(30_000);
    assert!(world.cluster.vm("web").diagnosis().unwrap().has_checked(80));
    world.deploy(&[surging("c")]);
    world.pass(500);
    assert_eq!(world.expected("web--surge").required, [80].into());
}

#[test]
fn rollout_waits_for_a_recovering_unit() {
    let replica = |runner| web(runner, |rollout| rollout.replicas = Some(1));
    let mut world = World::with(&[replica("a")]);
    world.deploy(&[replica("b")]);
    world.pass(9000);
    world.diagnose("web-0", Diagnosis { is_recovering: true, ..Diagnosis::default() });
    world.pass(60_000);
    assert_eq!((world.result(2), world.expected("web-0").is_proven), (None, false));
    world.answers("web-0");
    world.pass(1000);
    assert_eq!(world.result(2), Some(DeploymentResult::Succeeded));
    assert!(world.expected("web-0").is_proven);
}

#[test]
fn hosts_get_no_expectations_before_version_11() {
    let mut world = World::with(&[single("a", "http", 80, 8080)]);
    world.cluster.state.machine_version = StateMachineVersion::V10;
    assert_eq!(Expectations::of(&world.cluster.state, &vm("web")), None);
}
