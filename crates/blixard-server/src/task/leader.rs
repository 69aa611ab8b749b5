//! The leader starts the runs of scheduled tasks, and ends runs that have passed their deadline.
//!
//! The state records each task's last due time and deadline, so a new leader continues where the previous one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, TaskCommand};
use blixard_core::schedule::cron::DueTimes;
use blixard_core::time::UnixMillis;
use blixard_model::VmId;
use blixard_model::definition::Schedule;
use futures_util::future::join_all;

use crate::Server;

/// The longest sleep before a due time. Timers do not follow a wall clock that is set or a machine that is suspended.
const SLEEP_MAX_MS: u64 = 10_000;
/// Delay before a due time is proposed again after a failure.
const RETRY_DELAY_MS: u64 = 1000;

#[derive(Debug, Default)]
pub(crate) struct Timetable {
    /// Caches the next due time of each scheduled task.
    entries: BTreeMap<VmId, Entry>,
    /// Replaces each deadline that a wrong clock has dated. The timeout counts from when this leader noticed.
    corrected_deadlines: BTreeMap<(VmId, UnixMillis), UnixMillis>,
}

#[derive(Debug)]
struct Entry {
    schedule: Schedule,
    until: UnixMillis,
    /// Whether `until` was in the future, so that `next` counts from when that was noticed.
    is_misdated: bool,
    /// `None` if this program cannot compute a due time.
    next: Option<(DueTimes, UnixMillis)>,
}

impl Entry {
    fn new(vm: &VmId, schedule: &Schedule, until: UnixMillis, present: UnixMillis) -> Self {
        let is_misdated = until.is_future(present);
        let after = if is_misdated { present } else { until };
        let times = DueTimes::parse(schedule);
        let times = times.inspect_err(|error| tracing::warn!(%vm, %error, "cannot schedule the task")).ok();
        let next = times.and_then(|times| times.after(after).map(|next| (times, next)));
        Self { schedule: schedule.clone(), until, is_misdated, next }
    }
}

impl Timetable {
    /// Proposes the runs and timeouts that are due. Returns the delay until the next call, if any are to come.
    pub(crate) async fn fire(&mut self, server: &Server) -> Option<Duration> {
        let (due, pause_ms) = server.state.read(|state| self.plan(state, server.clock.wall()));
        let proposals = due.into_iter().map(|(vm, command)| async move {
            let state =
                if matches!(command, TaskCommand::TimeOut { .. }) { "has timed out" } else { "is due" };
            crate::leader::propose(server, Command::Task(command), &format!("task {vm} {state}")).await;
        });
        join_all(proposals).await;
        pause_ms.map(Duration::from_millis)
    }

    fn plan(&mut self, state: &ClusterState, now: UnixMillis) -> (Vec<(VmId, TaskCommand)>, Option<u64>) {
        let present = state.present(now);
        self.entries.retain(|id, entry| {
            state.vms.get(id).and_then(|vm| state.active_schedule(vm)) == Some((&entry.schedule, entry.until))
                && entry.is_misdated == entry.until.is_future(present)
        });
        let corrected_before = std::mem::take(&mut self.corrected_deadlines);
        let mut commands = Vec::new();
        let mut pause_ms = None;
        let mut wake_at = |at: UnixMillis| {
            let wait_ms = if at <= now { RETRY_DELAY_MS } else { at.since(now) };
            pause_ms = Some(wait_ms.min(pause_ms.unwrap_or(SLEEP_MAX_MS)));
        };
        for (id, vm) in &state.vms {
            if let Some(mut deadline) = vm.run_deadline() {
                if let Some(timeout_ms) = state.misdated_timeout_ms(vm, now) {
                    let key = (id.clone(), deadline);
                    deadline = corrected_before.get(&key).copied().unwrap_or(now.plus(timeout_ms));
                    self.corrected_deadlines.insert(key, deadline);
                }
                wake_at(deadline);
                commands
                    .extend((deadline <= now).then(|| (id.clone(), TaskCommand::TimeOut { vm: id.clone() })));
            }
            let Some((schedule, until)) = state.active_schedule(vm) else { continue };
            let entry =
                self.entries.entry(id.clone()).or_insert_with(|| Entry::new(id, schedule, until, present));
            let Some((times, next)) = &entry.next else { continue };
            wake_at(*next);
            if *next <= now {
                let generation = vm.target;
                let due = times.latest(*next, now);
                commands.push((id.clone(), TaskCommand::Fire { vm: id.clone(), generation, due }));
            }
        }
        (commands, pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::model::Trigger;
    use blixard_core::model::command::Envelope;
    use blixard_model::definition::VmKind;
    use blixard_model::{Definition, LogPosition, RequestId};

    use super::*;
    use crate::fencing::leader::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn new_leader_fires_missed_due_times_once() {
        let bench = Bench::elected(None);
        let schedule = Some(Schedule { cron: "0 * * * *".to_owned(), time_zone: "UTC".to_owned() });
        let vm = bench
            .deployed_with("job", Definition { kind: VmKind::Task, schedule, ..Definition::minimal(1, 64) });
        let plan = |now| bench.server.state.read(|state| Timetable::default().plan(state, UnixMillis(now)));
        assert_eq!(plan(3_599_000), (vec![], Some(1000)));
        let (due, _) = plan(11_000_000);
        // Two leaders propose the same due time.
        for (_, command) in [due.clone(), due].concat() {
            bench.log.append(Command::Task(command));
        }
        assert_eq!(plan(11_000_000), (vec![], Some(SLEEP_MAX_MS)));
        let task = bench.server.state.read(|state| state.vms[&vm].task.clone());
        let triggers: Vec<_> = task.runs.iter().map(|run| run.trigger).collect();
        assert_eq!((triggers, task.skipped), (vec![Trigger::Schedule { due: UnixMillis(10_800_000) }], 0));
    }

    #[tokio::test(start_paused = true)]
    async fn times_from_the_future_delay_no_due_time_and_no_timeout() {
        const HOUR_MS: u64 = 3_600_000;
        let bench = Bench::elected(None);
        let schedule = Some(Schedule { cron: "0 * * * *".to_owned(), time_zone: "UTC".to_owned() });
        let spec = Definition {
            kind: VmKind::Task,
            schedule,
            timeout_ms: Some(60_000),
            ..Definition::minimal(1, 64)
        };
        let vm = bench.deployed_with("job", spec);
        let mut state = bench.server.state.read(ClusterState::clone);
        let generation = state.vms[&vm].target;
        let fire = |due| TaskCommand::Fire { vm: vm.clone(), generation, due: UnixMillis(due) };
        let ahead = Envelope {
            request: RequestId([7; 16]),
            at: UnixMillis(720 * HOUR_MS),
            by: None,
            command: Command::Task(fire(720 * HOUR_MS)),
        };
        state.apply(&ahead, LogPosition { index: state.applied.index + 1, ..state.applied }).unwrap();

        let mut timetable = Timetable::default();
        let mut due = |now| -> Vec<_> {
            timetable.plan(&state, UnixMillis(now)).0.into_iter().map(|(_, command)| command).collect()
        };
        assert_eq!(due(720 * HOUR_MS), []);
        assert_eq!(due(HOUR_MS + 1), []);
        assert_eq!(due(HOUR_MS + 60_001), [TaskCommand::TimeOut { vm: vm.clone() }]);
        assert_eq!(due(2 * HOUR_MS).last(), Some(&fire(2 * HOUR_MS)));
    }
}
