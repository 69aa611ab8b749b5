//! The scheduled work on repositories, and its problems.

use super::*;
use crate::data::state::{Attempt, BackupStatus, UpkeepTask};
use crate::schedule::backups::{self, BackupHealth};
use crate::schedule::upkeep;
use crate::time::UnixMillis;

const DAY_MS: u64 = 24 * 3_600_000;

fn backed_up() -> Cluster {
    let mut cluster = cluster();
    cluster.add_repository();
    cluster
        .deploy_protected("one", r#"{"backup": {"to": "offsite", "schedule": null, "keep": {"last": 1}}}"#);
    cluster.ok(Command::Data(DataCommand::MissBackup { vm: vm("db"), reason: "full".to_owned() }));
    cluster.ok(back_up());
    cluster.finish(OperationPhase::Copying);
    cluster.clears(Kind::Backup, "failed backup: full", cluster.phase_report(done()));
    cluster
}

fn due_after(cluster: &mut Cluster, ms: u64) -> Option<UpkeepTask> {
    cluster.at.0 += ms;
    upkeep::used(&cluster.state).next().unwrap().due(cluster.at)
}

fn end(cluster: &Cluster, task: UpkeepTask, error: Option<&str>) -> Command {
    let key = upkeep::used(&cluster.state).next().unwrap().key;
    Command::Data(DataCommand::EndUpkeep {
        key,
        task,
        attempt: Attempt { at: cluster.at, error: error.map(str::to_owned) },
    })
}

#[test]
fn retention_waits_for_an_idle_repository() {
    let mut cluster = backed_up();
    cluster.ok(back_up());
    assert_ne!(due_after(&mut cluster, 3 * DAY_MS), Some(UpkeepTask::Retention));
    assert!(cluster.problems(Kind::Retention)[0].contains("overdue"));
    cluster.finish(OperationPhase::Copying);
    cluster.finish(OperationPhase::Uploading);
    assert_eq!(due_after(&mut cluster, 5000), Some(UpkeepTask::Retention));
}

#[test]
fn failed_retention_is_repeated_later() {
    let mut cluster = backed_up();
    cluster.at.0 += 5000;
    cluster.ok(end(&cluster, UpkeepTask::Retention, Some("denied")));
    assert_eq!([60_000, 900_000].map(|ms| due_after(&mut cluster, ms)), [None, Some(UpkeepTask::Retention)]);
    cluster.clears(Kind::Retention, "failing retention: denied", end(&cluster, UpkeepTask::Retention, None));
    assert_eq!(due_after(&mut cluster, 8 * DAY_MS), Some(UpkeepTask::Check));
}

#[test]
fn times_from_the_future_delay_no_upkeep() {
    let mut cluster = backed_up();
    let corrected = cluster.at.plus(5000);
    cluster.at.0 += 30 * DAY_MS;
    cluster.ok(end(&cluster, UpkeepTask::Retention, None));
    cluster.ok(end(&cluster, UpkeepTask::Check, None));
    cluster.at = corrected;
    for task in [UpkeepTask::Retention, UpkeepTask::Check] {
        assert_eq!(due_after(&mut cluster, 0), Some(task));
        cluster.ok(end(&cluster, task, None));
    }
    assert_eq!(due_after(&mut cluster, 0), None);
}

#[test]
fn backup_of_unknown_age_is_repeated_at_once() {
    let nightly = blixard_model::definition::Schedule::nightly();
    let now = UnixMillis(10 * DAY_MS);
    let future = now.plus(30 * DAY_MS);
    let mut status = BackupStatus { since: future, last: Some(future), ..BackupStatus::default() };
    assert!(backups::is_due(&nightly, &status, now));
    assert_eq!(backups::health(Some(&nightly), &status, false, now), BackupHealth::Overdue);
    status.last = Some(now);
    let is_due_after = |ms| backups::is_due(&nightly, &status, now.plus(ms));
    assert_eq!([1000, DAY_MS].map(is_due_after), [false, true]);
}

#[test]
fn failed_check_reads_the_same_part_again() {
    let mut cluster = backed_up();
    let part = |cluster: &Cluster| {
        upkeep::used(&cluster.state).map(|used| upkeep::next_part(used.repository, used.status())).next()
    };
    cluster.ok(end(&cluster, UpkeepTask::Check, Some("a pack is missing")));
    assert_eq!(part(&cluster), Some(1));
    cluster.clears(Kind::BackupCheck, "a pack is missing", end(&cluster, UpkeepTask::Check, None));
    assert_eq!(part(&cluster), Some(2));
}

#[test]
fn missed_verification_waits_for_its_next_due_time() {
    let mut cluster = backed_up();
    cluster.state.data.settings.entry(vm("db")).or_default().verify =
        Some(blixard_model::definition::Schedule::nightly());
    let is_due = |cluster: &Cluster| backups::due_verification(&cluster.state, cluster.at).is_some();
    cluster.at.0 += DAY_MS;
    assert!(is_due(&cluster));
    cluster.ok(Command::Data(DataCommand::MissVerification { vm: vm("db"), reason: "no memory".to_owned() }));
    assert!(!is_due(&cluster) && cluster.problems(Kind::Verification)[0].contains("no memory"));
}
