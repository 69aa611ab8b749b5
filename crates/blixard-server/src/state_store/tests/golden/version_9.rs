//! The golden log of state machine version 9: replicas, rollouts and rollbacks.

use blixard_core::model::command::{Control, RolloutCommand};
use blixard_model::settings::{OnFailure, Promote, Rollout};

use super::*;

/// Deploys `store`, and the replicas of `app`, which are updated after it.
pub(super) fn flake(runner: &str, replicas: u32) -> Command {
    let definitions =
        (0..replicas).map(|index| format!("app-{index}")).chain(["store".to_owned()]).map(|name| {
            let Command::Deploy(one) = deploy(&name, runner, |_| {}) else { panic!() };
            one
        });
    let mut all = definitions.reduce(|all, one| Deploy { vms: [all.vms, one.vms].concat(), ..one }).unwrap();
    let (replicas, after) = (Some(replicas), vec!["store".parse().unwrap()]);
    let settings = Rollout {
        strategy: blixard_model::settings::UpdateStrategy::Restart,
        protection: blixard_model::settings::Protection::default(),
        routes: [].into(),
        replicas,
        max_parallel: 1,
        canary: 1,
        promote: Promote::Manual,
        min_healthy_ms: Some(1),
        after,
    };
    let settings = [("app".parse().unwrap(), settings)].into();
    all.rollout = DeployRollout {
        guarded_paths: [].into(),
        check_options: [].into(),
        data: Box::default(),
        gitops: None,
        protection: [].into(),
        routes: [].into(),
        settings,
        on_failure: OnFailure::RevertAll,
        commit: Some("a".repeat(40)),
    };
    Command::Deploy(all)
}

#[test]
fn version_9_log_matches_golden_digests() {
    let announce = |node| Command::AnnounceVersion { node: NodeId(node), newest: StateMachineVersion::V9 };
    let advance = || Command::Rollout(RolloutCommand::Advance);
    let control = |deployment, control| Command::Rollout(RolloutCommand::Control { deployment, control });
    let runs = |vm, number, health| {
        let running = VmReport::Running { generation: GenerationNumber(number), health };
        vec![report(1, number * 2, vm, 1, running), advance(), advance()]
    };
    let healthy = |vm, number| runs(vm, number, HealthStatus::Healthy);
    let log = [
        members(),
        vec![advance(), announce(1), announce(2), flake("a", 2), place("app-0", 1, 1), place("store", 1, 1)],
        healthy("store", 1),
        vec![place("app-0", 1, 1), place("app-1", 1, 1)],
        healthy("app-0", 1),
        healthy("app-1", 1),
        vec![flake("b", 2), control(2, Control::Pause), control(2, Control::Resume)],
        healthy("store", 2),
        healthy("app-0", 2),
        vec![control(2, Control::Promote)],
        healthy("app-1", 2),
        vec![flake("c", 3)],
        healthy("store", 3),
        runs("store", 3, HealthStatus::Unhealthy { reason: "no answer".into() }),
        vec![control(3, Control::Abort), control(3, Control::Abort), flake("b", 1)],
        vec![Command::Rollout(RolloutCommand::Rollback { to: Some(1) })],
        vec![Command::Rollout(RolloutCommand::RollbackVm { vm: "app".parse().unwrap(), generation: None })],
        instances(),
        troubles(),
        vec![advance()],
    ];
    let digests = made_of(log.concat());
    insta::assert_snapshot!(Sha256Hash::of(digests.as_bytes()), @"sha256-tqUT+aUau9RJO5d4IV+UMglDvrC+QKo6wLQNPaqhXRg=");
}
