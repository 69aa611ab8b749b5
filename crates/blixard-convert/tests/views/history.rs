//! A VM after a generation has failed.

use blixard_api::v1::deploy_event::Event;
use blixard_api::v1::{self, GenerationOutcome};
use blixard_convert::{explanation_view, stage_reached, vm_view};
use blixard_core::deploy::progress::Stage;
use blixard_core::model::HealthStatus;
use blixard_core::model::command::{Command, RolloutCommand};
use blixard_core::scheduler::explain::explain;

use crate::fixture::{Cluster, failed, place, report, running, spec, starting, vm};

fn become_healthy(cluster: &mut Cluster, epoch: u64, generation: u64) {
    cluster.ok(report(1, "web", epoch, starting(generation)));
    cluster.ok(report(1, "web", epoch, running(generation, HealthStatus::Healthy)));
    cluster.ok(Command::Rollout(RolloutCommand::Advance));
}

/// `web` is healthy on generation 1, and generation 2 has been deployed.
fn updating() -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "a", spec(100));
    cluster.ok(place("web", 1, 1));
    become_healthy(&mut cluster, 1, 1);
    cluster.deploy("web", "b", spec(100));
    cluster
}

fn rolled_back() -> Cluster {
    let mut cluster = updating();
    cluster.ok(report(1, "web", 1, failed(2, "boom")));
    cluster.ok(place("web", 1, 2));
    become_healthy(&mut cluster, 2, 1);
    cluster
}

fn last_change(cluster: &Cluster) -> v1::Event {
    let explanation = explain(&cluster.state, &vm("web"), cluster.at).unwrap();
    explanation_view(&cluster.state, &vm("web"), cluster.vm("web"), &explanation).asked.unwrap()
}

#[test]
fn generations_have_outcome_and_deployment_number() {
    let cluster = rolled_back();
    let view = vm_view(&cluster.state, &vm("web"), cluster.vm("web"), None, None);
    let history: Vec<_> =
        view.generations.iter().map(|entry| (entry.deployment_number, entry.outcome())).collect();
    assert_eq!(history, [(1, GenerationOutcome::Healthy), (2, GenerationOutcome::Failed)]);
}

#[test]
fn failed_stage_has_the_healthy_generation() {
    let healthy = |cluster: Cluster| {
        let event = stage_reached(&cluster.state, &vm("web"), &Stage::Failed("boom".to_owned())).event;
        let Some(Event::Stage(reached)) = event else { panic!("{event:?}") };
        reached.healthy_generation
    };
    assert_eq!([updating(), rolled_back()].map(healthy), [None, Some(1)]);
}

#[test]
fn rollback_is_the_last_change() {
    let mut manual = updating();
    become_healthy(&mut manual, 1, 2);
    manual.ok(Command::Rollout(RolloutCommand::Rollback { to: None }));
    for (cluster, detail) in
        [(manual, "deployment 3"), (rolled_back(), "generation 2 of deployment 2 was undone")]
    {
        let change = last_change(&cluster);
        assert_eq!((&*change.kind, change.generation, &*change.detail), ("rolled-back", Some(1), detail));
    }
}
