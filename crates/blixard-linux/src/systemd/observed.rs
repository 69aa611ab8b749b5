//! Maps the properties of the systemd unit that runs a VM to the state of that VM.
//!
//! ```text
//! ActiveState                            UnitState
//! activating (including auto-restart)    Activating
//! inactive, failed with a job            Activating
//! active, reloading, refreshing          Active
//! active, but exited                     Completed with status 0, else Ended { Result }
//! deactivating                           Deactivating
//! inactive, failed                       Ended { Result }
//! ```

use std::collections::{BTreeMap, HashMap};

use blixard_core::host::unit::{ENV_EPOCH, ENV_GENERATION, ENV_PREFIX};
use blixard_core::ports::units::{ObservedUnit, UnitState};
use blixard_core::vm::state::exit::ProcessExit;
use blixard_model::{Epoch, GenerationNumber, VmId};
use zbus::zvariant::{OwnedObjectPath, OwnedValue};

const UNIT: &str = "org.freedesktop.systemd1.Unit";
const SERVICE: &str = "org.freedesktop.systemd1.Service";
/// The `si_code` value of waitid(2) for a process that exited normally instead of being killed.
const CLD_EXITED: i32 = 1;
const LOAD_STATE: &str = "LoadState";
const ACTIVE_STATE: &str = "ActiveState";

/// The D-Bus properties of one systemd unit.
#[derive(Debug)]
pub(crate) struct UnitProperties(HashMap<&'static str, OwnedValue>);

impl UnitProperties {
    /// The unit properties to read, with their D-Bus interfaces. The load and active states are read first and last, to
    /// detect a change in between.
    pub(crate) const READ: [(&'static str, &'static str); 14] = [
        (UNIT, LOAD_STATE),
        (UNIT, ACTIVE_STATE),
        (UNIT, "SubState"),
        (UNIT, "Job"),
        (SERVICE, "Result"),
        (SERVICE, "ExecMainCode"),
        (SERVICE, "ExecMainStatus"),
        (SERVICE, "Environment"),
        (SERVICE, "NRestarts"),
        (SERVICE, "MainPID"),
        (SERVICE, "ControlGroup"),
        (SERVICE, "TimeoutStopUSec"),
        (UNIT, ACTIVE_STATE),
        (UNIT, LOAD_STATE),
    ];

    /// Whether the unit's state changed while its properties were read. "Inactive" from before a start and "no job"
    /// from after it would make a newly started unit look ended.
    pub(crate) fn is_torn(read: &[(&'static str, OwnedValue)]) -> bool {
        let mut states = read.iter().filter(|(name, _)| *name == ACTIVE_STATE);
        states.next() != states.next_back()
    }

    /// Collects a unit's properties. Returns `None` unless the unit was loaded throughout the read. systemd answers for
    /// any name, with `not-found`.
    pub(crate) fn new(read: Vec<(&'static str, OwnedValue)>) -> Option<Self> {
        let is_loaded = |value: &OwnedValue| <&str>::try_from(value).is_ok_and(|state| state == "loaded");
        let loaded = read.iter().all(|(name, value)| *name != LOAD_STATE || is_loaded(value));
        loaded.then(|| Self(read.into_iter().collect()))
    }

    pub(crate) fn observed(&self, vm: VmId) -> ObservedUnit {
        ObservedUnit {
            vm,
            epoch: self.variable(ENV_EPOCH).map(Epoch),
            generation: self.variable(ENV_GENERATION).map(GenerationNumber),
            state: self.state(),
            restarts: self.get("NRestarts").unwrap_or(0),
            main_pid: self.main_pid(),
            last_exit: self.last_exit(),
            environment: self.environment(),
        }
    }

    pub(crate) fn main_pid(&self) -> Option<u32> {
        self.get("MainPID").filter(|&pid: &u32| pid != 0)
    }

    /// Returns the unit's `BLIXARD_` variables.
    fn environment(&self) -> BTreeMap<String, String> {
        let all: Vec<String> = self.get("Environment").unwrap_or_default();
        let ours = all.iter().filter(|entry| entry.starts_with(ENV_PREFIX));
        ours.filter_map(|entry| entry.split_once('='))
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .collect()
    }

    pub(crate) fn state(&self) -> UnitState {
        let active = self.text(ACTIVE_STATE).unwrap_or_default();
        match active.as_str() {
            "active" if self.text("SubState").as_deref() == Some("exited") => self.completed(),
            "active" | "reloading" | "refreshing" => UnitState::Active,
            "activating" => UnitState::Activating,
            "deactivating" => UnitState::Deactivating,
            _ if self.has_job() || self.restarts_next() => UnitState::Activating,
            _ => UnitState::Ended { result: self.text("Result").unwrap_or_default() },
        }
    }

    /// Decides whether the process of a `RemainAfterExit` unit succeeded or failed. Checks the exit status directly,
    /// because systemd also counts some signals as success.
    fn completed(&self) -> UnitState {
        let (code, status) = (self.get::<i32>("ExecMainCode"), self.get::<i32>("ExecMainStatus"));
        match (code, status) {
            (Some(CLD_EXITED), Some(0)) => UnitState::Completed,
            (Some(CLD_EXITED), _) => UnitState::Ended { result: "exit-code".to_owned() },
            _ => UnitState::Ended { result: "signal".to_owned() },
        }
    }

    /// The unit's cgroup path relative to the cgroup root, if the unit has a cgroup.
    pub(crate) fn control_group(&self) -> Option<String> {
        self.text("ControlGroup").filter(|group| !group.is_empty())
    }

    pub(crate) fn stop_timeout_us(&self) -> Option<u64> {
        self.get("TimeoutStopUSec")
    }

    /// How the unit's main process last exited. systemd resets the code to 0 at each start. Other codes than
    /// `CLD_EXITED` mean that a signal ended the process.
    fn last_exit(&self) -> Option<ProcessExit> {
        let status = self.get("ExecMainStatus")?;
        match self.get::<i32>("ExecMainCode")? {
            0 => None,
            _ if self.text("Result").as_deref() == Some("oom-kill") => Some(ProcessExit::OutOfMemory),
            CLD_EXITED => Some(ProcessExit::Status(status)),
            _ => Some(ProcessExit::Signal(status)),
        }
    }

    fn has_job(&self) -> bool {
        self.get::<(u32, OwnedObjectPath)>("Job").is_some_and(|(id, _)| id != 0)
    }

    /// Whether the unit's process has exited and systemd is about to begin the pause before restarting it.
    fn restarts_next(&self) -> bool {
        self.text("SubState").is_some_and(|state| state.ends_with("-before-auto-restart"))
    }

    fn variable(&self, name: &str) -> Option<u64> {
        self.environment().get(name)?.parse().ok()
    }

    fn text(&self, name: &str) -> Option<String> {
        self.get(name)
    }

    fn get<T: TryFrom<OwnedValue>>(&self, name: &str) -> Option<T> {
        T::try_from(self.0.get(name)?.try_clone().ok()?).ok()
    }
}

#[cfg(test)]
mod tests {
    use zbus::zvariant::Value;

    use super::*;

    fn properties(pairs: &[(&'static str, Value<'_>)]) -> UnitProperties {
        let owned = |(name, value): &(&'static str, Value<'_>)| (*name, value.try_to_owned().unwrap());
        UnitProperties::new(pairs.iter().map(owned).collect()).unwrap()
    }

    fn state(active: &str, sub: &str, job: u32) -> UnitState {
        let path = zbus::zvariant::ObjectPath::try_from("/").unwrap();
        properties(&[
            ("ActiveState", active.into()),
            ("SubState", sub.into()),
            ("Result", "exit-code".into()),
            ("Job", (job, path).into()),
        ])
        .state()
    }

    #[test]
    fn systemd_states_map_to_unit_states() {
        let ended = UnitState::Ended { result: "exit-code".to_owned() };
        assert_eq!(state("active", "running", 0), UnitState::Active);
        assert_eq!(state("activating", "start", 7), UnitState::Activating);
        assert_eq!(state("activating", "auto-restart", 0), UnitState::Activating);
        assert_eq!(state("deactivating", "stop-sigterm", 7), UnitState::Deactivating);
        assert_eq!(state("failed", "failed", 0), ended);
        assert_eq!(state("inactive", "dead", 0), ended);
        assert_eq!(state("inactive", "dead", 7), UnitState::Activating);
        assert_eq!(state("failed", "failed-before-auto-restart", 0), UnitState::Activating);
    }

    #[test]
    fn start_during_property_reads_is_detected() {
        let started_at = |start: usize| {
            let state =
                |at| Value::from(if at < start { "inactive" } else { "active" }).try_to_owned().unwrap();
            let read: Vec<_> =
                (0..).zip(UnitProperties::READ).map(|(at, (_, name))| (name, state(at))).collect();
            UnitProperties::is_torn(&read)
        };
        let job = UnitProperties::READ.iter().position(|(_, name)| *name == "Job").unwrap();
        assert_eq!([0, job, usize::MAX].map(started_at), [false, true, false]);
    }

    #[test]
    fn task_completes_only_with_exit_status_0() {
        let ended = |code: i32, status: i32| {
            let exited = [("ActiveState", "active".into()), ("SubState", "exited".into())];
            let how = [("ExecMainCode", code.into()), ("ExecMainStatus", status.into())];
            properties(&[exited, how].concat()).state()
        };
        assert_eq!(ended(1, 0), UnitState::Completed);
        assert_eq!(ended(1, 3), UnitState::Ended { result: "exit-code".to_owned() });
        assert_eq!(ended(2, 15), UnitState::Ended { result: "signal".to_owned() });
    }

    #[test]
    fn epoch_and_generation_come_from_the_environment() {
        let environment = vec!["BLIXARD_EPOCHS=9", "BLIXARD_EPOCH=3", "BLIXARD_GENERATION=7", "PATH=/bin"];
        let unit = properties(&[
            ("ActiveState", "active".into()),
            ("Environment", environment.into()),
            ("NRestarts", 2_u32.into()),
            ("MainPID", 41_u32.into()),
        ]);
        let vm: VmId = "web".parse().unwrap();
        assert_eq!(
            unit.observed(vm.clone()),
            ObservedUnit {
                vm,
                epoch: Some(Epoch(3)),
                generation: Some(GenerationNumber(7)),
                state: UnitState::Active,
                last_exit: None,
                restarts: 2,
                main_pid: Some(41),
                environment: [("BLIXARD_EPOCHS", "9"), ("BLIXARD_EPOCH", "3"), ("BLIXARD_GENERATION", "7")]
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
            }
        );
    }

    #[test]
    fn invalid_environment_leaves_fields_unknown() {
        let environment = vec!["BLIXARD_EPOCH=three"];
        let unit = properties(&[("Environment", environment.into()), ("MainPID", 0_u32.into())]);
        let seen = unit.observed("web".parse().unwrap());
        assert_eq!((seen.epoch, seen.generation, seen.main_pid), (None, None, None));
    }
}
