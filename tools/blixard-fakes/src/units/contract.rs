//! Contract tests for every [`UnitManager`], run against the fake and the real implementation.
//!
//! Programs and directories are parameters. No check sleeps; [`TIMEOUT`] only bounds a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use blixard_core::host::unit::{ENV_EPOCH, ENV_GENERATION};
use blixard_core::ports::BoxStream;
use blixard_core::ports::units::{
    ObservedUnit, Readiness, RestartPolicy, TransientUnit, UnitChange, UnitError, UnitManager, UnitState,
};
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, GenerationNumber, VmId};
use futures_util::StreamExt;

/// Maximum wait for a change.
pub const TIMEOUT: Duration = Duration::from_secs(30);

/// The directories and programs that the contract's units use.
#[derive(Debug, Clone)]
pub struct Fixture {
    /// Absolute parent of the working directories. Must not be under `/tmp`, which is private to each unit.
    pub state_dir: String,
    /// Parent of the runtime directories, under `/run`.
    pub runtime_dir: String,
    /// A command that runs until it is killed.
    pub runs: Vec<String>,
    /// A command that runs until it is killed and never reports readiness.
    pub never_ready: Vec<String>,
    /// A command that exits immediately with an error.
    pub fails: Vec<String>,
    /// A command that exits immediately with status 0.
    pub completes: Vec<String>,
    /// A command whose program does not exist.
    pub missing: Vec<String>,
}

impl Fixture {
    /// Returns a unit for the VM that runs `argv` at epoch 3 and generation 7 and is never restarted.
    pub fn unit(&self, vm: &VmId, argv: &[String]) -> TransientUnit {
        TransientUnit {
            name: RunUnitName::of(vm),
            description: format!("unit manager contract test: {vm}"),
            slice: "blixard-contract.slice".to_owned(),
            account: None,
            argv: argv.to_vec(),
            environment: BTreeMap::from([
                (ENV_EPOCH.to_owned(), "3".to_owned()),
                (ENV_GENERATION.to_owned(), "7".to_owned()),
            ]),
            working_directory: format!("{}/{vm}", self.state_dir),
            runtime_directory: format!("{}/{vm}", self.runtime_dir),
            readiness: Readiness::Executed,
            start_timeout_ms: 90_000,
            stop_timeout_ms: 2_000,
            restart: RestartPolicy::Never,
            memory_max: 64 << 20,
            tasks_max: 16,
            cpu_quota: 1_000_000,
            cpu_weight: 100,
            devices: vec!["/dev/kvm".to_owned()],
            writable: Vec::new(),
            credentials: Vec::new(),
            bound_to: None,
            before: "blixard-drain.service",
            files: None,
            tap_removals: Vec::new(),
            namespace: None,
            outbound_table: None,
        }
    }
}

/// Runs all checks in sequence, on units of the tenant `contract`.
pub async fn unit_manager_contract(manager: &dyn UnitManager, fixture: &Fixture) -> Result<()> {
    let contract = Contract { manager, fixture };
    contract.started_unit_reports_placement().await.context("a started unit reports its placement")?;
    contract.second_start_is_rejected().await.context("a running unit cannot be started again")?;
    contract
        .stopped_unit_can_be_started_again()
        .await
        .context("a stopped unit is unloaded and can be started again")?;
    contract.stopping_unloaded_unit_succeeds().await.context("stopping an unloaded unit succeeds")?;
    contract.stop_cancels_pending_start().await.context("a stop cancels a pending start")?;
    contract.all_subscribers_see_changes().await.context("all subscribers see starts and stops")?;
    contract.failing_program_ends_unit().await.context("a failing program ends its unit")?;
    contract
        .exit_state_is_visible_until_stop()
        .await
        .context("the exit state is visible until the unit is stopped")?;
    contract.missing_program_leaves_no_unit().await.context("a missing program leaves no unit")
}

struct Contract<'a> {
    manager: &'a dyn UnitManager,
    fixture: &'a Fixture,
}

impl Contract<'_> {
    async fn started_unit_reports_placement(&self) -> Result<()> {
        let vm = vm("seen-1")?;
        self.start(&vm, &self.fixture.runs).await?;
        let unit = self.seen(&vm).await?.context("the unit is not observed")?;
        ensure!(unit.state == UnitState::Active, "{unit:?}");
        ensure!(unit.epoch == Some(Epoch(3)), "{unit:?}");
        ensure!(unit.generation == Some(GenerationNumber(7)), "{unit:?}");
        ensure!(unit.restarts == 0 && unit.main_pid.is_some(), "{unit:?}");
        self.stop(&vm).await
    }

    async fn stop_cancels_pending_start(&self) -> Result<()> {
        let vm = vm("boots")?;
        let start_timeout_ms = 2 * u64::try_from(TIMEOUT.as_millis())?;
        let unit = self.fixture.unit(&vm, &self.fixture.never_ready);
        let unit = TransientUnit { readiness: Readiness::Notified, start_timeout_ms, ..unit };
        let mut changes = self.manager.changes();
        let stopping = async {
            let boots = |unit: Option<&ObservedUnit>| unit.is_some_and(|unit| unit.main_pid.is_some());
            let seen = until(self.manager, &mut changes, &vm, boots).await?;
            ensure!(
                seen.is_some_and(|unit| unit.state == UnitState::Activating),
                "the unit is not activating"
            );
            self.stop(&vm).await
        };
        let starting = tokio::time::timeout(TIMEOUT, self.manager.start(unit));
        let (started, stopped) = tokio::join!(starting, stopping);
        stopped?;
        let started = started.context("the start was not cancelled")?;
        ensure!(matches!(started, Err(UnitError::Job { .. })), "the start returned {started:?}");
        ensure!(self.seen(&vm).await?.is_none(), "the unit is still loaded");
        Ok(())
    }

    async fn second_start_is_rejected(&self) -> Result<()> {
        let vm = vm("twice")?;
        self.start(&vm, &self.fixture.runs).await?;
        let before = self.seen(&vm).await?;
        let again = self.start(&vm, &self.fixture.runs).await;
        let refused = again
            .as_ref()
            .is_err_and(|error| matches!(error.downcast_ref(), Some(UnitError::Refused { .. })));
        ensure!(refused, "the second start returned {again:?}");
        ensure!(self.seen(&vm).await? == before, "the second start changed the running unit");
        self.stop(&vm).await
    }

    async fn stopped_unit_can_be_started_again(&self) -> Result<()> {
        let vm = vm("again")?;
        for _ in 0..3 {
            self.start(&vm, &self.fixture.runs).await?;
            self.stop(&vm).await?;
            let left = self.seen(&vm).await?;
            ensure!(left.is_none(), "the unit is still loaded: {left:?}");
        }
        Ok(())
    }

    async fn stopping_unloaded_unit_succeeds(&self) -> Result<()> {
        self.stop(&vm("unloaded")?).await
    }

    async fn all_subscribers_see_changes(&self) -> Result<()> {
        let vm = vm("announced")?;
        let mut listeners = [self.manager.changes(), self.manager.changes()];
        self.start(&vm, &self.fixture.runs).await?;
        for changes in &mut listeners {
            let active =
                |unit: Option<&ObservedUnit>| unit.is_some_and(|unit| unit.state == UnitState::Active);
            self.until(changes, &vm, active).await?;
        }
        self.stop(&vm).await?;
        for changes in &mut listeners {
            self.until(changes, &vm, |unit| unit.is_none()).await?;
        }
        Ok(())
    }

    async fn failing_program_ends_unit(&self) -> Result<()> {
        let vm = vm("fails")?;
        let mut changes = self.manager.changes();
        match self.start(&vm, &self.fixture.fails).await {
            Ok(()) => {}
            // The program may exit before the start job finishes.
            Err(error) if matches!(error.downcast_ref(), Some(UnitError::Job { .. })) => {}
            Err(error) => return Err(error),
        }
        let ended = |unit: Option<&ObservedUnit>| {
            unit.is_none_or(
                |unit| matches!(&unit.state, UnitState::Ended { result } if result == "exit-code"),
            )
        };
        self.until(&mut changes, &vm, ended).await?;
        self.stop(&vm).await
    }

    async fn exit_state_is_visible_until_stop(&self) -> Result<()> {
        let vm = vm("once")?;
        let failed = UnitState::Ended { result: "exit-code".to_owned() };
        for (argv, state) in [(&self.fixture.completes, UnitState::Completed), (&self.fixture.fails, failed)]
        {
            let mut changes = self.manager.changes();
            match self.start(&vm, argv).await {
                // If the program fails before the start job finishes, the start fails and leaves no unit.
                Err(error) if matches!(error.downcast_ref(), Some(UnitError::Job { .. })) => {
                    ensure!(state != UnitState::Completed, "{error:#}");
                    continue;
                }
                started => started?,
            }
            let is_seen = |unit: Option<&ObservedUnit>| unit.is_some_and(|unit| unit.state == state);
            self.until(&mut changes, &vm, is_seen).await?;
            ensure!(self.seen(&vm).await?.is_some_and(|unit| unit.state == state), "the exit state was lost");
            self.stop(&vm).await?;
            let left = self.seen(&vm).await?;
            ensure!(left.is_none(), "the unit is still loaded: {left:?}");
        }
        Ok(())
    }

    async fn missing_program_leaves_no_unit(&self) -> Result<()> {
        let restarted = RestartPolicy::Always { delay_ms: 50, burst: 5, within_ms: 10_000 };
        for (name, restart) in [("missing", RestartPolicy::Never), ("missing-again", restarted)] {
            let vm = vm(name)?;
            let unit = TransientUnit { restart, ..self.fixture.unit(&vm, &self.fixture.missing) };
            let result = self.manager.start(unit).await;
            let is_expected =
                matches!(result, Err(UnitError::Job { action: "start", .. } | UnitError::Refused { .. }));
            ensure!(is_expected, "the start returned {result:?}");
            let left = self.seen(&vm).await?;
            ensure!(left.is_none(), "the unit is still loaded: {left:?}");
        }
        Ok(())
    }

    async fn start(&self, vm: &VmId, argv: &[String]) -> Result<()> {
        Ok(self.manager.start(self.fixture.unit(vm, argv)).await?)
    }

    async fn stop(&self, vm: &VmId) -> Result<()> {
        Ok(self.manager.stop(RunUnitName::of(vm)).await?)
    }

    async fn seen(&self, vm: &VmId) -> Result<Option<ObservedUnit>> {
        seen(self.manager, vm).await
    }

    async fn until(
        &self,
        changes: &mut BoxStream<'static, UnitChange>,
        vm: &VmId,
        holds: impl Fn(Option<&ObservedUnit>) -> bool,
    ) -> Result<()> {
        until(self.manager, changes, vm, holds).await.map(drop)
    }
}

/// Returns the VM's unit, if it is loaded. Also checks that `look` agrees with `observe`.
pub async fn seen(manager: &dyn UnitManager, vm: &VmId) -> Result<Option<ObservedUnit>> {
    let units = manager.observe().await?;
    let all = units.into_iter().find(|unit| unit.vm == *vm);
    // The unit may change between calls, so the results are compared only if `observe` is stable.
    let (unknown, known) = (format!("{vm}-stranger").parse()?, vm.clone());
    let some = manager.observe_vms([unknown, known].into()).await?;
    ensure!(
        some.iter().all(|unit| unit.vm == *vm),
        "`look` returned a unit that was not requested: {some:?}"
    );
    let again = manager.observe().await?.into_iter().find(|unit| unit.vm == *vm);
    if again == all {
        ensure!(some.first() == all.as_ref(), "`look` returned {some:?} but `observe` returned {all:?}");
    }
    Ok(again)
}

/// Waits until the VM's unit satisfies `holds` after a change.
pub async fn until(
    manager: &dyn UnitManager,
    changes: &mut BoxStream<'static, UnitChange>,
    vm: &VmId,
    holds: impl Fn(Option<&ObservedUnit>) -> bool,
) -> Result<Option<ObservedUnit>> {
    let mut last = None;
    let waiting = async {
        while let Some(change) = changes.next().await {
            if change == UnitChange::Any || change == UnitChange::Unit(vm.clone()) {
                last = seen(manager, vm).await?;
                if holds(last.as_ref()) {
                    return Ok(());
                }
            }
        }
        anyhow::bail!("the stream of changes has ended")
    };
    match tokio::time::timeout(TIMEOUT, waiting).await {
        Ok(result) => result.map(|()| last),
        Err(_) => anyhow::bail!("timed out waiting for the condition; last observed: {last:?}"),
    }
}

fn vm(name: &str) -> Result<VmId> {
    Ok(format!("contract/{name}").parse()?)
}
