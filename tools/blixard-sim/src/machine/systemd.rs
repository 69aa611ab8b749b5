//! systemd on a simulated machine: it runs each job after a random delay.
//!
//! A start may run long after the daemon that requested it has died. The started program first checks whether it is
//! still allowed to run, as `blixard-lease run` does.

use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::host::unit::{ENV_EPOCH, ENV_GENERATION};
use blixard_core::ports::units::{
    GracefulStop, ObservedUnit, ShutdownOutcome, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_core::ports::{BoxFuture, BoxStream};
use blixard_fakes::units::FakeProgram;
use blixard_model::lease_watchdog::{ENV_RESERVED, EPOCHS_LEASED, StartUnder};
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, GenerationNumber, VmId};
use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use super::{Executed, Halt, SimMachine, State};
use crate::profile::BrokenRule;

type Reply<T> = oneshot::Sender<Result<T, UnitError>>;

/// Executed instead of a program that is no longer allowed to start.
const REFUSED: &str = "refused";

/// A queued systemd job.
pub(super) struct Job {
    due: Duration,
    work: Work,
}

enum Work {
    Start(Box<TransientUnit>, Reply<()>),
    Stop(RunUnitName, Reply<()>),
    Shutdown(Box<GracefulStop>, Reply<ShutdownOutcome>),
}

/// A start in progress, and the channel for its result.
pub(super) struct Starting {
    start: BoxFuture<'static, Result<(), UnitError>>,
    reply: Reply<()>,
}

impl Job {
    fn stops(&self, vm: &VmId) -> bool {
        matches!(&self.work, Work::Stop(unit, _) if RunUnitName::vm(unit.as_str()).as_ref() == Some(vm))
    }

    fn starts(&self, name: &RunUnitName) -> bool {
        matches!(&self.work, Work::Start(unit, _) if unit.name == *name)
    }
}

/// The host agent's view of the service manager.
pub(crate) struct Systemd(pub(crate) SimMachine);

impl Systemd {
    /// Queues a job and waits for its result. Never returns if the machine reboots first.
    async fn ask<T>(&self, delay: Duration, work: impl FnOnce(Reply<T>) -> Work) -> Result<T, UnitError> {
        let (reply, answer) = oneshot::channel();
        let due = self.0.0.now.get() + delay;
        self.0.state().jobs.push(Job { due, work: work(reply) });
        match answer.await {
            Ok(done) => done,
            Err(_) => std::future::pending().await,
        }
    }

    /// Returns a job's delay: usually short, occasionally long.
    ///
    /// Long delays are more frequent when the rule under test only breaks with late jobs. An ended epoch can start only
    /// if every job queued after that start runs before it.
    fn delay(&self, most: u64, first_start: bool) -> Duration {
        let rng = &self.0.0.rng;
        let late = match self.0.state().broken {
            Some(BrokenRule::StopsTooEarly) => 400,
            Some(BrokenRule::IgnoresTombstone) if first_start => 700,
            Some(BrokenRule::IgnoresTombstone) => 0,
            _ => 80,
        };
        if rng.chance(late) { rng.millis(100, most) } else { rng.millis(1, 40) }
    }
}

#[async_trait]
impl UnitManager for Systemd {
    async fn start(&self, unit: TransientUnit) -> Result<(), UnitError> {
        let first = !self.0.state().jobs.iter().any(|job| job.starts(&unit.name));
        self.ask(self.delay(6000, first), |reply| Work::Start(Box::new(unit), reply)).await
    }

    async fn stop(&self, unit: RunUnitName) -> Result<(), UnitError> {
        let gone = self.ask(self.delay(3000, false), |reply| Work::Stop(unit, reply));
        if self.0.stops_too_early() {
            // The broken rule: request the stop, but do not wait for it.
            return gone.now_or_never().unwrap_or(Ok(()));
        }
        gone.await
    }

    async fn shutdown(&self, order: GracefulStop) -> Result<ShutdownOutcome, UnitError> {
        self.ask(self.delay(2000, false), |reply| Work::Shutdown(Box::new(order), reply)).await
    }

    async fn observe(&self) -> Result<Vec<ObservedUnit>, UnitError> {
        tokio::time::sleep(self.0.0.rng.millis(0, 3)).await;
        let units = self.0.state().units.clone();
        let mut units = units.observe().await?;
        if self.0.stops_too_early() {
            let state = self.0.state();
            units.retain(|unit| !state.jobs.iter().any(|job| job.stops(&unit.vm)));
        }
        Ok(units)
    }

    async fn observe_vms(
        &self,
        vms: std::collections::BTreeSet<VmId>,
    ) -> Result<Vec<ObservedUnit>, UnitError> {
        let units = self.observe().await?;
        Ok(units.into_iter().filter(|unit| vms.contains(&unit.vm)).collect())
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        self.0.state().units.changes()
    }
}

impl SimMachine {
    fn stops_too_early(&self) -> bool {
        self.state().broken == Some(BrokenRule::StopsTooEarly)
    }

    /// Returns whether a start job is due later than `at`.
    pub(crate) fn starts_after(&self, at: Duration) -> bool {
        self.state().jobs.iter().any(|job| job.due > at && matches!(job.work, Work::Start(..)))
    }

    pub(super) fn run_due_jobs(&self, now: Duration) -> Vec<Executed> {
        let mut state = self.state();
        let (mut due, later): (Vec<_>, Vec<_>) = state.jobs.drain(..).partition(|job| job.due <= now);
        state.jobs = later;
        due.sort_by_key(|job| job.due);
        let mut executed = Vec::new();
        for job in due {
            // The requester may have died.
            match job.work {
                Work::Start(unit, reply) => state.execute(*unit, reply, &mut executed),
                Work::Stop(unit, reply) => {
                    drop(reply.send(poll_once(state.units.stop(unit))));
                }
                Work::Shutdown(order, reply) => {
                    drop(reply.send(poll_once(state.units.shutdown(*order))));
                }
            }
        }
        for Starting { mut start, reply } in std::mem::take(&mut state.starting) {
            let started = start.as_mut().now_or_never();
            state.reply_or_wait(start, started, reply);
        }
        executed
    }
}

/// Polls an operation of the fake, which always completes immediately.
fn poll_once<T>(operation: BoxFuture<'_, Result<T, UnitError>>) -> Result<T, UnitError> {
    operation.now_or_never().unwrap_or_else(|| {
        let (action, result) = ("ask", "the fake did not complete immediately".to_owned());
        Err(UnitError::Job { action, unit: String::new(), result })
    })
}

impl State {
    /// Starts a unit. Its program fails immediately if it is no longer allowed to run.
    fn execute(&mut self, mut unit: TransientUnit, reply: Reply<()>, executed: &mut Vec<Executed>) {
        let program = self.executes(&unit.argv).map(<[String]>::to_vec);
        let allowed = program.is_some();
        self.units.program(REFUSED, FakeProgram::Fails);
        unit.argv = program.unwrap_or_else(|| vec![REFUSED.to_owned()]);
        let number = |name: &str| unit.environment.get(name)?.parse().ok();
        let run = RunUnitName::vm(unit.name.as_str()).zip(number(ENV_EPOCH)).zip(number(ENV_GENERATION));
        let is_reserved = unit.environment.contains_key(ENV_RESERVED);
        let units = self.units.clone();
        let mut start: BoxFuture<'static, _> = Box::pin(async move { units.start(unit).await });
        let started = start.as_mut().now_or_never();
        let runs = allowed && !matches!(started, Some(Err(_)));
        if runs && let Some(((vm, epoch), generation)) = run {
            if is_reserved {
                self.halted.insert(vm, (Epoch(epoch), Halt::Reserved));
            } else {
                self.halted.remove(&vm);
                executed.push(Executed { vm, epoch: Epoch(epoch), generation: GenerationNumber(generation) });
            }
        }
        self.reply_or_wait(start, started, reply);
    }

    /// Replies if the start has finished, and otherwise keeps it pending.
    fn reply_or_wait(
        &mut self,
        start: BoxFuture<'static, Result<(), UnitError>>,
        started: Option<Result<(), UnitError>>,
        reply: Reply<()>,
    ) {
        match started {
            // The requester may have died.
            Some(started) => drop(reply.send(started)),
            None => self.starting.push(Starting { start, reply }),
        }
    }

    /// Emulates the checks of `blixard-lease run`. Returns the program to execute, or `None` if it is no longer allowed
    /// to run.
    fn executes<'a>(&self, argv: &'a [String]) -> Option<&'a [String]> {
        let [_, _, under, mark, epoch, program @ ..] = argv else { return None };
        let (under, epoch) = (under.parse::<StartUnder>().ok()?, epoch.parse::<u64>().ok()?);
        let mark = Path::new(mark);
        let over = match std::fs::read_to_string(mark) {
            Ok(text) => text.trim_end().parse().unwrap_or(u64::MAX),
            // Epochs start at 1.
            Err(_) => 0,
        };
        if epoch <= over && self.broken != Some(BrokenRule::IgnoresTombstone) {
            return None;
        }
        let allowed = match under {
            StartUnder::Lease(lease) => self.watchdog.held().is_some_and(|(held, _)| held == lease),
            StartUnder::Kept => true,
            StartUnder::Alone => !mark.with_file_name(EPOCHS_LEASED).exists(),
        };
        allowed.then_some(program)
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::units::contract::{self, unit_manager_contract};

    use super::*;
    use crate::machine::Now;
    use crate::rng::SeededRng;

    /// Steps the machine, as the simulation driver does.
    async fn work(now: &Now, machine: &SimMachine) {
        const STEP: Duration = Duration::from_millis(10);
        let mut passed = Duration::ZERO;
        loop {
            tokio::time::advance(STEP).await;
            passed += STEP;
            now.set(passed);
            machine.step();
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delayed_systemd_satisfies_unit_manager_contract() {
        let now = Now::default();
        let machine = SimMachine::new(now.clone(), SeededRng::new(1), None).unwrap();
        // Wrapped in `blixard-lease run`, as the host agent does.
        let argv = |program: &str, does| {
            machine.state().units.program(program, does);
            ["blixard-lease", "run", "kept", "/nowhere/mark", "3", program].map(str::to_owned).to_vec()
        };
        let on = contract::Fixture {
            state_dir: "/var/lib/contract".to_owned(),
            runtime_dir: "/run/contract".to_owned(),
            runs: argv("runs", FakeProgram::Runs),
            never_ready: argv("never-ready", FakeProgram::NeverReady),
            fails: argv("fails", FakeProgram::Fails),
            completes: argv("completes", FakeProgram::Completes),
            missing: argv("missing", FakeProgram::Missing),
        };
        let systemd = Systemd(machine.clone());
        tokio::select! {
            kept = unit_manager_contract(&systemd, &on) => kept.unwrap(),
            () = work(&now, &machine) => {}
        }
    }
}
