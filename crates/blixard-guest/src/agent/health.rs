//! Answers health queries from systemd's state and by running commands.

use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use blixard_guest::wire::{COMMAND_TIMEOUT_S, CommandProblem, HealthQuery, HealthReport, UnitProblem};
use tokio::sync::Mutex;
use zbus::zvariant::{DynamicType, OwnedObjectPath, OwnedValue};
use zbus::{Connection, Message};

use super::command;
use super::exec::ProcessGroup;

const MANAGER: &str = "org.freedesktop.systemd1.Manager";
const BUS_TIMEOUT: Duration = Duration::from_secs(4);

/// An entry of systemd's `ListUnits`. The first field is the unit's name, and the fourth its `ActiveState`.
type ListedUnit =
    (String, String, String, String, String, String, OwnedObjectPath, u32, String, OwnedObjectPath);

/// The guest's systemd. The bus connection is kept, because starting `systemctl` for every check would cost each guest
/// a noticeable share of a CPU.
pub(super) struct Systemd {
    is_ignored: bool,
    bus: Mutex<Option<Connection>>,
}

impl Systemd {
    pub(super) fn new(is_ignored: bool) -> Self {
        Self { is_ignored, bus: Mutex::new(None) }
    }

    pub(super) fn is_present(&self) -> bool {
        !self.is_ignored && Path::new("/run/systemd/system").exists()
    }

    async fn report(&self, query: &HealthQuery) -> zbus::Result<HealthReport> {
        let mut kept = self.bus.lock().await;
        // After a failure the connection is dropped, and the next query opens a new one.
        let bus = match kept.take() {
            Some(bus) => bus,
            None => Connection::system().await?,
        };
        let state = call(&bus, "org.freedesktop.DBus.Properties", "Get", &(MANAGER, "SystemState")).await?;
        let state = String::try_from(state.body().deserialize::<OwnedValue>()?)?;
        let mut units = Vec::new();
        if query.system && (query.restarts || state != "running") {
            let mut states = vec!["failed"];
            if query.restarts {
                states.extend(["auto-restart", "auto-restart-queued"]);
            }
            units = not_active(&call(&bus, MANAGER, "ListUnitsFiltered", &(states,)).await?)?;
        }
        if !query.units.is_empty() {
            units.extend(not_active(&call(&bus, MANAGER, "ListUnitsByNames", &(&query.units,)).await?)?);
        }
        *kept = Some(bus);
        let has_booted = matches!(state.as_str(), "running" | "degraded");
        let booting = !has_booted && (query.system || !units.is_empty());
        Ok(HealthReport { booting, units, commands: Vec::new() })
    }
}

async fn call(
    bus: &Connection,
    interface: &'static str,
    method: &'static str,
    body: &(impl serde::Serialize + DynamicType + Sync),
) -> zbus::Result<Message> {
    bus.call_method(
        Some("org.freedesktop.systemd1"),
        "/org/freedesktop/systemd1",
        Some(interface),
        method,
        body,
    )
    .await
}

fn not_active(reply: &Message) -> zbus::Result<Vec<UnitProblem>> {
    let units: Vec<ListedUnit> = reply.body().deserialize()?;
    let problems = units.into_iter().map(|unit| UnitProblem { name: unit.0, state: unit.3 });
    Ok(problems
        .filter(|unit| !matches!(unit.state.as_str(), "active" | "reloading" | "refreshing"))
        .collect())
}

pub(super) async fn check(query: &HealthQuery, systemd: &Systemd) -> io::Result<HealthReport> {
    let mut report = HealthReport::default();
    if !systemd.is_present() && !query.units.is_empty() {
        return Err(io::Error::other("`health.units` is set, but the guest does not run systemd"));
    }
    if systemd.is_present() && (query.system || !query.units.is_empty()) {
        let answer = tokio::time::timeout(BUS_TIMEOUT, systemd.report(query)).await;
        let answer = answer.map_err(|_| io::Error::other("systemd does not respond on the system bus"))?;
        report = answer.map_err(|error| io::Error::other(format!("cannot query systemd: {error}")))?;
    }
    for (index, argv) in query.commands.iter().enumerate() {
        report.commands.extend(run(argv).await.err().map(|outcome| CommandProblem { index, outcome }));
    }
    Ok(report)
}

async fn run(argv: &[String]) -> Result<(), String> {
    let (program, arguments) = argv.split_first().ok_or("is empty")?;
    let spawned =
        command(program).args(arguments).stdout(Stdio::null()).stderr(Stdio::null()).process_group(0).spawn();
    let mut child = spawned.map_err(|error| format!("cannot be started: {error}"))?;
    let mut group = ProcessGroup::of(&child);
    let waited = tokio::time::timeout(Duration::from_secs(COMMAND_TIMEOUT_S), child.wait()).await;
    let status = waited.map_err(|_| format!("did not finish within {COMMAND_TIMEOUT_S} s"))?;
    group.0 = None;
    match status.map_err(|error| error.to_string())?.code() {
        Some(0) => Ok(()),
        Some(code) => Err(format!("exited with status {code}")),
        None => Err("was killed by a signal".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_failing_commands_are_reported() {
        let commands = ["exit 0", "exit 3"].map(|script| ["sh", "-c", script].map(str::to_owned).to_vec());
        let query = HealthQuery { system: true, commands: commands.to_vec(), ..HealthQuery::default() };
        let report = check(&query, &Systemd::new(true)).await.unwrap();
        let failed = CommandProblem { index: 1, outcome: "exited with status 3".to_owned() };
        assert_eq!(report, HealthReport { commands: vec![failed], ..HealthReport::default() });
    }
}
