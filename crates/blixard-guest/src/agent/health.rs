//! Answers health queries from systemd's state and by running commands.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use blixard_guest::wire::{COMMAND_TIMEOUT_S, CommandProblem, HealthQuery, HealthReport};

use super::exec::ProcessGroup;
use super::systemd::Systemd;
use super::{command, listeners};

const BUS_TIMEOUT: Duration = Duration::from_secs(4);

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
    if query.details {
        report.listeners = listeners::read("/proc/self/net".as_ref());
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
