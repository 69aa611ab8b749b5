//! The daemon obeys the `[transfer]` rate limits, both as sender and as receiver.

use anyhow::{Context as _, ensure};

use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::cluster::{Kind, bootstrap_config, config, join};
use crate::scenario::{Context, Needs, Scenario};
use crate::wait::{self, Seen};

pub(in crate::scenario) const SCENARIO: Scenario = Scenario {
    name: "transfer_limits",
    shows: "transfers obey the sender's and the receiver's rate limit",
    needs: Needs::Blixard,
    run,
};

const BYTES: u64 = 8 << 20;
const BYTES_PER_S: u64 = 1_000_000;
/// The chunk size: this much can arrive before throttling takes effect.
const PIECE: u64 = 256 << 10;
const CONFIG: &str = "/etc/blixard/blixardd.toml";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, host] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    let (builder, host) = (builder.clone(), host.clone());
    let sends = format!("[transfer]\nsend_bytes_per_s = {BYTES_PER_S}\n");
    builder.install_blixard_with(&binaries, &(bootstrap_config(&builder, Kind::Builds) + &sends))?;
    builder.run_ok(&["blixard", "cluster", "init"])?;
    join(&host, &binaries, &builder, Kind::Runs)?;
    deploy(&builder, 1)?;
    check_throttled(&host, 1).context("with the sender's limit")?;

    restart_with(&builder, &bootstrap_config(&builder, Kind::Builds))?;
    let fetches = format!("[transfer]\nfetch_bytes_per_s = {BYTES_PER_S}\n");
    restart_with(&host, &(config(&host, Kind::Runs) + &fetches))?;
    deploy(&builder, 2)?;
    check_throttled(&host, 2).context("with the receiver's limit")?;
    refused(&builder)
}

/// Deploys a generation whose runner has `BYTES` bytes of new data.
fn deploy(builder: &Host, generation: u64) -> anyhow::Result<()> {
    let flake = fixture::prepare(builder, Fixture::Sleepers(1))?;
    let filler = format!("head -c {BYTES} /dev/urandom > $out/share/filler-{generation}");
    builder.shell(&format!(
        "sed -i 's|mkdir -p $out/bin|&; mkdir -p $out/share; {filler}; mkdir -p $out/bin|' {flake}/flake.nix"
    ))?;
    builder.run_ok(&["blixard", "deploy", &flake]).map(drop)
}

/// Checks the duration that the daemon logged, because journald's timestamps can lag.
fn check_throttled(host: &Host, generation: u64) -> anyhow::Result<()> {
    let journal = host.journal("blixardd")?;
    let fetched = format!(" fetched closure vm=default/sleeper-1 generation={generation} ");
    let line = journal.lines().find(|line| line.contains(&fetched));
    let took = line.and_then(|line| line.split_once("took_ms=")?.1.parse::<u64>().ok());
    let took = took.with_context(|| format!("generation {generation} was not fetched: {journal}"))?;
    let least = (BYTES - PIECE) * 1000 / BYTES_PER_S;
    ensure!(
        took >= least,
        "{BYTES} bytes arrived in {took} ms; {BYTES_PER_S} bytes/s needs at least {least} ms"
    );
    Ok(())
}

fn restart_with(host: &Host, config: &str) -> anyhow::Result<()> {
    host.write(CONFIG, config, 0o644)?;
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    wait::until("the cluster to respond", crate::scenario::cluster::LIMIT, || {
        let listed = host.run(&["blixard", "vm", "list"])?;
        Ok(if listed.status.success() { Seen::Done(()) } else { Seen::Instead(listed.stderr) })
    })
}

/// A rate at which uploads would appear stalled is rejected, and the error gives the minimum.
fn refused(host: &Host) -> anyhow::Result<()> {
    host.write("/tmp/slow.toml", "[transfer]\nsend_bytes_per_s = 1000\n", 0o644)?;
    let checked = host.run(&["blixardd", "--config", "/tmp/slow.toml", "--check-config"])?;
    let printed = checked.unexpected("was accepted");
    ensure!(!checked.status.success() && checked.stderr.contains("at least 838861"), "{printed}");
    Ok(())
}
