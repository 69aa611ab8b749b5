//! Deploys one new image to three hosts at once, and counts the bytes that its builder sends.

use anyhow::{Context as _, ensure};

use super::Lab;
use super::delta_transfer::{IMAGE_BYTES, form_cluster, into_lab, script_with_image};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::await_spreading;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(4)?.hosts().to_vec();
    form_cluster(&hosts, &binaries, "[transfer]\nsend_bytes_per_s = 1000000\n")?;
    let (builder, others) = hosts.split_first().context("no hosts")?;
    await_spreading(&hosts)?;
    await_addresses(others)?;
    let script = script_with_image("web", 1);
    let before = builder.link_counter("tx_bytes")?;
    runners::deploy(builder, &[Runner::new("web", &script).with_spec("replicas = 3;")])?;
    let percent = (builder.link_counter("tx_bytes")? - before) * 100 / IMAGE_BYTES;
    ensure!(percent < 150, "the builder sent {percent} % of the image");
    for host in others {
        host.shell("nix-store --verify-path /nix/store/*-web-1.img")?;
    }
    bypasses_a_slow_relay(&into_lab(hosts, &binaries)?)
}

/// Waits until the hosts have each other's addresses. A host that cannot reach its relay fetches from the builder.
fn await_addresses(hosts: &[Host]) -> anyhow::Result<()> {
    for host in hosts {
        for peer in hosts {
            host.await_success(&format!("grep -F '{}:' /var/lib/blixard/directory.json", peer.address()))?;
        }
    }
    Ok(())
}

fn bypasses_a_slow_relay(lab: &Lab) -> anyhow::Result<()> {
    let (source, slow) = (Lab::serve(lab.source(0)?, 7000, "")?, lab.source(1)?);
    let relay = |host: &Host| format!("--relay {}:7001", host.address());
    slow.shell(&format!("systemd-run {} --rate 100000", lab.fetch_command(&[&source], &relay(slow))))?;
    let unfinished = format!("test -s {}.tmp-255", lab.root);
    slow.await_success(&unfinished)?;
    let fetched = lab.fetch(&[&source], &relay(lab.target()?))?;
    ensure!(fetched.stderr.contains("relay"), "{}", fetched.unexpected("used no relay"));
    slow.shell(&unfinished).context("the fast host waited for the slow one")?;
    lab.check_complete()
}
