//! The runs of a task.

use blixard_api::v1::{self, TaskRunStatus, TaskTrigger, VmStatus};
use blixard_convert::{stage_reached, task_run_view, vm_status};
use blixard_core::deploy::progress::Stage;
use blixard_core::model::VmReport;
use blixard_core::model::command::{Command, TaskCommand};
use blixard_core::time::UnixMillis;
use blixard_model::definition::{Restart, Schedule, VmKind};
use blixard_model::{Definition, GenerationNumber};

use crate::fixture::{Cluster, failed, place, report, spec, vm};

/// A cluster with the task `job`, whose runs have one attempt.
fn deployed(schedule: Option<Schedule>) -> Cluster {
    let mut cluster = Cluster::with_hosts(&[(1, 1000)]);
    let restart = Restart { delay_ms: 1000, burst: 1, within_ms: 60_000 };
    cluster.deploy("job", "a", Definition { kind: VmKind::Task, restart, schedule, ..spec(100) });
    cluster
}

fn last_run(cluster: &Cluster) -> v1::TaskRun {
    task_run_view(&cluster.state, &vm("job"), cluster.vm("job").task.runs.iter().last().unwrap(), None)
}

#[test]
fn run_has_an_exit_status_once_it_has_ended() {
    let mut cluster = deployed(None);
    let result = |run: v1::TaskRun| (run.number, run.trigger(), run.status(), run.exit_status);
    assert_eq!(result(last_run(&cluster)), (1, TaskTrigger::Deployment, TaskRunStatus::Pending, None));
    cluster.ok(place("job", 1, 1));
    assert_eq!(result(last_run(&cluster)), (1, TaskTrigger::Deployment, TaskRunStatus::Running, None));
    cluster.at = UnixMillis(5000);
    cluster.ok(report(1, "job", 1, failed(1, "exited with status 3")));
    let run = last_run(&cluster);
    assert_eq!((run.node.as_str(), run.ended_at_ms), ("n1", Some(5000)));
    assert_eq!(result(run), (1, TaskTrigger::Deployment, TaskRunStatus::Failed, Some(3)));

    cluster.ok(Command::Task(TaskCommand::Run { vm: vm("job"), arguments: Vec::new() }));
    cluster.ok(place("job", 1, 2));
    cluster.ok(report(1, "job", 2, VmReport::Succeeded { generation: GenerationNumber(1) }));
    assert_eq!(result(last_run(&cluster)), (2, TaskTrigger::Request, TaskRunStatus::Succeeded, Some(0)));
}

#[test]
fn cancelled_scheduled_run_leaves_the_task_waiting_for_its_schedule() {
    let mut cluster = deployed(Some(Schedule { cron: "* * * * *".into(), time_zone: "UTC".into() }));
    cluster.at = UnixMillis(61_000);
    let (generation, due) = (GenerationNumber(1), UnixMillis(60_000));
    cluster.ok(Command::Task(TaskCommand::Fire { vm: vm("job"), generation, due }));
    cluster.ok(Command::Task(TaskCommand::Cancel { vm: vm("job") }));
    let run = last_run(&cluster);
    assert_eq!((run.trigger(), run.due_ms), (TaskTrigger::Schedule, Some(60_000)));
    assert_eq!((run.status(), run.exit_status), (TaskRunStatus::Cancelled, None));
    let status = vm_status(&cluster.state, &vm("job"), cluster.vm("job"), None, None);
    assert_eq!(status, (VmStatus::Stopped, "waiting for its schedule".to_owned()));
}

#[test]
fn deployment_names_the_failed_run_of_a_scheduled_task() {
    let mut cluster = deployed(Some(Schedule { cron: "* * * * *".into(), time_zone: "UTC".into() }));
    cluster.ok(Command::Task(TaskCommand::Run { vm: vm("job"), arguments: Vec::new() }));
    cluster.ok(place("job", 1, 1));
    cluster.ok(report(1, "job", 1, failed(1, "exited with status 3")));
    let event = stage_reached(&cluster.state, &vm("job"), &Stage::Scheduled).event;
    let Some(v1::deploy_event::Event::Stage(reached)) = event else { panic!("{event:?}") };
    assert_eq!(
        (reached.scheduled, &*reached.detail),
        (true, "its last run failed; waiting for its schedule")
    );
}
