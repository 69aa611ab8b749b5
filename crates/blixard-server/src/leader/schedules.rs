//! The leader starts the runs of scheduled tasks, and ends runs that have passed their deadline.
//!
//! The state records each task's last due time and deadline, so a new leader continues where the previous one stopped.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_core::model::ClusterState;
use blixard_core::model::command::{Command, TaskCommand};
use blixard_core::schedule::cron::DueTimes;
use blixard_core::time::UnixMillis;
use blixard_types::VmId;
use blixard_types::spec::Schedule;
use futures_util::future::join_all;

use crate::Server;

/// The longest sleep before a due time. Timers do not follow a wall clock that is set or a machine that is suspended.
const SLEEP_MAX_MS: u64 = 10_000;
/// Delay before a due time is proposed again after a failure.
const RETRY_DELAY_MS: u64 = 1000;

/// Caches the next due time of each scheduled task.
#[derive(Debug, Default)]
pub(super) struct Timetable(BTreeMap<VmId, Entry>);

#[derive(Debug)]
struct Entry {
    schedule: Schedule,
    until: UnixMillis,
    /// `None` if this program cannot compute a due time.
    next: Option<(DueTimes, UnixMillis)>,
}

impl Entry {
    fn new(vm: &VmId, schedule: &Schedule, until: UnixMillis) -> Self {
        let times = DueTimes::parse(schedule);
        let times = times.inspect_err(|error| tracing::warn!(%vm, %error, "cannot schedule the task")).ok();
        let next = times.and_then(|times| times.after(until).map(|next| (times, next)));
        Self { schedule: schedule.clone(), until, next }
    }
}

impl Timetable {
    /// Proposes the runs and timeouts that are due. Returns the delay until the next call, if any are to come.
    pub(super) async fn fire(&mut self, server: &Server) -> Option<Duration> {
        let (due, pause_ms) = server.state.read(|state| self.plan(state, server.clock.wall()));
        let proposals = due.into_iter().map(|(vm, command)| async move {
            let state =
                if matches!(command, TaskCommand::TimeOut { .. }) { "has timed out" } else { "is due" };
            super::propose(server, Command::Task(command), &format!("task {vm} {state}")).await;
        });
        join_all(proposals).await;
        pause_ms.map(Duration::from_millis)
    }

    fn plan(&mut self, state: &ClusterState, now: UnixMillis) -> (Vec<(VmId, TaskCommand)>, Option<u64>) {
        self.0.retain(|id, entry| {
            state.vms.get(id).and_then(|vm| state.active_schedule(vm)) == Some((&entry.schedule, entry.until))
        });
        let (mut commands, mut pause_ms) = (Vec::new(), None);
        let mut wake_at = |at: UnixMillis| {
            let wait_ms = if at <= now { RETRY_DELAY_MS } else { at.since(now) };
            pause_ms = Some(wait_ms.min(pause_ms.unwrap_or(SLEEP_MAX_MS)));
        };
        for (id, vm) in &state.vms {
            if let Some(deadline) = vm.run_deadline() {
                wake_at(deadline);
                commands
                    .extend((deadline <= now).then(|| (id.clone(), TaskCommand::TimeOut { vm: id.clone() })));
            }
            let Some((schedule, until)) = state.active_schedule(vm) else { continue };
            let entry = self.0.entry(id.clone()).or_insert_with(|| Entry::new(id, schedule, until));
            let Some((times, next)) = &entry.next else { continue };
            wake_at(*next);
            if *next <= now {
                let (generation, due) = (vm.target, times.latest(*next, now));
                commands.push((id.clone(), TaskCommand::Fire { vm: id.clone(), generation, due }));
            }
        }
        (commands, pause_ms)
    }
}

#[cfg(test)]
mod tests {
    use blixard_core::model::Trigger;
    use blixard_types::Spec;
    use blixard_types::spec::VmKind;

    use super::*;
    use crate::leader::leases::tests::bench::Bench;

    #[tokio::test(start_paused = true)]
    async fn new_leader_fires_missed_due_times_once() {
        let bench = Bench::elected(None);
        let schedule = Some(Schedule { cron: "0 * * * *".to_owned(), time_zone: "UTC".to_owned() });
        let vm = bench.deployed_with("job", Spec { kind: VmKind::Task, schedule, ..Spec::minimal(1, 64) });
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
}
