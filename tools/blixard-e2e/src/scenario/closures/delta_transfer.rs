//! Deploys VMs whose closures contain an image, and counts the bytes that their host receives. Faulty peers are tested
//! with `blixard-closure-lab`.

use anyhow::{Context as _, ensure};

use super::{LAB, Lab, ROOT};
use crate::host::{Binaries, Host};
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, init, join};

pub(super) const IMAGE_BYTES: u64 = 24 << 20;
const RECEIVED: &str = "/sys/class/net/host0/statistics/rx_bytes";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<2>()?;
    let [builder, host] = &hosts;
    form_cluster(&hosts, &binaries, "")?;
    deployments(builder, host)?;

    let lab = into_lab(hosts.to_vec(), &binaries)?;
    falls_back_to_whole_paths(&lab)?;
    avoids_a_slow_peer(&lab)?;
    resumes_and_compresses(&lab)
}

/// The first host builds, with these additional settings. The others only run VMs.
pub(super) fn form_cluster(hosts: &[Host], binaries: &Binaries, settings: &str) -> anyhow::Result<()> {
    let (builder, others) = hosts.split_first().context("no hosts")?;
    init(builder, binaries, Kind::Builds, settings)?;
    for host in others {
        join(host, binaries, builder, Kind::Host)?;
        await_ready(builder, host)?;
    }
    // Builds can read /usr. Base64 is a quarter larger than its compressed form.
    builder
        .shell(&format!("head -c {} /dev/urandom | base64 -w 0 > /usr/share/noise", IMAGE_BYTES / 4 * 3))
        .map(drop)
}

/// Stops the daemons, and adds an image to the first host.
pub(super) fn into_lab(hosts: Vec<Host>, binaries: &Binaries) -> anyhow::Result<Lab> {
    let builder = hosts.first().context("no hosts")?;
    for one in &hosts {
        one.copy_in(&binaries.closure_lab, LAB, 0o755)?;
        one.shell("systemctl stop blixardd; rm -rf /nix/var/nix/gcroots/blixard")?;
    }
    let root = builder.run_ok(&["nix-store", "--add", "/usr/share/noise"])?.trim().to_owned();
    builder.shell(&format!("mkdir -p $(dirname {ROOT}); ln -s {root} {ROOT}"))?;
    let reference = builder.run_ok(&[LAB, "reference", &root])?.trim().to_owned();
    Ok(Lab { hosts, root, reference })
}

pub(super) fn script_with_image(name: &str, prefix: u32) -> String {
    let build = format!(
        "export PATH=/usr/bin; head -c {} /dev/urandom | cat - /usr/share/noise > $out",
        prefix * 4096
    );
    let image = format!(
        r#"derivation {{ name = "{name}-{prefix}.img"; system = "x86_64-linux"; builder = "/bin/sh"; args = [ "-ec" "{build}" ]; }}"#
    );
    format!("exec sleep infinity < ${{{image}}}")
}

/// Deploys a VM whose image has `prefix` new blocks in front. Returns the percentage of the image that was received.
pub(super) fn deploy(builder: &Host, host: &Host, name: &str, prefix: u32) -> anyhow::Result<u64> {
    let (script, before) = (script_with_image(name, prefix), host.link_counter("rx_bytes")?);
    runners::deploy(builder, &[Runner { script: &script, ..Runner::sleeper(name) }])?;
    let sum = format!("sha256sum /nix/store/*-{name}-{prefix}.img");
    ensure!(host.shell(&sum)? == builder.shell(&sum)?, "the host has another image than the builder");
    Ok((host.link_counter("rx_bytes")? - before) * 100 / IMAGE_BYTES)
}

fn deployments(builder: &Host, host: &Host) -> anyhow::Result<()> {
    for (name, prefix, expected) in [("web", 1, 70..110), ("web", 2, 0..3), ("other", 3, 0..3)] {
        let percent = deploy(builder, host, name, prefix)?;
        ensure!(expected.contains(&percent), "{percent} % of the image {name}-{prefix} was sent");
    }
    host.shell("cd /nix/store; base=$(echo *-web-2.img); cp $base /root/intact; dd if=/dev/zero of=$base bs=1M count=6 conv=notrunc")?;
    let percent = deploy(builder, host, "web", 4)?;
    ensure!((15..30).contains(&percent), "a quarter of the base is corrupt, and {percent} % was sent");
    host.shell("cp /root/intact /nix/store/*-web-2.img").map(drop)
}

fn falls_back_to_whole_paths(lab: &Lab) -> anyhow::Result<()> {
    let liar = Lab::serve(lab.source(0)?, 7000, "--lie flip")?;
    let refused = lab.fetch(&[&liar], "")?;
    let is_named = refused.stdout.contains("not fetched")
        && refused.stdout.contains("node 1: the peer sent invalid data");
    ensure!(is_named, "{}", refused.unexpected("did not name the lying peer"));
    lab.target()?.run_ok(&["test", "!", "-e", &lab.root])?;
    for (port, lie, cause) in
        [(7001, "flip-block", "sent invalid data"), (7002, "no-blocks", "does not serve blocks")]
    {
        let fetched = lab.fetch(&[&Lab::serve(lab.source(0)?, port, &format!("--lie {lie}"))?], "")?;
        ensure!(fetched.stderr.contains(cause), "{}", fetched.unexpected("did not fall back"));
        lab.await_no_process()?;
        lab.check_complete().context(lie)?;
        lab.forget()?;
    }
    Ok(())
}

fn avoids_a_slow_peer(lab: &Lab) -> anyhow::Result<()> {
    let source = lab.source(0)?;
    let (fast, slow) = (Lab::serve(source, 7005, "")?, Lab::serve(source, 7006, "--rate 200000")?);
    lab.fetch(&[&slow, &fast], "--memory-mib 6")?.ok()?;
    let read = source.shell("sed -n 's/^rchar: //p' /proc/$(systemctl show -P MainPID lab-7006)/io")?;
    ensure!(read.trim().parse::<u64>()? < IMAGE_BYTES / 3, "the slow peer read {read} bytes");
    lab.await_no_process()?;
    lab.forget()
}

fn resumes_and_compresses(lab: &Lab) -> anyhow::Result<()> {
    let (source, target) = (lab.source(0)?, lab.target()?);
    let (first, second) =
        (Lab::serve(source, 7003, "--rate 1500000")?, Lab::serve(source, 7004, "--rate 1500000")?);
    let before = target.link_counter("rx_bytes")?;
    lab.start_fetch(&[&first, &second], "--memory-mib 6")?;
    target.await_success(&format!("[ $(<{RECEIVED}) -gt {} ]", before + IMAGE_BYTES / 4))?;
    super::signal(source, "lab-7003", "KILL")?;
    let printed = lab.fetched()?;
    let percent = (target.link_counter("rx_bytes")? - before) * 100 / IMAGE_BYTES;
    let has_resumed =
        printed.contains("the stream of blocks failed") && printed.contains("fetched a file in blocks");
    ensure!(has_resumed && percent < 90, "{percent} % was sent:\n{printed}");
    lab.check_complete()
}
