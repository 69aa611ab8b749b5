//! Moves of `db` from the first host to the second, and what each failure leaves behind.

use std::assert_matches;

use blixard_model::Epoch;
use blixard_model::FailureCause;
use blixard_model::definition::{MovePolicy, RunnerFacts, ShareProtocol};
use blixard_model::settings::Rollout;

use super::*;
use crate::cluster::state::version::StateMachineVersion;
use crate::data::state::MoveMethod;
use crate::data::state::OperationPhase::{
    Booting, Comparing, Copying, Fetching, Migrating, Preparing, Starting, Stopping, Switching, Verifying,
};
use crate::fencing::assignment::Intent;
use crate::fixture::{back, copied, equal_closure, failed, share, volume_gone};
use crate::model::command::{FenceCommand, MoveRequest};
use crate::model::{NodeFacts, Run, VolumeDisposition};
use crate::scheduler::drain::{self, DrainBlocker};

const LIVE: [OperationPhase; 8] =
    [Preparing, Fetching, Comparing, Starting, Copying, Verifying, Migrating, Switching];

fn movable() -> Definition {
    Definition { live_migration: true, can_shutdown: true, ..database() }
}

fn running_with(spec: Definition) -> Cluster {
    booted(&[(1, 1024), (2, 1024)], spec)
}

fn move_to(node: u64, live: Option<bool>) -> Command {
    begin(OperationRequest::Move(MoveRequest { to: NodeId(node), live, is_drain: false }))
}

/// A live move that has reached this phase.
fn in_phase(phase: OperationPhase) -> Cluster {
    let mut cluster = running_with(movable());
    cluster.ok(move_to(2, None));
    cluster.move_until(phase);
    cluster
}

pub(super) fn drain_of_first(moves_volumes: bool) -> Command {
    Command::Fence(FenceCommand::Drain { node: NodeId(1), max_parallel: 1, within_ms: None, moves_volumes })
}

impl Cluster {
    fn move_report(&self, node: u64, status: PhaseStatus) -> Command {
        report_on(node, self.operation(), status)
    }

    /// Plays both hosts, and returns the phases that they have completed.
    fn move_until(&mut self, last: OperationPhase) -> Vec<OperationPhase> {
        let mut phases = Vec::new();
        while let Some(open) = self.state.data.operations.get(&vm("db")).filter(|open| open.phase != last) {
            let phase = open.phase;
            let moved = open.as_move().unwrap().clone();
            let done_on = |node: NodeId| self.move_report(node.0, done());
            let report = match phase {
                Preparing => done_on(moved.to),
                Fetching => report(moved.to.0, "db", moved.epoch.0, copied(1, None)),
                Comparing => {
                    self.ok(self.move_report(moved.from.0, PhaseStatus::Done(equal_closure())));
                    self.move_report(moved.to.0, PhaseStatus::Done(equal_closure()))
                }
                Starting => report(moved.to.0, "db", moved.epoch.0, starting(1)),
                _ if moved.method.transfer_phases().contains(&phase) => done_on(moved.from),
                _ => report(moved.from.0, "db", self.vm("db").current_epoch().0, VmReport::Stopped),
            };
            self.ok(report);
            assert!(!phases.contains(&phase), "the move stays in {phase:?}");
            phases.push(phase);
        }
        phases
    }

    fn intent(&self, node: u64) -> Option<(u64, &'static str)> {
        let assignment = assignments_of(&self.state, NodeId(node)).assignments.remove(&vm("db"))?;
        let intent = match assignment.intent {
            Intent::Run(_) => "run",
            Intent::Receive(_) => "receive",
            Intent::Kill => "kill",
            Intent::Stop | Intent::Unreadable(_) => "stop",
        };
        Some((assignment.epoch.0, intent))
    }

    /// The host and the instance of the current volume `data`.
    fn current(&self) -> (u64, u64) {
        let volume = &self.state.volumes[&vm("db")][&"data".parse().unwrap()];
        (volume.node.0, volume.instance.0)
    }

    /// The instances that a host must delete.
    fn deleted(&self, node: u64) -> Vec<u64> {
        let volumes = assignments_of(&self.state, NodeId(node)).deleted_volumes.remove(&vm("db"));
        volumes.unwrap_or_default().values().map(|instance| instance.0).collect()
    }

    fn report_health(&mut self, health: HealthStatus) {
        self.ok(report(2, "db", self.vm("db").current_epoch().0, running(1, health)));
    }

    #[track_caller]
    fn check_aborted(&self, words: &str) {
        let result = self.result();
        assert!(result.reason().is_some_and(|reason| reason.contains(words)), "{result:?}");
        assert_eq!((self.current(), self.deleted(1), self.deleted(2)), ((1, 1), vec![], vec![2, 2]));
        assert_eq!((self.intent(2), self.state.usage(NodeId(2)).memory_mib), (None, 0));
    }
}

#[test]
fn reserved_epoch_is_assigned_only_when_the_old_one_ends() {
    let mut cluster = in_phase(Preparing);
    assert_eq!(cluster.move_until(Switching), LIVE[..7]);
    assert_eq!((cluster.intent(1), cluster.intent(2)), (Some((1, "kill")), Some((2, "receive"))));
    assert_eq!((cluster.current(), cluster.state.usage(NodeId(2)).memory_mib), ((1, 1), 64));
    cluster.halt("db");
    assert_eq!((cluster.intent(1), cluster.intent(2), cluster.current()), (None, Some((2, "run")), (2, 2)));
    cluster.refuses(cancel(1), "is committed");
    assert_eq!(cluster.state.usage(NodeId(2)).disk_mib, 120);
    assert!(cluster.deleted(1).is_empty(), "the source is deleted before the target has judged the VM");
    cluster.report_health(HealthStatus::Healthy);
    assert_eq!((cluster.result(), cluster.deleted(1)), (OperationResult::Succeeded, vec![1, 1]));
    for name in ["data", "log"] {
        cluster.ok(volume_gone(1, "db", name, 1));
    }
    assert_eq!((cluster.state.usage(NodeId(1)).disk_mib, cluster.current()), (0, (2, 2)));
}

#[test]
fn each_method_has_its_phases() {
    let other = Definition { hypervisor: Hypervisor::Firecracker, live_migration: false, ..movable() };
    for (spec, phases) in [
        (movable(), &[Preparing, Fetching, Copying, Verifying, Stopping, Switching][..]),
        (other, &[Preparing, Fetching, Stopping, Copying, Verifying]),
    ] {
        let mut cluster = running_with(spec);
        cluster.ok(move_to(2, Some(false)));
        assert_eq!(cluster.move_until(Booting), phases);
        assert_eq!((cluster.intent(2), cluster.current()), (Some((3, "run")), (2, 2)));
    }
}

#[test]
fn stopped_and_deleted_vms_move_without_a_start() {
    for command in [desired("db", Desired::Stopped), crate::fixture::delete("db")] {
        let mut cluster = running_with(movable());
        cluster.ok(command);
        cluster.halt("db");
        cluster.refuses(move_to(2, Some(true)), "it is not running");
        cluster.ok(move_to(2, None));
        cluster.move_until(Booting);
        assert_eq!(cluster.result(), OperationResult::Succeeded);
        assert_eq!(cluster.current().0, 2);
        assert_eq!(cluster.intent(2), None);
        assert_eq!(cluster.deleted(1), [0_u64; 0]);
    }
}

#[test]
fn unfit_target_is_refused_before_any_copy() {
    let fit = facts(1024);
    for (facts, live, words) in [
        (NodeFacts { disk_mib: Some(100), ..fit.clone() }, None, "disk"),
        (facts(32), None, "memory"),
        (
            NodeFacts { machine_version: StateMachineVersion(9), ..fit.clone() },
            None,
            "cannot move VM default/db to n2",
        ),
        (NodeFacts { system: "aarch64-linux".to_owned(), ..fit.clone() }, None, "aarch64"),
        (NodeFacts { cpu: "other".to_owned(), ..fit.clone() }, Some(true), "n1 has cpu, and n2 has other"),
    ] {
        let mut cluster = running_with(movable());
        cluster.ok(session(2, 1, facts));
        cluster.refuses(move_to(2, live), words);
        assert!(cluster.orders(2).is_empty());
    }
    running_with(movable()).refuses(move_to(1, None), "is already on n1");
}

#[test]
fn policy_and_devices_decide_the_method() {
    let with = |policy| {
        let mut spec = movable();
        spec.placement.move_policy = policy;
        spec
    };
    let sharing = Definition { shares: vec![share("/nix/store", ShareProtocol::NineP)], ..movable() };
    for spec in
        [with(MovePolicy::Restart), sharing.clone(), Definition { live_migration: false, ..movable() }]
    {
        let mut cluster = running_with(spec);
        cluster.ok(move_to(2, None));
        assert_eq!(cluster.operation().as_move().unwrap().method, MoveMethod::Restart);
    }
    running_with(sharing).refuses(move_to(2, Some(true)), "shares directories");
    running_with(with(MovePolicy::Never)).refuses(move_to(2, Some(false)), "placement.move");
}

#[test]
fn failure_before_the_commit_leaves_the_vm_on_its_source() {
    for phase in LIVE {
        let broken = || PhaseStatus::Failed("the link is down".into());
        let reached = in_phase(phase);
        let mut failures = vec![
            (reached.move_report(1, broken()), "the link is down"),
            (reached.move_report(2, broken()), "the link is down"),
            (report(2, "db", 2, failed(1, "it was killed")), "the hypervisor on n2 has failed"),
            (cancel(1), "a user cancelled it"),
        ];
        if phase != Switching {
            failures.extend([1, 2].map(|node| (session(node, 2, facts(1024)), "has restarted")));
        }
        for (command, words) in failures {
            let mut cluster = reached.clone();
            cluster.ok(command);
            cluster.check_aborted(words);
            assert_eq!(cluster.intent(1), Some((1, "run")), "{phase:?}: {words}");
        }
    }
}

#[test]
fn stop_deployment_and_crash_end_a_move() {
    let reached = in_phase(Migrating);
    for (command, words) in [
        (desired("db", Desired::Stopped), "the VM was stopped"),
        (restart("db"), "being restarted"),
        (deploy(vec![definition("db", "two", movable())]), "a deployment changed the VM"),
        (report(1, "db", 1, failed(1, "it has crashed")), "the VM has exited"),
    ] {
        let mut cluster = reached.clone();
        let late = cluster.move_report(1, done());
        cluster.ok(command);
        cluster.check_aborted(words);
        cluster.refuses(late, "outdated");
    }
}

#[test]
fn change_of_settings_does_not_end_a_move() {
    for phase in LIVE {
        let mut cluster = in_phase(phase);
        let mut command = deploy_of(vec![definition("db", "one", movable())]);
        command.rollout.settings.insert(vm("db"), Rollout { max_parallel: 2, ..Rollout::default() });
        cluster.ok(Command::Deploy(command));
        assert_eq!(cluster.vm("db").target.0, 2, "{phase:?}");
        cluster.move_until(Switching);
        let on_target = |cluster: &Cluster| match cluster.intent_on(2, "db") {
            Intent::Receive(run) | Intent::Run(run) => {
                (run.generation.0, run.continues.map(|number| number.0))
            }
            intent => panic!("{intent:?}"),
        };
        assert_eq!(on_target(&cluster), (1, None), "{phase:?}");
        cluster.halt("db");
        assert_eq!(on_target(&cluster), (2, Some(1)), "{phase:?}");
        cluster.ok(report(2, "db", 2, running(2, HealthStatus::Healthy)));
        assert_eq!((cluster.result(), cluster.deleted(1)), (OperationResult::Succeeded, vec![1, 1]));
    }
}

#[test]
fn copy_is_never_promoted_when_the_source_is_lost() {
    for phase in LIVE {
        let mut cluster = in_phase(phase);
        cluster.ok(lost(1));
        cluster.check_aborted("the host n1 is lost");
        assert_eq!(scheduler::plan(&cluster.state, cluster.at).placements, []);
    }
}

#[test]
fn source_boots_at_a_new_epoch_if_the_target_is_lost_after_the_seal() {
    let mut cluster = in_phase(Switching);
    cluster.ok(lost(2));
    cluster.halt("db");
    cluster.ok(back(2));
    cluster.check_aborted("the host n2 is lost");
    cluster.at.0 += 60_000;
    let placed = scheduler::plan(&cluster.state, cluster.at).placements.pop().unwrap();
    assert_eq!((placed.node, placed.epoch), (NodeId(1), Epoch(3)));
}

#[test]
fn guest_that_is_killed_before_the_seal_does_not_move() {
    let mut cluster = running_with(movable());
    cluster.ok(move_to(2, Some(false)));
    cluster.move_until(Stopping);
    assert_eq!(cluster.intent(1), Some((1, "stop")));
    cluster.halt("db");
    cluster.check_aborted("did not shut down in time");
}

#[test]
fn committed_move_never_returns_to_the_old_images() {
    for failure in [lost(2), report(2, "db", 2, failed(1, "it has crashed"))] {
        let mut cluster = in_phase(Booting);
        cluster.ok(failure);
        cluster.at.0 += 60_000;
        let placements = scheduler::plan(&cluster.state, cluster.at).placements;
        assert!(placements.iter().all(|placed| placed.node == NodeId(2)), "{placements:?}");
        assert_matches!(cluster.result(), OperationResult::Failed(_));
        assert_eq!((cluster.current(), cluster.deleted(1)), ((2, 2), vec![]));
        let kept = cluster.state.abandoned[&vm("db")].iter().map(|(_, image)| image.disposition);
        assert!(kept.eq([VolumeDisposition::Superseded { by: Epoch(2) }; 2]));
    }
}

#[test]
fn drain_moves_volumes_only_on_request_and_retries_later() {
    let mut cluster = running_with(movable());
    cluster.ok(drain_of_first(false));
    assert_eq!(drain::plan(&cluster.state, cluster.at).operations, []);
    cluster.ok(drain_of_first(true));
    let requests = |cluster: &Cluster| drain::plan(&cluster.state, cluster.at).operations;
    let [(_, request)] = requests(&cluster)[..] else { panic!() };
    assert_eq!(request, MoveRequest { to: NodeId(2), live: None, is_drain: true });
    cluster.ok(begin(OperationRequest::Move(request)));
    cluster.move_until(Migrating);
    assert_eq!(requests(&cluster), []);
    cluster.ok(cluster.move_report(1, PhaseStatus::Failed("the guest is too busy".into())));
    let staying = drain::plan(&cluster.state, cluster.at).staying;
    assert_matches!(staying[&vm("db")], DrainBlocker::Retry { .. }, "{staying:?}");
    cluster.at.0 += 60_000;
    assert_eq!(requests(&cluster)[0].1.live, Some(false));
}

#[test]
fn drain_of_a_stateless_vm_is_recorded_as_an_operation() {
    let mut cluster = running_with(spec(64));
    cluster.ok(drain_of_first(false));
    cluster.ok(Command::MoveVm { vm: vm("db"), epoch: Epoch(1) });
    assert_eq!((cluster.operation().noun(), cluster.operation().phase), ("move", Stopping));
    cluster.halt("db");
    assert_matches!(cluster.vm("db").run, Run::Unplaced { .. });
    cluster.boot("db", 2, HealthStatus::Healthy);
    assert_eq!(cluster.result(), OperationResult::Succeeded);
}

/// The method of a move that then fails for this reason.
fn attempt(cluster: &mut Cluster, reason: &str) -> MoveMethod {
    cluster.ok(move_to(2, None));
    let method = cluster.operation().as_move().unwrap().method;
    cluster.ok(cluster.move_report(1, PhaseStatus::Failed(reason.into())));
    method
}

#[test]
fn guest_without_mirrors_moves_while_stopped() {
    let runner = RunnerFacts { lacks_qmp: true, ..RunnerFacts::default() };
    let mut plain = running_with(Definition { runner, ..database() });
    assert_eq!(attempt(&mut plain, "any"), MoveMethod::Offline);
    let mut cluster = running_with(movable());
    let methods = ["the link is down", &FailureCause::NoLiveCopy.words(), "any"]
        .map(|reason| attempt(&mut cluster, reason));
    assert_eq!(methods, [MoveMethod::Live, MoveMethod::Live, MoveMethod::Offline]);
    cluster.refuses(move_to(2, Some(true)), &FailureCause::NoLiveCopy.words());
}

#[test]
fn portable_cpu_moves_live_until_the_target_is_unfit() {
    let portable = Definition {
        runner: RunnerFacts { portable_cpu: Some("Nehalem".to_owned()), ..RunnerFacts::default() },
        ..movable()
    };
    for (spec, first) in [(movable(), MoveMethod::Restart), (portable, MoveMethod::Live)] {
        let mut cluster = running_with(spec);
        cluster.ok(session(2, 2, NodeFacts { cpu: "another".to_owned(), ..facts(1024) }));
        assert_eq!(
            [&FailureCause::CpuDiffers.words(), "any"].map(|reason| attempt(&mut cluster, reason)),
            [first, MoveMethod::Restart]
        );
    }
}

/// A move whose hosts have reported different copies of the closure.
fn with_different_closures(spec: Definition, live: Option<bool>) -> Cluster {
    let mut cluster = running_with(spec);
    cluster.ok(move_to(2, live));
    cluster.move_until(Comparing);
    for node in [1, 1, 2] {
        assert_eq!((cluster.operation().phase, cluster.intent(2)), (Comparing, None));
        let result = PhaseResult {
            closure_digest: Some(blixard_model::Sha256Hash([node; 32])),
            ..PhaseResult::default()
        };
        cluster.ok(cluster.move_report(node.into(), PhaseStatus::Done(result)));
    }
    cluster
}

#[test]
fn automatic_move_restarts_between_different_closures() {
    let stateless = Definition { live_migration: true, ..spec(64) };
    let cases = [(movable(), vec![Copying, Verifying, Stopping, Switching]), (stateless, vec![Stopping])];
    for (spec, phases) in cases {
        let mut cluster = with_different_closures(spec, None);
        assert_eq!(cluster.move_until(Booting), phases);
        cluster.report_health(HealthStatus::Healthy);
        assert_eq!(cluster.result(), OperationResult::Succeeded);
        let warning = cluster.state.data.ended.iter().next_back().unwrap().warning.clone().unwrap();
        assert!(warning.contains("n1 and n2 have different builds"), "{warning}");
    }
}

#[test]
fn live_move_is_refused_between_different_closures() {
    let mut by_policy = movable();
    by_policy.placement.move_policy = MovePolicy::Live;
    for (spec, live) in [(movable(), Some(true)), (by_policy, None)] {
        let mut cluster = with_different_closures(spec, live);
        assert!(cluster.result().reason().unwrap().contains("different builds of its closure"));
        assert_eq!(cluster.intent(1), Some((1, "run")));
        for name in ["data", "log"] {
            cluster.ok(volume_gone(2, "db", name, 2));
        }
        cluster.refuses(move_to(2, live), "different builds of its closure");
    }
}

#[test]
fn older_host_is_not_asked_for_its_closure() {
    let mut cluster = running_with(movable());
    cluster.ok(session(2, 1, NodeFacts { machine_version: StateMachineVersion(11), ..facts(1024) }));
    cluster.ok(move_to(2, None));
    assert_eq!(cluster.move_until(Starting), [Preparing, Fetching]);
}
