//! The daemon obeys the `[transfer]` rate limits, both as sender and as receiver.

use anyhow::{Context as _, ensure};

use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, config, init, join};
use crate::test_cluster::TestCluster;
use crate::wait::{self, Seen};

const BYTES: u64 = 8 << 20;
const BYTES_PER_S: u64 = 1_000_000;
/// The chunk size: this much can arrive before throttling takes effect.
const PIECE: u64 = 256 << 10;
const CONFIG: &str = "/etc/blixard/blixardd.toml";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, host] = &context.hosts()?;
    let sends = format!("[transfer]\nsend_bytes_per_s = {BYTES_PER_S}\n");
    init(builder, &binaries, Kind::Builds, &sends)?;
    join(host, &binaries, builder, Kind::Runs)?;
    deploy(builder, 1)?;
    check_throttled(host, 1).context("with the sender's limit")?;

    restart_with(builder, &bootstrap_config(builder, Kind::Builds))?;
    let fetches = format!("[transfer]\nfetch_bytes_per_s = {BYTES_PER_S}\n");
    restart_with(host, &(config(host, Kind::Runs) + &fetches))?;
    deploy(builder, 2)?;
    check_throttled(host, 2).context("with the receiver's limit")?;

    restart_with(host, &(config(host, Kind::Runs) + &sends))?;
    restart_with(builder, &(bootstrap_config(builder, Kind::Builds) + &sends))?;
    stalled(context.last_cluster()?, builder, host)
}

/// Deploys from `host`, and cuts its link in the middle of the flake's upload and of the closure's transfer.
fn stalled(cluster: &TestCluster, builder: &Host, host: &Host) -> anyhow::Result<()> {
    let flake = write_flake(host, 3)?;
    host.shell(&format!("head -c {BYTES} /dev/urandom > {flake}/filler; git -C {flake} add filler || true"))?;
    let received = |receiver: &Host| receiver.link_counter("rx_bytes");
    let receivers = [(builder, received(builder)?), (host, received(host)?)];
    let cut = format!("ip link set {0} down; sleep 3; ip link set {0} up", host.wire());
    std::thread::scope(|scope| {
        let deployment = scope.spawn(|| host.run_ok(&["blixard", "deploy", "--take-over", &flake]));
        for (receiver, before) in receivers {
            wait::until("half of the data to arrive", crate::scenario::cluster::LIMIT, || {
                let bytes = received(receiver)? - before;
                Ok(if bytes > BYTES / 2 { Seen::Done(()) } else { Seen::Instead(format!("{bytes} bytes")) })
            })?;
            cluster.on_the_bridge(&["sh", "-ec", &cut])?;
        }
        deployment.join().map_err(|_| anyhow::anyhow!("the deployment's thread panicked"))?
    })?;
    for (receiver, before) in receivers {
        let bytes = received(receiver)? - before;
        ensure!(
            bytes < BYTES * 3 / 2,
            "{} received {bytes} bytes, so the transfer began again",
            receiver.name()
        );
    }
    Ok(())
}

/// Deploys a generation whose runner has `BYTES` bytes of new data.
fn deploy(builder: &Host, generation: u64) -> anyhow::Result<()> {
    builder.run_ok(&["blixard", "deploy", &write_flake(builder, generation)?]).map(drop)
}

fn write_flake(builder: &Host, generation: u64) -> anyhow::Result<String> {
    let flake = fixture::prepare(builder, Fixture::Sleepers(1))?;
    let filler = format!("head -c {BYTES} /dev/urandom > $out/share/filler-{generation}");
    builder.shell(&format!(
        "sed -i 's|mkdir -p $out/bin|&; mkdir -p $out/share; {filler}; mkdir -p $out/bin|' {flake}/flake.nix"
    ))?;
    Ok(flake)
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
    host.await_success("blixard vm list").map(drop)
}
