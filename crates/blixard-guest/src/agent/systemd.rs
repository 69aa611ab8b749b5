//! Reads the state of the guest's units over D-Bus, and follows the failures of its services.

use std::collections::HashMap;
use std::path::Path;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use blixard_guest::wire::{Crash, HealthQuery, HealthReport, UnitProblem};
use futures_core::Stream as _;
use rustix::time::{ClockId, clock_gettime};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use zbus::zvariant::{DynamicType, OwnedObjectPath, OwnedValue, Type, Value};
use zbus::{Connection, Message, MessageStream};

use super::crashes::{Activity, CrashLog, ServiceState};

const DESTINATION: &str = "org.freedesktop.systemd1";
const MANAGER_PATH: &str = "/org/freedesktop/systemd1";
const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const SERVICE: &str = "org.freedesktop.systemd1.Service";
const TIMER: &str = "org.freedesktop.systemd1.Timer";
const UNIT: &str = "org.freedesktop.systemd1.Unit";
const PROPERTIES: &str = "org.freedesktop.DBus.Properties";

/// An entry of systemd's `ListUnits`.
#[derive(Deserialize, Type)]
struct ListedUnit {
    name: String,
    _description: String,
    _load_state: String,
    active_state: String,
    sub_state: String,
    _follows: String,
    path: OwnedObjectPath,
    _job: u32,
    _job_type: String,
    _job_path: OwnedObjectPath,
}

impl ListedUnit {
    fn is_active(&self) -> bool {
        matches!(self.active_state.as_str(), "active" | "reloading" | "refreshing")
    }

    fn is_active_timer(&self) -> bool {
        self.name.rsplit('.').next() == Some("timer") && self.is_active()
    }
}

/// The guest's systemd. The bus connection is kept, because starting `systemctl` for every check would cost each guest
/// a noticeable share of a CPU.
pub(super) struct Systemd {
    is_ignored: bool,
    bus: Mutex<Option<Bus>>,
}

impl Systemd {
    pub(super) fn new(is_ignored: bool) -> Self {
        Self { is_ignored, bus: Mutex::new(None) }
    }

    pub(super) fn is_present(&self) -> bool {
        !self.is_ignored && Path::new("/run/systemd/system").exists()
    }

    pub(super) async fn report(&self, query: &HealthQuery) -> zbus::Result<HealthReport> {
        let mut kept = self.bus.lock().await;
        let bus = match &mut *kept {
            Some(bus) => bus,
            None => kept.insert(Bus::connect().await?),
        };
        // After a failure the connection is dropped, and the next query opens a new one.
        bus.report(query).await.inspect_err(|_| *kept = None)
    }
}

struct Bus {
    connection: Connection,
    crashes: Arc<CrashLog>,
    /// Whether `crashes` includes the restarts from before this connection.
    has_history: bool,
    _signals: JoinSet<()>,
}

impl Bus {
    /// Polling would miss the result of a service that restarts at once, so the agent subscribes to the changes.
    async fn connect() -> zbus::Result<Self> {
        let connection = Connection::system().await?;
        let rule = format!("type='signal',sender='{DESTINATION}',interface='{PROPERTIES}',arg0='{SERVICE}'");
        let signals = MessageStream::for_match_rule(rule.as_str(), &connection, None).await?;
        let crashes = Arc::default();
        let mut task = JoinSet::new();
        task.spawn(follow(signals, Arc::clone(&crashes)));
        connection.call_method(Some(DESTINATION), MANAGER_PATH, Some(MANAGER), "Subscribe", &()).await?;
        Ok(Self { connection, crashes, has_history: false, _signals: task })
    }

    async fn report(&mut self, query: &HealthQuery) -> zbus::Result<HealthReport> {
        let state: String = self.property(MANAGER_PATH, MANAGER, "SystemState").await?.try_into()?;
        let mut listed = Vec::new();
        if query.system && (query.restarts || state != "running") {
            let mut states = vec!["failed"];
            if query.restarts {
                states.extend(["auto-restart", "auto-restart-queued"]);
            }
            listed = self.list("ListUnitsFiltered", &(states,)).await?;
        }
        listed.extend(self.named(&query.units).await?);
        listed.retain(|unit| !unit.is_active());
        let has_booted = matches!(state.as_str(), "running" | "degraded");
        Ok(HealthReport {
            retry_in_ms: if query.details { self.retry_in(&listed).await?.map(milliseconds) } else { None },
            booting: !has_booted && (query.system || !listed.is_empty()),
            units: listed
                .into_iter()
                .map(|unit| UnitProblem { name: unit.name, state: unit.active_state })
                .collect(),
            crashes: if query.details { self.crashes().await? } else { Vec::new() },
            ..HealthReport::default()
        })
    }

    /// The time until timers have started all of the failed units again.
    async fn retry_in(&self, units: &[ListedUnit]) -> zbus::Result<Option<Duration>> {
        let mut longest = None;
        for unit in units.iter().filter(|unit| unit.active_state == "failed") {
            let triggers: Vec<String> = self.property(&unit.path, UNIT, "TriggeredBy").await?.try_into()?;
            let mut delays = Vec::new();
            for timer in self.named(&triggers).await?.iter().filter(|trigger| trigger.is_active_timer()) {
                delays.extend(self.delays_of(timer).await?);
            }
            let Some(delay) = delays.into_iter().min() else { return Ok(None) };
            longest = longest.max(Some(delay));
        }
        Ok(longest)
    }

    /// The time until a timer fires, by each clock that it uses.
    async fn delays_of(&self, timer: &ListedUnit) -> zbus::Result<Vec<Duration>> {
        // It has not seen the end of its unit yet, and so has no next time.
        if timer.sub_state == "running" {
            return Ok(vec![Duration::ZERO]);
        }
        let mut delays = Vec::new();
        for (name, clock) in
            [("NextElapseUSecMonotonic", ClockId::Monotonic), ("NextElapseUSecRealtime", ClockId::Realtime)]
        {
            let next: u64 = self.property(&timer.path, TIMER, name).await?.try_into()?;
            if next != 0 && next != u64::MAX {
                delays.push(Duration::from_micros(next).saturating_sub(now(clock)));
            }
        }
        Ok(delays)
    }

    async fn crashes(&mut self) -> zbus::Result<Vec<Crash>> {
        if !self.has_history {
            self.read_history().await?;
            self.has_history = true;
        }
        let mut crashes = Vec::new();
        for unit in self.named(&self.crashes.units()).await? {
            let activity = if unit.is_active() {
                let since = self.property(&unit.path, UNIT, "ActiveEnterTimestampMonotonic").await?;
                let active = now(ClockId::Monotonic).saturating_sub(Duration::from_micros(since.try_into()?));
                Activity::Active { ms: milliseconds(active) }
            } else if unit.active_state == "inactive" {
                Activity::Inactive
            } else if unit.sub_state.starts_with("auto-restart") {
                Activity::AwaitsRestart
            } else {
                Activity::Other
            };
            crashes.extend(self.crashes.report(unit.name, activity));
        }
        Ok(crashes)
    }

    async fn read_history(&self) -> zbus::Result<()> {
        let filter = (vec!["running", "activating"], vec!["*.service"]);
        for unit in self.list("ListUnitsByPatterns", &filter).await? {
            let restarts = self.property(&unit.path, SERVICE, "NRestarts").await?.try_into()?;
            let has_failed = !unit.is_active()
                && String::try_from(self.property(&unit.path, SERVICE, "Result").await?)? != "success";
            self.crashes.found(unit.name, ServiceState { has_failed, restarts, ran_ms: 0 });
        }
        Ok(())
    }

    async fn named(&self, names: &[String]) -> zbus::Result<Vec<ListedUnit>> {
        if names.is_empty() { Ok(Vec::new()) } else { self.list("ListUnitsByNames", &(names,)).await }
    }

    async fn list(
        &self,
        method: &str,
        body: &(impl serde::Serialize + DynamicType + Sync),
    ) -> zbus::Result<Vec<ListedUnit>> {
        self.call(MANAGER_PATH, MANAGER, method, body).await
    }

    async fn property(&self, path: &str, interface: &str, name: &str) -> zbus::Result<OwnedValue> {
        self.call(path, PROPERTIES, "Get", &(interface, name)).await
    }

    async fn call<T: DeserializeOwned + Type>(
        &self,
        path: &str,
        interface: &str,
        method: &str,
        body: &(impl serde::Serialize + DynamicType + Sync),
    ) -> zbus::Result<T> {
        self.connection
            .call_method(Some(DESTINATION), path, Some(interface), method, body)
            .await?
            .body()
            .deserialize()
    }
}

fn now(clock: ClockId) -> Duration {
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}

fn milliseconds(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}

async fn follow(mut signals: MessageStream, crashes: Arc<CrashLog>) {
    while let Some(Ok(signal)) =
        std::future::poll_fn(|context| Pin::new(&mut signals).poll_next(context)).await
    {
        if let Some((unit, state)) = parse_change(&signal) {
            crashes.changed(unit, state);
        }
    }
}

fn parse_change(signal: &Message) -> Option<(String, ServiceState)> {
    let body = signal.body();
    let (_, changed, _): (&str, HashMap<&str, Value<'_>>, Vec<&str>) = body.deserialize().ok()?;
    let micros = |name| changed.get(name).and_then(|value| u64::try_from(value).ok()).unwrap_or(0);
    let state = ServiceState {
        has_failed: <&str>::try_from(changed.get("Result")?).ok()? != "success",
        restarts: changed.get("NRestarts")?.try_into().ok()?,
        ran_ms: micros("ExecMainExitTimestampMonotonic")
            .saturating_sub(micros("ExecMainStartTimestampMonotonic"))
            / 1000,
    };
    Some((unit_name(signal.header().path()?)?, state))
}

/// An object path has `_` and two hexadecimal digits in place of each special character.
fn unit_name(path: &str) -> Option<String> {
    let mut parts = path.rsplit('/').next()?.split('_');
    let mut name = parts.next()?.to_owned();
    for part in parts {
        let (code, rest) = part.split_at_checked(2)?;
        name.push(u8::from_str_radix(code, 16).ok()?.into());
        name.push_str(rest);
    }
    Some(name)
}

#[cfg(test)]
mod tests {
    #[test]
    fn object_path_gives_unit_name() {
        let name = super::unit_name("/org/freedesktop/systemd1/unit/_33d_2dapp_40a_5fb_2eservice");
        assert_eq!(name.unwrap(), "3d-app@a_b.service");
    }
}
