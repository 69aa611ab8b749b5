//! Measures the writes of the ledger's guest.

use anyhow::ensure;
use blixard_e2e::host::Host;
use blixard_e2e::ledger::Ledger;

/// What the guest has acknowledged while something ran.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Writes {
    pub(crate) longest_gap_ms: f64,
    pub(crate) per_second: f64,
    pub(crate) seconds: f64,
}

/// Runs a script on the first host. The guest may write on any of them, and all share one clock.
///
/// The times are those at which a host has received the console lines, because a paused guest's clock stands still.
pub(crate) fn writes_during(hosts: &[&Host], script: &str) -> anyhow::Result<Writes> {
    let numbers = |host: &Host, script: &str| {
        anyhow::Ok(host.shell(script)?.split_whitespace().map(str::parse).collect::<Result<Vec<f64>, _>>()?)
    };
    let timed = format!(
        "sleep 1; begin=$EPOCHREALTIME; {{ {script}; }} >/dev/null; echo $begin $EPOCHREALTIME; sleep 1"
    );
    let times = hosts.first().map(|host| numbers(host, &timed)).transpose()?;
    let Some(&[begin, end]) = times.as_deref() else { anyhow::bail!("no times in {times:?}") };
    let since = format!(
        "journalctl --sync; journalctl --quiet --output=short-unix --since=@{:.0} | awk '/: acked/ {{ print $1 }}'",
        begin - 2.0
    );
    let mut acked =
        hosts.iter().map(|host| numbers(host, &since)).collect::<anyhow::Result<Vec<_>>>()?.concat();
    acked.sort_by(f64::total_cmp);
    ensure!(
        acked.first().is_some_and(|at| *at < begin) && acked.last().is_some_and(|at| *at > end),
        "the guest does not write"
    );
    let gaps = acked
        .iter()
        .zip(acked.iter().skip(1))
        .filter(|(from, to)| **to > begin && **from < end)
        .map(|(from, to)| to - from);
    let count = u32::try_from(acked.iter().filter(|at| (begin..end).contains(at)).count())?;
    Ok(Writes {
        longest_gap_ms: gaps.fold(0.0, f64::max) * 1000.0,
        per_second: f64::from(count) / (end - begin),
        seconds: end - begin,
    })
}

/// Replaces the data behind the records.
pub(crate) fn refill(ledger: Ledger<'_>, mebibytes: u64) -> anyhow::Result<()> {
    ledger
        .host
        .shell(&format!("fallocate --punch-hole --offset 1M --length 1G {}", ledger.image("first")))?;
    ledger.fill(mebibytes)
}
