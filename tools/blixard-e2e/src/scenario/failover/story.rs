//! Builds a failover timeline from the daemons' journals, on the monitor's clock.

use std::time::Duration;

use super::Trio;
use crate::host::Host;

/// The log messages that mark the steps of a failover, and their labels.
const STEPS: [(&str, &str); 5] = [
    ("this server is now granting leases", "leads, and starts the heartbeat timeout:"),
    ("lost the stream to the leader", "lost its leader:"),
    ("the server does not answer", "lost its leader:"),
    ("applied fencing command duty=", "committed:"),
    ("placed VM vm=", "committed:"),
];

impl Trio {
    /// Prints the steps of all running hosts since `from`.
    pub(super) fn print_timeline(&self, from: Duration) -> anyhow::Result<()> {
        let since = self.watch.wall(from);
        let mut steps = Vec::new();
        for host in self.hosts.iter().filter(|host| host.is_up()) {
            steps.extend(steps_of(host, since)?);
        }
        steps.sort_by_key(|(at, _)| *at);
        for (at, words) in steps {
            println!("{:+.2} s {words}", at.as_secs_f64());
        }
        Ok(())
    }
}

/// Returns the steps in a host's journal, with their offsets from a wall clock time.
fn steps_of(host: &Host, since: Duration) -> anyhow::Result<Vec<(Duration, String)>> {
    let from = format!("--since=@{:.6}", since.as_secs_f64());
    let printed =
        host.run_ok(&["journalctl", "--no-pager", "--output=short-unix", "--unit=blixardd", &from])?;
    Ok(printed.lines().filter_map(|line| step(host.name(), line, since)).collect())
}

fn step(host: &str, line: &str, since: Duration) -> Option<(Duration, String)> {
    let (at, printed) = line.split_once(' ')?;
    let at = Duration::try_from_secs_f64(at.parse().ok()?).ok()?.checked_sub(since)?;
    let (words, means) = STEPS.iter().find(|(words, _)| printed.contains(words))?;
    let details = printed.split_once(words).map_or_default(|(_, rest)| format!("{words}{rest}"));
    Some((at, format!("{host} {means} {details}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_messages_become_steps() {
        let line =
            "1000.500000 n2 blixardd[7]:  INFO applied fencing command duty=NodeLost { node: NodeId(1) }";
        let (at, words) = step("n2", line, Duration::from_secs(1000)).unwrap();
        assert_eq!(at, Duration::from_millis(500));
        assert_eq!(words, "n2 committed: applied fencing command duty=NodeLost { node: NodeId(1) }");
        assert_eq!(step("n2", "1000.5 n2 blixardd[7]: another message", Duration::from_secs(1000)), None);
        assert_eq!(step("n2", line, Duration::from_secs(1001)), None);
    }
}
