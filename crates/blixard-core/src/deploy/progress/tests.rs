//! The rollout stage of a VM at each point of its lifecycle.

use std::assert_matches;

use blixard_model::Epoch;
use blixard_model::definition::OnPartition;

use super::*;
use crate::apply::tests::no_answer;
use crate::fixture::{
    Cluster, back, definition, delete, deploy, desired, failed, lost, place, report, running, spec, starting,
    vm,
};
use crate::model::command::{Command, Outcome};
use crate::model::{Desired, VmReport};
use crate::scheduler::plan;
use crate::time::UnixMillis;

fn reported(status: VmReport) -> [Command; 2] {
    [place("web", 1, 1), report(1, "web", 1, status)]
}

/// Applies `before`, deploys generation 2 of `web`, applies `after`, and checks the stage.
#[track_caller]
fn check(before: &[Command], after: &[Command], expected: &Stage, ends: bool, good: bool) {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.deploy("web", "a", spec(100));
    for command in before {
        cluster.ok(command.clone());
    }
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "b", spec(100)) else { panic!() };
    for command in after {
        cluster.ok(command.clone());
    }
    let waiting = plan(&cluster.state, UnixMillis(0)).waiting;
    let reached = stages(&cluster.state, &vms, &waiting, &[].into());
    assert_eq!(reached, [(vm("web"), expected.clone())]);
    assert_eq!((expected.is_final(), expected.is_good()), (ends, good), "{expected:?}");
}

#[test]
fn unplaced_vm_passes_through_every_stage() {
    let node = NodeId(1);
    let placed = place("web", 1, 1);

    check(&[], &[], &Stage::Placing(None), false, false);
    check(&[], &[placed], &Stage::Starting(node), false, false);
    check(&[], &reported(starting(2)), &Stage::Starting(node), false, false);
    check(&[], &reported(running(2, HealthStatus::Pending)), &Stage::Checking(node), false, false);
    check(&[], &reported(running(2, HealthStatus::Healthy)), &Stage::Healthy(node), true, true);
    check(&[], &reported(running(2, no_answer())), &Stage::Failed("no answer".into()), true, false);
    let retried = Stage::Failed("boom (attempt 1 of 5, next in 10s)".into());
    check(&[], &reported(failed(2, "boom")), &retried, true, false);
    check(&[], &reported(VmReport::Stopped), &Stage::Placing(None), false, false);
}

#[test]
fn reports_about_previous_generation_are_ignored() {
    let node = NodeId(1);

    check(&reported(starting(1)), &[], &Stage::Starting(node), false, false);
    for old in [running(1, HealthStatus::Healthy), running(1, no_answer())] {
        check(&reported(old.clone()), &[], &Stage::Starting(node), false, false);
        check(&[], &reported(old), &Stage::Starting(node), false, false);
    }
    let ready = |last_error: Option<&str>| {
        let last_error = last_error.map(str::to_owned);
        report(1, "web", 1, VmReport::Preparing { generation: GenerationNumber(2), last_error })
    };
    let runs = reported(running(1, HealthStatus::Healthy));
    check(&runs, &[ready(None)], &Stage::Fetching(node), false, false);
    let reason = "generation 1 is still running: n2 is away; its host keeps retrying".to_owned();
    check(&runs, &[ready(None), ready(Some("n2 is away"))], &Stage::Failed(reason), true, false);
    let tried = [ready(Some("n2 is away")), report(1, "web", 1, starting(2))];
    check(&runs, &tried, &Stage::Starting(node), false, false);
    check(&reported(failed(1, "boom")), &[], &Stage::Placing(None), false, false);
    check(&[], &reported(failed(1, "boom")), &Stage::Placing(None), false, false);
}

#[test]
fn deployment_does_not_wait_for_stopped_vm() {
    let stop = || desired("web", Desired::Stopped);
    check(&[stop()], &[], &Stage::Stopped, true, true);
    check(&[], &[place("web", 1, 1), stop()], &Stage::Stopped, true, true);
}

#[test]
fn newer_deployment_or_deletion_supersedes() {
    let newer = deploy(vec![definition("web", "c", spec(100))]);
    check(&[], &[newer], &Stage::Superseded, true, false);
    check(&[], &[delete("web")], &Stage::Superseded, true, false);
    let again = deploy(vec![definition("web", "b", spec(100))]);
    check(&[], &[again], &Stage::Placing(None), false, false);
}

#[test]
fn pending_vm_reports_reason() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "a", spec(1001)) else { panic!() };
    let waiting = plan(&cluster.state, UnixMillis(0)).waiting;
    let stages = stages(&cluster.state, &vms, &waiting, &[].into());
    assert_eq!(stages, [(vm("web"), Stage::Placing(waiting.get(&vm("web")).cloned()))]);
    assert_matches!(stages[0].1, Stage::Placing(Some(WaitingOn::Host { .. })));
    assert_eq!(cluster.vm("web").last_epoch, Epoch(0));
}

#[test]
fn deployment_fails_when_keep_vm_is_on_lost_host() {
    let mut keeps = spec(100);
    keeps.placement.on_partition = OnPartition::Keep;
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.deploy_running("web", 1, keeps.clone());
    cluster.ok(lost(1));
    let Outcome::Deployed { vms, .. } = cluster.deploy("web", "b", keeps) else { panic!() };
    let [(_, stage)] = &stages(&cluster.state, &vms, &[].into(), &[].into())[..] else { panic!() };
    let Stage::Failed(reason) = stage else { panic!("{stage:?}") };
    assert!(
        reason.contains("its host n1 is lost") && reason.contains("`blixard node lost n1 --confirm`"),
        "{reason}"
    );
    cluster.ok(back(1));
    assert_eq!(stages(&cluster.state, &vms, &[].into(), &[].into())[0].1, Stage::Starting(NodeId(1)));
}
