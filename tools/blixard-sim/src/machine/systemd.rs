//! PID 1 of a simulated machine: it does what it is asked, later.
//!
//! Owns: when. A start that was asked for may be carried out long after its daemon is gone, and what it executes looks
//! first whether it still may, as `blixard-lease run` does.

use std::path::Path;
use std::time::Duration;

use blixard_core::host::unit::{ENV_EPOCH, ENV_GENERATION};
use blixard_core::ports::units::{
    Asked, GracefulStop, ObservedUnit, TransientUnit, UnitChange, UnitError, UnitManager,
};
use blixard_core::ports::{BoxFuture, BoxStream};
use blixard_fakes::units::FakeProgram;
use blixard_types::lease_watchdog::{EPOCHS_LEASED, StartUnder};
use blixard_types::unit::RunUnitName;
use blixard_types::{Epoch, GenerationNumber, VmId};
use futures_util::FutureExt as _;
use tokio::sync::oneshot;

use super::{Executed, SimMachine, State};
use crate::profile::BrokenRule;

type Reply<T> = oneshot::Sender<Result<T, UnitError>>;

/// What is executed in place of a program that may not be started any more.
const REFUSED: &str = "refused";

/// Something that PID 1 was asked.
pub(super) struct Job {
    due: Duration,
    work: Work,
}

enum Work {
    Start(Box<TransientUnit>, Reply<()>),
    Stop(RunUnitName, Reply<()>),
    Shutdown(Box<GracefulStop>, Reply<Asked>),
}

/// A start that is under way, and who waits for it.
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

/// The service manager, as an agent speaks to it.
pub(crate) struct Systemd(pub(crate) SimMachine);

impl Systemd {
    /// Asks, and waits for what comes of it; for ever, if the machine is gone by then.
    async fn ask<T>(&self, delay: Duration, work: impl FnOnce(Reply<T>) -> Work) -> Result<T, UnitError> {
        let (reply, answer) = oneshot::channel();
        let due = self.0.0.now.get() + delay;
        self.0.state().jobs.push(Job { due, work: work(reply) });
        match answer.await {
            Ok(done) => done,
            Err(_) => std::future::pending().await,
        }
    }

    /// Mostly at once; now and then PID 1 has much else to do, and more often where something is broken that shows
    /// when it is late. What is over can be started only if all that was asked for after that start is done before it.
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

impl UnitManager for Systemd {
    fn start(&self, unit: TransientUnit) -> BoxFuture<'_, Result<(), UnitError>> {
        let first = !self.0.state().jobs.iter().any(|job| job.starts(&unit.name));
        Box::pin(self.ask(self.delay(6000, first), |reply| Work::Start(Box::new(unit), reply)))
    }

    fn stop(&self, unit: RunUnitName) -> BoxFuture<'_, Result<(), UnitError>> {
        Box::pin(async move {
            let gone = self.ask(self.delay(3000, false), |reply| Work::Stop(unit, reply));
            if self.0.stops_too_early() {
                // Asked, and not waited for.
                return gone.now_or_never().unwrap_or(Ok(()));
            }
            gone.await
        })
    }

    fn shutdown(&self, order: GracefulStop) -> BoxFuture<'_, Result<Asked, UnitError>> {
        Box::pin(self.ask(self.delay(2000, false), |reply| Work::Shutdown(Box::new(order), reply)))
    }

    fn observe(&self) -> BoxFuture<'_, Result<Vec<ObservedUnit>, UnitError>> {
        Box::pin(async move {
            tokio::time::sleep(self.0.0.rng.millis(0, 3)).await;
            let units = self.0.state().units.clone();
            let mut units = units.observe().await?;
            if self.0.stops_too_early() {
                let state = self.0.state();
                units.retain(|unit| !state.jobs.iter().any(|job| job.stops(&unit.vm)));
            }
            Ok(units)
        })
    }

    fn look(
        &self,
        vms: std::collections::BTreeSet<VmId>,
    ) -> BoxFuture<'_, Result<Vec<ObservedUnit>, UnitError>> {
        Box::pin(async move {
            let units = self.observe().await?;
            Ok(units.into_iter().filter(|unit| vms.contains(&unit.vm)).collect())
        })
    }

    fn changes(&self) -> BoxStream<'static, UnitChange> {
        self.0.state().units.changes()
    }
}

impl SimMachine {
    fn stops_too_early(&self) -> bool {
        self.state().broken == Some(BrokenRule::StopsTooEarly)
    }

    /// Whether it is to start something later than that.
    pub(crate) fn starts_after(&self, at: Duration) -> bool {
        self.state().jobs.iter().any(|job| job.due > at && matches!(job.work, Work::Start(..)))
    }

    /// Does what is due.
    pub(super) fn run_due_jobs(&self, now: Duration) -> Vec<Executed> {
        let mut state = self.state();
        let (mut due, later): (Vec<_>, Vec<_>) = state.jobs.drain(..).partition(|job| job.due <= now);
        state.jobs = later;
        due.sort_by_key(|job| job.due);
        let mut executed = Vec::new();
        for job in due {
            // Who asked may be gone.
            match job.work {
                Work::Start(unit, reply) => state.execute(*unit, reply, &mut executed),
                Work::Stop(unit, reply) => {
                    drop(reply.send(at_once(state.units.stop(unit))));
                }
                Work::Shutdown(order, reply) => {
                    drop(reply.send(at_once(state.units.shutdown(*order))));
                }
            }
        }
        for Starting { mut start, reply } in std::mem::take(&mut state.starting) {
            let started = start.as_mut().now_or_never();
            state.go_on(start, started, reply);
        }
        executed
    }
}

/// The fake's operations take no time.
fn at_once<T>(operation: BoxFuture<'_, Result<T, UnitError>>) -> Result<T, UnitError> {
    operation.now_or_never().unwrap_or_else(|| {
        let (action, result) = ("ask", "the fake has waited".to_owned());
        Err(UnitError::Job { action, unit: String::new(), result })
    })
}

impl State {
    /// Starts a unit, whose program ends at once where it may not run any more.
    fn execute(&mut self, mut unit: TransientUnit, reply: Reply<()>, executed: &mut Vec<Executed>) {
        let program = self.executes(&unit.argv).map(<[String]>::to_vec);
        let may = program.is_some();
        self.units.program(REFUSED, FakeProgram::Fails);
        unit.argv = program.unwrap_or_else(|| vec![REFUSED.to_owned()]);
        let number = |name: &str| unit.environment.get(name)?.parse().ok();
        let run = RunUnitName::vm(unit.name.as_str()).zip(number(ENV_EPOCH)).zip(number(ENV_GENERATION));
        let units = self.units.clone();
        let mut start: BoxFuture<'static, _> = Box::pin(async move { units.start(unit).await });
        let started = start.as_mut().now_or_never();
        let runs = may && !matches!(started, Some(Err(_)));
        if let Some(((vm, epoch), generation)) = run.filter(|_| runs) {
            executed.push(Executed { vm, epoch: Epoch(epoch), generation: GenerationNumber(generation) });
        }
        self.go_on(start, started, reply);
    }

    /// Tells who waits for a start how it has ended, once it has.
    fn go_on(
        &mut self,
        start: BoxFuture<'static, Result<(), UnitError>>,
        started: Option<Result<(), UnitError>>,
        reply: Reply<()>,
    ) {
        match started {
            // Who asked may be gone.
            Some(started) => drop(reply.send(started)),
            None => self.starting.push(Starting { start, reply }),
        }
    }

    /// What `blixard-lease run`, which is what a unit starts, executes when it has looked: nothing, where that may not run
    /// any more.
    fn executes<'a>(&self, argv: &'a [String]) -> Option<&'a [String]> {
        let [_, _, under, mark, epoch, program @ ..] = argv else { return None };
        let (under, epoch) = (under.parse::<StartUnder>().ok()?, epoch.parse::<u64>().ok()?);
        let mark = Path::new(mark);
        let over = match std::fs::read_to_string(mark) {
            Ok(text) => text.trim_end().parse().unwrap_or(u64::MAX),
            // Epochs begin with 1.
            Err(_) => 0,
        };
        if epoch <= over && self.broken != Some(BrokenRule::IgnoresTombstone) {
            return None;
        }
        let may = match under {
            StartUnder::Lease(lease) => self.watchdog.held().is_some_and(|(held, _)| held == lease),
            StartUnder::Kept => true,
            StartUnder::Alone => !mark.with_file_name(EPOCHS_LEASED).exists(),
        };
        may.then_some(program)
    }
}

#[cfg(test)]
mod tests {
    use blixard_fakes::units::contract::{self, unit_manager_contract};

    use super::*;
    use crate::machine::Now;
    use crate::rng::SeededRng;

    /// Lets PID 1 work, as the simulation does from outside of all daemons.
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
    async fn a_pid_1_that_takes_its_time_keeps_the_contract_of_unit_managers() {
        let now = Now::default();
        let machine = SimMachine::new(now.clone(), SeededRng::new(1), None).unwrap();
        // As a host agent asks for it: by way of `blixard-lease run`.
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
