//! The runs of tasks: requests, cancellation and schedules.

use blixard_model::definition::{Identity, Restart, Schedule, VmKind};
use blixard_model::{Definition, GenerationNumber, NodeId};

use crate::cluster::state::version::StateMachineVersion;
use crate::deploy::progress::{Stage, stages};
use crate::fencing::assignment::{Intent, assignments_of};
use crate::fixture::{Cluster, desired, failed, lost, place, report, spec, vm};
use crate::model::command::{Command, Outcome, TaskCommand};
use crate::model::rejection::{Rejection, TaskRejection};
use crate::model::{Desired, RUNS_KEPT, RunResult, TaskState, Trigger, VmReport};
use crate::scheduler;
use crate::time::UnixMillis;
use crate::vm::state::exit::CONSOLE_TAIL;

fn task() -> Definition {
    let restart = Restart { delay_ms: 1000, burst: 2, within_ms: 60_000 };
    Definition { kind: VmKind::Task, restart, ..spec(100) }
}

fn scheduled(cron: &str) -> Definition {
    Definition { schedule: Some(Schedule { cron: cron.to_owned(), time_zone: "UTC".to_owned() }), ..task() }
}

/// A cluster in which `job` was deployed at the time 1000.
fn deployed(spec: Definition) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000), (2, 1000)]);
    cluster.at = UnixMillis(1000);
    cluster.deploy("job", "a", spec);
    cluster
}

fn run() -> Command {
    run_with(&[])
}

fn run_with(arguments: &[&str]) -> Command {
    let arguments = arguments.iter().map(|&argument| argument.to_owned()).collect();
    Command::Task(TaskCommand::Run { vm: vm("job"), arguments })
}

fn cancel() -> Command {
    Command::Task(TaskCommand::Cancel { vm: vm("job") })
}

fn fire(generation: u64, due: u64) -> Command {
    let generation = GenerationNumber(generation);
    let due = UnixMillis(due);
    Command::Task(TaskCommand::Fire { vm: vm("job"), generation, due })
}

fn not_due() -> Rejection {
    TaskRejection::NotDue { vm: vm("job") }.into()
}

fn succeeded() -> VmReport {
    VmReport::Succeeded { generation: GenerationNumber(1) }
}

fn attempt(cluster: &mut Cluster, end: VmReport) {
    let epoch = cluster.vm("job").last_epoch.next().0;
    cluster.ok(place("job", 1, epoch));
    cluster.ok(report(1, "job", epoch, end));
}

fn results(cluster: &Cluster) -> Vec<Option<RunResult>> {
    cluster.vm("job").task.runs.iter().map(|run| run.end.clone().map(|end| end.result)).collect()
}

fn is_planned(cluster: &Cluster) -> bool {
    !scheduler::plan(&cluster.state, UnixMillis(1_000_000)).placements.is_empty()
}

#[test]
fn run_fails_after_its_last_attempt() {
    let mut cluster = deployed(task());
    let reason = format!("exited with status 3{CONSOLE_TAIL}boom");
    attempt(&mut cluster, failed(1, &reason));
    assert_eq!(results(&cluster), [None]);
    attempt(&mut cluster, failed(1, &reason));
    let failure = RunResult::Failed { status: Some(3), reason: "exited with status 3".to_owned() };
    assert_eq!(results(&cluster), [Some(failure)]);
    assert_eq!(cluster.vm("job").task.runs[0].attempts, 2);
    cluster.ok(run());
    attempt(&mut cluster, failed(1, &reason));
    assert_eq!(results(&cluster)[1], None, "a new run has all its attempts");
}

#[test]
fn run_continues_after_host_loss() {
    let mut cluster = deployed(task());
    cluster.ok(place("job", 2, 1));
    cluster.ok(lost(2));
    attempt(&mut cluster, succeeded());
    assert_eq!(results(&cluster), [Some(RunResult::Succeeded)]);
}

#[test]
fn run_needs_task_that_is_not_running_and_starts_a_stopped_one() {
    let refused =
        |mut cluster: Cluster, why: TaskRejection| assert_eq!(cluster.apply(run()), Err(why.into()));
    refused(deployed(spec(100)), TaskRejection::NotATask { vm: vm("job") });
    refused(deployed(task()), TaskRejection::InProgress { vm: vm("job") });
    let mut stopped = deployed(task());
    stopped.ok(desired("job", Desired::Stopped));
    assert_eq!(results(&stopped), [Some(RunResult::Cancelled)]);
    stopped.ok(run());
    assert_eq!(results(&stopped), [Some(RunResult::Cancelled), None]);
    assert_eq!(stopped.vm("job").desired, Desired::Running);
}

#[test]
fn only_recent_runs_are_kept() {
    let mut cluster = deployed(task());
    for _ in 0..RUNS_KEPT + 4 {
        attempt(&mut cluster, succeeded());
        cluster.ok(run());
    }
    let runs = &cluster.vm("job").task.runs;
    assert_eq!((runs.len(), runs[0].number), (RUNS_KEPT, 6));
}

#[test]
fn cancelled_run_ends_when_host_has_stopped_it() {
    let mut cluster = deployed(task());
    cluster.ok(place("job", 1, 1));
    cluster.ok(cancel());
    assert!(!cluster.vm("job").should_keep_placement());
    assert_eq!(results(&cluster), [None]);
    cluster.ok(report(1, "job", 1, VmReport::Stopped));
    assert_eq!((results(&cluster), is_planned(&cluster)), (vec![Some(RunResult::Cancelled)], false));
    assert_eq!(cluster.apply(cancel()), Err(TaskRejection::NotInProgress { vm: vm("job") }.into()));
    cluster.deploy("job", "b", task());
    assert_eq!((results(&cluster).len(), is_planned(&cluster)), (2, true));
}

#[test]
fn deployment_does_not_run_scheduled_task() {
    let mut cluster = deployed(scheduled("0 3 * * *"));
    assert_eq!((results(&cluster), is_planned(&cluster)), (vec![], false));
    cluster.ok(run());
    attempt(&mut cluster, succeeded());
    let Outcome::Deployed { vms, .. } = cluster.deploy("job", "b", scheduled("0 3 * * *")) else { panic!() };
    assert_eq!((results(&cluster).len(), is_planned(&cluster)), (1, false));
    assert_eq!(stages(&cluster.state, &vms, &[].into(), &[].into()), [(vm("job"), Stage::Scheduled)]);
}

#[test]
fn due_time_fires_once() {
    let mut cluster = deployed(scheduled("* * * * *"));
    assert_eq!(cluster.apply(fire(1, 1000)), Err(not_due()));
    cluster.ok(fire(1, 60_000));
    attempt(&mut cluster, succeeded());
    for repeated in [fire(1, 60_000), fire(1, 59_000), fire(2, 120_000)] {
        assert_eq!(cluster.apply(repeated), Err(not_due()));
    }
    let triggers: Vec<_> = cluster.vm("job").task.runs.iter().map(|run| run.trigger).collect();
    assert_eq!(triggers, [Trigger::Schedule { due: UnixMillis(60_000) }]);
}

#[test]
fn schedule_resumes_after_the_clock_was_ahead() {
    let mut cluster = deployed(scheduled("* * * * *"));
    cluster.at = UnixMillis(600_000);
    cluster.ok(fire(1, 600_000));
    attempt(&mut cluster, succeeded());
    cluster.at = UnixMillis(120_000);
    let mut older = cluster.clone();
    older.state.machine_version = StateMachineVersion::V11;
    assert_eq!(older.apply(fire(1, 120_000)), Err(not_due()));
    cluster.ok(fire(1, 120_000));
    attempt(&mut cluster, succeeded());
    assert_eq!(cluster.apply(fire(1, 120_000)), Err(not_due()));
    cluster.at = UnixMillis(600_000);
    cluster.ok(fire(1, 600_000));
    assert_eq!(results(&cluster).len(), 2, "a due time ran twice");
}

#[test]
fn overlapping_run_is_skipped() {
    let mut cluster = deployed(scheduled("* * * * *"));
    cluster.ok(fire(1, 60_000));
    cluster.ok(fire(1, 120_000));
    attempt(&mut cluster, succeeded());
    assert_eq!(results(&cluster).len(), 1);
    assert_eq!(cluster.vm("job").task.skipped, 1);
    assert!(!is_planned(&cluster));
    assert_eq!(cluster.apply(fire(1, 120_000)), Err(not_due()));
}

#[test]
fn schedule_survives_cancel_and_pauses_on_stop() {
    let mut cluster = deployed(scheduled("* * * * *"));
    cluster.ok(fire(1, 60_000));
    cluster.ok(cancel());
    cluster.ok(fire(1, 120_000));
    assert!(is_planned(&cluster));
    cluster.ok(desired("job", Desired::Stopped));
    assert_eq!(cluster.apply(fire(1, 180_000)), Err(not_due()));
    cluster.at = UnixMillis(200_000);
    cluster.ok(desired("job", Desired::Running));
    assert_eq!(cluster.apply(fire(1, 180_000)), Err(not_due()));
    assert_eq!((results(&cluster).len(), is_planned(&cluster)), (3, true));
}

#[test]
fn only_changed_schedule_restarts_at_deployment() {
    for (cron, until) in [("* * * * *", 1000), ("0 * * * *", 61_000)] {
        let mut cluster = deployed(scheduled("* * * * *"));
        cluster.at = UnixMillis(61_000);
        cluster.deploy("job", "b", scheduled(cron));
        assert_eq!(cluster.vm("job").task.scheduled_until, Some(UnixMillis(until)));
    }
}

#[test]
fn version_1_records_no_runs() {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    cluster.state.machine_version = StateMachineVersion::V1;
    cluster.deploy("job", "a", task());
    attempt(&mut cluster, succeeded());
    assert_eq!(cluster.apply(run()), Err(TaskRejection::Unsupported.into()));
    assert_eq!(cluster.vm("job").task, TaskState::default());
}

fn limited() -> Definition {
    Definition { timeout_ms: Some(5000), ..task() }
}

fn time_out(cluster: &mut Cluster, at: u64) -> Result<Outcome, Rejection> {
    cluster.at = UnixMillis(at);
    cluster.apply(Command::Task(TaskCommand::TimeOut { vm: vm("job") }))
}

fn timed_out() -> RunResult {
    RunResult::Failed { status: None, reason: "timed out after 5s".to_owned() }
}

#[test]
fn timed_out_run_fails_without_a_retry() {
    let mut cluster = deployed(limited());
    cluster.ok(place("job", 1, 1));
    assert_eq!(time_out(&mut cluster, 5999), Err(not_due()));
    time_out(&mut cluster, 6000).unwrap();
    assert_eq!((cluster.vm("job").should_keep_placement(), results(&cluster)), (false, vec![None]));
    cluster.ok(report(1, "job", 1, VmReport::Stopped));
    assert_eq!((results(&cluster), is_planned(&cluster)), (vec![Some(timed_out())], false));
    cluster.ok(run());
    attempt(&mut cluster, failed(1, "exited with status 3"));
    assert_eq!(results(&cluster)[1], None, "the next run has all its attempts");
}

#[test]
fn pending_run_times_out_and_its_schedule_continues() {
    let mut cluster = deployed(Definition { timeout_ms: Some(5000), ..scheduled("* * * * *") });
    cluster.ok(fire(1, 60_000));
    time_out(&mut cluster, 70_000).unwrap();
    assert_eq!((results(&cluster), is_planned(&cluster)), (vec![Some(timed_out())], false));
    cluster.ok(fire(1, 120_000));
    assert_eq!((cluster.vm("job").run_deadline(), is_planned(&cluster)), (Some(UnixMillis(75_000)), true));
}

#[test]
fn success_during_a_timeout_stands() {
    let mut cluster = deployed(limited());
    cluster.ok(place("job", 1, 1));
    time_out(&mut cluster, 6000).unwrap();
    cluster.ok(report(1, "job", 1, succeeded()));
    assert_eq!(results(&cluster), [Some(RunResult::Succeeded)]);
}

#[test]
fn only_a_new_generation_restarts_the_timeout() {
    let mut cluster = deployed(limited());
    cluster.ok(place("job", 1, 1));
    cluster.at = UnixMillis(4000);
    cluster.deploy("job", "a", limited());
    time_out(&mut cluster, 6000).unwrap();
    cluster.deploy("job", "b", limited());
    cluster.ok(report(1, "job", 1, VmReport::Stopped));
    assert_eq!((results(&cluster), cluster.vm("job").run_deadline()), (vec![None], Some(UnixMillis(11_000))));
}

fn with_arguments() -> Definition {
    Definition { identity: Some(Identity::default()), arguments: Some(vec!["default".to_owned()]), ..task() }
}

/// The arguments with which host 1 must run the task.
fn assigned_arguments(cluster: &Cluster) -> Option<Vec<String>> {
    let Intent::Run(run) = assignments_of(&cluster.state, NodeId(1)).assignments.remove(&vm("job"))?.intent
    else {
        return None;
    };
    run.spec.arguments
}

#[test]
fn arguments_apply_to_one_run() {
    let mut cluster = deployed(with_arguments());
    attempt(&mut cluster, succeeded());
    for (epoch, given, expected) in [(2, &["own"][..], "own"), (3, &[], "default")] {
        cluster.ok(run_with(given));
        cluster.ok(place("job", 1, epoch));
        assert_eq!(assigned_arguments(&cluster).unwrap(), [expected]);
        cluster.ok(report(1, "job", epoch, succeeded()));
    }
}

#[test]
fn arguments_need_the_spec_key_and_are_bounded() {
    let refusal = |spec, argument: &str| {
        let mut cluster = deployed(spec);
        attempt(&mut cluster, succeeded());
        cluster.apply(run_with(&[argument])).unwrap_err().to_string()
    };
    assert_eq!(refusal(task(), "a"), "task default/job does not accept arguments");
    assert!(refusal(with_arguments(), &"a".repeat(2048)).contains("at most 2048 bytes"));
}

#[test]
fn new_generation_cancels_run_with_arguments() {
    let mut cluster = deployed(with_arguments());
    attempt(&mut cluster, succeeded());
    cluster.ok(run_with(&["--dry-run"]));
    cluster.ok(place("job", 1, 2));
    cluster.deploy("job", "b", with_arguments());
    assert_eq!(results(&cluster)[1..], [Some(RunResult::Cancelled), None]);
    assert_eq!(assigned_arguments(&cluster), None);
    cluster.ok(report(1, "job", 2, VmReport::Stopped));
    cluster.ok(place("job", 1, 3));
    assert_eq!(assigned_arguments(&cluster).unwrap(), ["default"]);
}
