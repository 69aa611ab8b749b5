//! The machine under a simulated node.
//!
//! Some state survives a daemon restart (units, the lease watchdog, epoch tombstones, interfaces), and some also
//! survives a reboot (volumes, the store). The clock drifts by less than 1 %. systemd runs each job after a delay, even
//! if the requester has died, and the watchdog's kill takes a random time within the grace period. The simulation
//! driver steps the machine from outside the daemons.

mod closures;
mod moves;
mod systemd;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use blixard_core::host::unit::{ENV_KEPT, HostLayout};
use blixard_core::ports::Clock;
use blixard_core::ports::lease_watchdog::{LeaseWatchdog, WatchdogError};
use blixard_core::ports::units::{ObservedUnit, UnitManager as _, UnitState};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_fakes::accounts::FakeAccounts;
use blixard_fakes::lease_watchdog::FakeWatchdog;
use blixard_fakes::networks::FakeNetworks;
use blixard_fakes::nix::FakeNix;
use blixard_fakes::units::FakeUnits;
use blixard_fakes::volumes::FakeVolumes;
use blixard_model::lease_watchdog::{ENV_LEASE, LeaseName, Until};
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, GenerationNumber, VmId};
use futures_util::FutureExt as _;
use moves::Halt;
use parking_lot::{Mutex, MutexGuard};
use systemd::{Job, Starting};
use tempfile::TempDir;

use crate::profile::BrokenRule;
use crate::rng::SeededRng;

pub(crate) use closures::Closures;
pub(crate) use moves::Mover;
pub(crate) use systemd::Systemd;

/// The wall-clock time at which the simulation begins.
const EPOCH_MS: u64 = 1_700_000_000_000;
/// Uptime at boot, so that no clock starts at zero.
const BOOT_UPTIME_MS: u64 = 10_000;
/// Maximum clock drift in parts per million: less than the 1 % that leases allow for.
const MAX_DRIFT_PPM: u64 = 9_000;
/// Maximum duration of the watchdog's kill: within the grace period of the fast lease timings.
const MAX_KILL_MS: u64 = 400;

/// Simulation time, readable both inside nodes and by the driver. Clones share the same value.
#[derive(Debug, Clone, Default)]
pub(crate) struct Now(Arc<AtomicU64>);

impl Now {
    /// Sets the time for code that runs outside the nodes.
    pub(crate) fn set(&self, now: Duration) {
        self.0.store(u64::try_from(now.as_micros()).unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    fn get(&self) -> Duration {
        turmoil::sim_elapsed().unwrap_or_else(|| Duration::from_micros(self.0.load(Ordering::Relaxed)))
    }
}

/// A machine's clocks since its last boot.
#[derive(Debug, Clone)]
pub(crate) struct MachineClock {
    now: Now,
    booted: Duration,
    /// Clock rate: microseconds counted per second of simulation time.
    per_million: u64,
    ahead_ms: u64,
}

impl MachineClock {
    fn counted(&self) -> u64 {
        let passed = self.now.get().saturating_sub(self.booted);
        let micros = u64::try_from(passed.as_micros()).unwrap_or(u64::MAX);
        BOOT_UPTIME_MS + micros.saturating_mul(self.per_million) / 1_000_000_000
    }
}

impl Clock for MachineClock {
    fn wall(&self) -> UnixMillis {
        let elapsed = u64::try_from(self.now.get().as_millis()).unwrap_or(u64::MAX);
        UnixMillis(EPOCH_MS + self.ahead_ms + elapsed)
    }

    fn boot(&self) -> BootMillis {
        BootMillis(self.counted())
    }

    fn raw(&self) -> RawMillis {
        RawMillis(self.counted())
    }
}

/// One execution of a VM.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Executed {
    pub(crate) vm: VmId,
    pub(crate) epoch: Epoch,
    pub(crate) generation: GenerationNumber,
}

/// Clones share the same machine.
#[derive(Clone)]
pub(crate) struct SimMachine(Arc<Inner>);

struct Inner {
    now: Now,
    rng: SeededRng,
    nix: FakeNix,
    accounts: FakeAccounts,
    volumes: FakeVolumes,
    dir: TempDir,
    state: Mutex<State>,
}

/// State that is reset at boot.
struct State {
    boots: u64,
    broken: Option<BrokenRule>,
    clock: MachineClock,
    units: FakeUnits,
    watchdog: FakeWatchdog,
    networks: FakeNetworks,
    jobs: Vec<Job>,
    /// Start jobs whose programs have not yet reported readiness.
    starting: Vec<Starting>,
    halted: BTreeMap<VmId, (Epoch, Halt)>,
    /// The guests that have resumed since the last step.
    resumed: Vec<Executed>,
    /// When the kill that follows a lease expiry completes.
    killed_at: Option<Duration>,
    /// Whether the lease watchdog has been sent a deadline.
    had_deadline: bool,
    /// Whether a pause of failover has removed that deadline.
    was_paused: bool,
}

impl State {
    fn booted(boots: u64, clock: MachineClock, broken: Option<BrokenRule>) -> Self {
        Self {
            boots,
            broken,
            units: FakeUnits::new(),
            watchdog: FakeWatchdog::new(Arc::new(clock.clone())),
            networks: FakeNetworks::default(),
            clock,
            jobs: Vec::new(),
            starting: Vec::new(),
            halted: BTreeMap::new(),
            resumed: Vec::new(),
            killed_at: None,
            had_deadline: false,
            was_paused: false,
        }
    }

    fn observed(&self) -> Vec<ObservedUnit> {
        self.units.observe().now_or_never().and_then(Result::ok).unwrap_or_default()
    }

    /// Returns whether a unit runs under a lease that is no longer held.
    fn has_lapsed(&self) -> bool {
        if self.broken == Some(BrokenRule::OutlivesItsLease) {
            return false;
        }
        let held = self.watchdog.held();
        let over = |lease: &String| held.as_ref().is_none_or(|(name, _)| name.0 != *lease);
        self.observed().iter().any(|unit| unit.environment.get(ENV_LEASE).is_some_and(over))
    }

    fn is_killing(&self) -> bool {
        self.killed_at.is_some() || self.has_lapsed()
    }

    /// Kills the cgroup of all fenced VMs. systemd then stops their units, which are bound to the watchdog's.
    fn kill(&self) {
        for unit in self.observed().iter().filter(|unit| !unit.environment.contains_key(ENV_KEPT)) {
            drop(self.units.stop(RunUnitName::of(&unit.vm)).now_or_never());
        }
    }
}

impl SimMachine {
    /// Creates a booted machine.
    pub(crate) fn new(now: Now, rng: SeededRng, broken: Option<BrokenRule>) -> std::io::Result<Self> {
        let dir = tempfile::tempdir()?;
        let clock = MachineClock {
            now: now.clone(),
            booted: now.get(),
            per_million: 1_000_000 - MAX_DRIFT_PPM + rng.below(2 * MAX_DRIFT_PPM),
            ahead_ms: rng.below(300),
        };
        let state = Mutex::new(State::booted(1, clock, broken));
        let (nix, accounts, volumes) = (FakeNix::default(), FakeAccounts::default(), FakeVolumes::default());
        Ok(Self(Arc::new(Inner { now, rng, nix, accounts, volumes, dir, state })))
    }

    /// Simulates a power cycle: all units and epoch tombstones are lost.
    pub(crate) fn reboot(&self) {
        let mut state = self.state();
        let clock = MachineClock { booted: self.0.now.get(), ..state.clock.clone() };
        *state = State::booted(state.boots + 1, clock, state.broken);
        // The directory may not exist.
        drop(std::fs::remove_dir_all(self.epochs()));
    }

    /// Runs the systemd jobs that are due and the lease watchdog. Returns the new executions.
    pub(crate) fn step(&self) -> Vec<Executed> {
        let now = self.0.now.get();
        let mut executed = self.run_due_jobs(now);
        let mut state = self.state();
        executed.append(&mut state.resumed);
        match state.killed_at {
            None if state.has_lapsed() => {
                state.killed_at = Some(now + self.0.rng.millis(0, MAX_KILL_MS));
            }
            Some(at) if at <= now => {
                state.kill();
                state.killed_at = None;
            }
            _ => {}
        }
        executed
    }

    /// Returns the VMs whose guests execute.
    pub(crate) fn running(&self) -> Vec<Executed> {
        let state = self.state();
        let executes = |unit: ObservedUnit| {
            let runs = matches!(unit.state, UnitState::Active | UnitState::Activating);
            let (epoch, generation) = unit.epoch.zip(unit.generation)?;
            let is_halted = state.halted.get(&unit.vm).is_some_and(|(halted, _)| *halted == epoch);
            (runs && !is_halted).then_some(Executed { vm: unit.vm, epoch, generation })
        };
        state.observed().into_iter().filter_map(executes).collect()
    }

    /// Makes a VM's hypervisor exit.
    pub(crate) fn let_exit(&self, vm: &VmId) {
        self.state().units.exit(vm);
    }

    pub(crate) fn clock(&self) -> Arc<dyn Clock> {
        Arc::new(self.state().clock.clone())
    }

    pub(crate) fn accounts(&self) -> FakeAccounts {
        self.0.accounts.clone()
    }

    pub(crate) fn networks(&self) -> FakeNetworks {
        self.state().networks.clone()
    }

    pub(crate) fn nix(&self) -> FakeNix {
        self.0.nix.clone()
    }

    pub(crate) fn volumes(&self) -> FakeVolumes {
        self.0.volumes.clone()
    }

    /// The kernel's boot ID.
    pub(crate) fn boot_id(&self) -> String {
        format!("boot-{}", self.state().boots)
    }

    /// A directory that survives reboots.
    pub(crate) fn dir(&self) -> PathBuf {
        self.0.dir.path().to_owned()
    }

    fn epochs(&self) -> PathBuf {
        self.0.dir.path().join("epochs")
    }

    /// The host agent's directory layout.
    pub(crate) fn layout(&self) -> HostLayout {
        HostLayout {
            secrets_dir: self.0.dir.path().join("secrets").display().to_string(),
            state_dir: self.0.dir.path().join("state").display().to_string(),
            epochs_dir: self.epochs().display().to_string(),
            ..HostLayout::default()
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }
}

/// Poll interval while the previous watchdog is still killing VMs.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The machine's current watchdog. A new one starts only after the previous one has finished its kill.
pub(crate) struct Watchdog(pub(crate) SimMachine);

#[async_trait]
impl LeaseWatchdog for Watchdog {
    async fn hold(&self, until: Until) -> Result<LeaseName, WatchdogError> {
        tokio::time::sleep(self.0.0.rng.millis(0, 5)).await;
        while self.0.state().is_killing() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let (watchdog, until) = {
            let mut state = self.0.state();
            // The first lease without a deadline is that of a single host.
            state.was_paused |= state.had_deadline && until == Until::Endless;
            state.had_deadline |= until != Until::Endless;
            let ignores = state.was_paused && state.broken == Some(BrokenRule::IgnoresResume);
            (state.watchdog.clone(), if ignores { Until::Endless } else { until })
        };
        watchdog.hold(until).await
    }
}
