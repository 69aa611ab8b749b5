//! A VM with a local volume runs on that volume's host or waits for it, and its data persists.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{LIMIT, Trio, await_back, await_healthy, runners, status};
use crate::expect_texts;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{await_ready, await_voters};
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

const VM: &str = "ledger";
const HOME: &str = "/var/lib/blixard/vms/default/ledger";

/// The disk contents that the guest found at boot.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Found {
    /// The marker on the local volume. `sectors` is its size in 512-byte sectors.
    data: String,
    sectors: u64,
    /// The marker on the ephemeral volume.
    scratch: String,
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let trio = Trio::with(context, "default", Fixture::Volumes, &[VM])?;
    let host = trio.host(&trio.run_of(VM)?.host)?.clone();
    let queried = trio.other_than(&host)?.clone();
    let first = made(&host, &queried)?;
    let grown = grows_and_does_not_shrink(&queried, &first)?;
    stays_placed_on_lost_host(&trio, (&host, &queried), &grown)?;
    let grown = becomes_fenced(&host, &queried, &grown)?;
    waits_for_its_host(&trio, (&host, &queried), &grown)?;
    runs_elsewhere_when_abandoned(&trio, (&host, &queried), &grown)?;
    deleted_only_on_request(&trio, (&host, &queried), &grown)?;
    trio.check_never_twice()
}

/// The volumes, as `name node state size`.
fn volumes(queried: &Host) -> anyhow::Result<Vec<String>> {
    let listed = queried.json("volume list")?;
    let volumes = listed.get("volumes").and_then(Value::as_array).context("no volumes")?;
    let word = |volume: &Value, key: &str| {
        let value = volume.get(key).cloned().unwrap_or_default();
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    };
    let shown =
        |volume: &Value| ["volume", "node", "status", "sizeMib"].map(|key| word(volume, key)).join(" ");
    Ok(volumes.iter().map(shown).collect())
}

/// Whether the volume is abandoned.
fn is_abandoned(volume: &str) -> bool {
    volume.contains(" abandoned ")
}

/// Waits until the current run has booted and accepts shutdown requests, and returns its disk contents.
fn found(queried: &Host) -> anyhow::Result<Found> {
    wait::until("the guest to print its disk contents", LIMIT, || {
        let shown = Guest { host: queried, name: VM }.shown()?;
        let number = |key: &str| shown.get(key).and_then(Value::as_u64).unwrap_or_default();
        let run = format!(" run {}.{}", number("runningGeneration"), number("epoch"));
        let console = queried.run(&["blixard", "vm", "logs", VM])?.stdout;
        let printed = |disk: &str| {
            let begins = format!("blixard-disk {disk} ");
            let line =
                console.lines().rfind(|line| line.contains(&begins) && line.trim_end().ends_with(&run))?;
            let (marker, sectors) = line.split_once(&begins)?.1.split_once(" sectors ")?;
            Some((marker.to_owned(), sectors.split_once(' ')?.0.parse().ok()?))
        };
        // The guest prints this last.
        let listens = console.rsplit(&run).next().is_some_and(|rest| rest.contains("blixard-guest ledger "));
        Ok(match printed("vda").zip(printed("vdc")) {
            Some(((data, sectors), (scratch, _))) if listens => Seen::Done(Found { data, sectors, scratch }),
            _ => Seen::Instead(format!("{run} in {console}")),
        })
    })
}

fn deploy(queried: &Host, data_mib: u64) -> anyhow::Result<crate::process::Output> {
    queried.run(&["blixard", "deploy", "--take-over", &flake_with(queried, data_mib)?])
}

fn flake_with(queried: &Host, data_mib: u64) -> anyhow::Result<String> {
    let flake = fixture::prepare(queried, Fixture::Volumes)?;
    queried.write(&format!("{flake}/sizes.nix"), format!("{{ data = {data_mib}; }}\n"), 0o644)?;
    // An update that can revert the data ends the placement, and with it the ephemeral volume.
    queried.shell(&format!(
        "sed -i 's/spec.volumes =/spec.update.rollbackData = false; &/' {flake}/flake.nix"
    ))?;
    Ok(flake)
}

/// Checks that the images exist with their file systems, and that the guest writes to them.
fn made(host: &Host, queried: &Host) -> anyhow::Result<Found> {
    let name = host.name();
    let expected =
        [format!("default/ledger:data {name} created 8"), format!("default/ledger:files {name} created 16")];
    ensure!(volumes(queried)? == expected, "{:?}", volumes(queried)?);
    let sizes = host.shell(&format!("stat --format='%s %a' {HOME}/data.img {HOME}/scratch.img"))?;
    ensure!(sizes == "8388608 600\n4194304 600\n", "{sizes}");
    let label = host.run_ok(&["e2label", &format!("{HOME}/disks/files.img")])?;
    ensure!(label.trim() == "files", "{label}");
    let first = found(queried)?;
    let on_disk = host.shell(&format!("head -c 64 {HOME}/data.img | tr -d '\\0'"))?;
    ensure!(first.data.starts_with("new-") && on_disk == first.data, "{first:?}, {on_disk}");
    ensure!(first.sectors == 16_384, "{first:?}");
    Ok(first)
}

fn grows_and_does_not_shrink(queried: &Host, first: &Found) -> anyhow::Result<Found> {
    deploy(queried, 12)?.ok()?;
    let grown = found(queried)?;
    let expected = Found { sectors: 24_576, ..first.clone() };
    ensure!(grown == expected, "the new generation found {grown:?}, expected {expected:?}");
    // Reverting the size is accepted and leaves the disk unchanged.
    let preview = queried.run(&["blixard", "deploy", "--dry-run", &flake_with(queried, 8)?])?;
    ensure!(
        preview.stderr.contains("stays at 12 MiB"),
        "{}",
        preview.unexpected("did not warn about the size")
    );
    let reverted = deploy(queried, 8)?;
    let printed = format!("{}{}", reverted.stdout, reverted.stderr);
    ensure!(reverted.status.success() && printed.contains("stays at 12 MiB"), "{printed}");
    found(queried)?;
    queried.run_ok(&["blixard", "vm", "restart", VM])?;
    let again = found(queried)?;
    ensure!(
        (&again.data, again.sectors) == (&grown.data, 24_576),
        "after a restart the guest found {again:?}"
    );
    ensure!(again.scratch != grown.scratch, "the ephemeral volume outlived its placement: {again:?}");
    Ok(again)
}

/// By default the VM has no lease deadline, so it stays placed on a lost host, which starts it when it returns.
fn stays_placed_on_lost_host(
    trio: &Trio,
    (host, queried): (&Host, &Host),
    before: &Found,
) -> anyhow::Result<()> {
    ensure!(runners::is_unfenced(host, VM)?, "a VM that cannot move is fenced");
    let run = trio.run_of(VM)?;
    host.kill()?;
    wait::until("the host to be declared lost", LIMIT, || {
        let lost = status::count_events(queried, "node-lost")?;
        Ok(if lost > 0 { Seen::Done(()) } else { Seen::Instead("no event".to_owned()) })
    })?;
    let shown = Guest { host: queried, name: VM }.shown()?;
    ensure!(shown.get("node").is_some_and(|node| node == host.name()), "{shown}");
    ensure!(shown.get("status").is_some_and(|status| status == "unhealthy"), "{shown}");
    let preview =
        queried.run_ok(&["sh", "-c", &format!("blixard node lost {} 2>&1 || true", host.name())])?;
    ensure!(preview.contains("may still be running"), "{preview}");
    trio.await_end(&run)?;
    host.boot()?;
    await_voters(host, 3)?;
    ensure!(trio.await_run(VM)?.host == host.name(), "{:?}", trio.watch.spans());
    await_healthy(queried, VM)?;
    let back = found(queried)?;
    ensure!(back.data == before.data, "{back:?} after {before:?}");
    Ok(())
}

/// Sets `onPartition = "stop"`, so that the VM is unplaced when its host is lost.
fn becomes_fenced(host: &Host, queried: &Host, before: &Found) -> anyhow::Result<Found> {
    let flake = flake_with(queried, 12)?;
    queried.shell(&format!(
        r#"sed -i 's/spec.volumes =/spec.placement.onPartition = "stop"; &/' {flake}/flake.nix"#
    ))?;
    queried.run_ok(&["blixard", "deploy", &flake])?;
    ensure!(!runners::is_unfenced(host, VM)?, "a VM with `onPartition = \"stop\"` is not fenced");
    let now = found(queried)?;
    ensure!(now.data == before.data, "{now:?} after {before:?}");
    Ok(now)
}

/// Kills the VM's host, and checks that the VM waits with a reason and a hint instead of running elsewhere.
fn await_waiting(trio: &Trio, (host, queried): (&Host, &Host)) -> anyhow::Result<()> {
    host.kill()?;
    let reason =
        format!("volumes data, files are on {}, which is not eligible: the host is lost", host.name());
    Guest { host: queried, name: VM }.await_shown("wait for its host", |shown| {
        field(shown, "status") == "pending" && field(shown, "reason").to_string().contains(&reason)
    })?;
    let explained = queried.run_ok(&["blixard", "vm", "explain", VM])?;
    expect_texts(&explained, &["backup restore", "`blixard volume forget default/ledger:data`"])?;
    ensure!(explained.contains("does not have volume data"), "{explained}");
    ensure!(trio.run_of(VM).is_err(), "the VM is running: {:?}", trio.watch.spans());
    Ok(())
}

fn waits_for_its_host(trio: &Trio, (host, queried): (&Host, &Host), before: &Found) -> anyhow::Result<()> {
    await_waiting(trio, (host, queried))?;
    let spans = trio.watch.spans();
    ensure!(spans.iter().all(|span| span.host == host.name()), "the VM ran on another host: {spans:?}");
    host.boot()?;
    await_voters(host, 3)?;
    await_back(queried)?;
    await_healthy(queried, VM)?;
    ensure!(trio.run_of(VM)?.host == host.name(), "{:?}", trio.watch.spans());
    let back = found(queried)?;
    ensure!(back.data == before.data && back.scratch != before.scratch, "{back:?} after {before:?}");
    Ok(())
}

fn runs_elsewhere_when_abandoned(
    trio: &Trio,
    (host, queried): (&Host, &Host),
    before: &Found,
) -> anyhow::Result<()> {
    let refused = queried.run(&["blixard", "volume", "forget", VM, "--confirm"])?.refused()?;
    ensure!(refused.contains("is in use: VM default/ledger is placed on a host"), "{refused}");
    await_waiting(trio, (host, queried))?;
    queried.run(&["blixard", "volume", "forget", VM])?.refused_with("nothing was changed")?;
    queried.run_ok(&["blixard", "volume", "forget", VM, "--confirm"])?;
    let moved = trio.await_elsewhere(VM, host.name())?;
    await_healthy(queried, VM)?;
    let new = found(queried)?;
    ensure!(new.data != before.data, "expected a new volume, found {new:?}");
    let (left, there): (Vec<_>, Vec<_>) =
        volumes(queried)?.into_iter().partition(|volume| is_abandoned(volume));
    let name = host.name();
    let expected = [
        format!("default/ledger:data {name} abandoned 12"),
        format!("default/ledger:files {name} abandoned 16"),
    ];
    ensure!(left == expected, "{left:?}");
    ensure!(there.iter().all(|volume| volume.contains(&moved.host)) && there.len() == 2, "{there:?}");
    host.boot()?;
    await_voters(host, 3)?;
    await_ready(queried, host)
}

/// Deletes the volumes, and recreates them on the host that has an abandoned instance.
fn deleted_only_on_request(
    trio: &Trio,
    (host, queried): (&Host, &Host),
    before: &Found,
) -> anyhow::Result<()> {
    let second = trio.host(&trio.run_of(VM)?.host)?.clone();
    queried.run_ok(&["blixard", "vm", "stop", VM])?;
    for volume in ["ledger:data", "ledger:files"] {
        queried.run_ok(&["blixard", "volume", "delete", volume, "--confirm"])?;
    }
    ensure!(volumes(queried)?.iter().all(|volume| is_abandoned(volume)), "{:?}", volumes(queried)?);
    let left = second.shell(&format!("find {HOME} /var/lib/blixard/volumes -type f 2>/dev/null || true"))?;
    ensure!(left.is_empty(), "files of deleted volumes remain: {left}");
    for other in trio.hosts.iter().filter(|other| other.name() != host.name()) {
        queried.run_ok(&["blixard", "node", "cordon", other.name()])?;
    }
    queried.run_ok(&["blixard", "vm", "start", VM])?;
    ensure!(trio.run_of(VM)?.host == host.name(), "{:?}", trio.watch.spans());
    let new = found(queried)?;
    ensure!(new.data != before.data, "an abandoned image was reused: {new:?}");
    let aside = host.shell(&format!("head -c 64 {HOME}/data.life-1 | tr -d '\\0'"))?;
    ensure!(aside == before.data, "the abandoned image was not kept: {aside}");
    queried.run_ok(&["blixard", "volume", "delete", "ledger:files", "--instance", "1", "--confirm"])?;
    let kept = host.shell(&format!("cd {HOME} && ls -d *.life-*"))?;
    ensure!(kept == "data.life-1\n", "{kept}");
    queried.run_ok(&["blixard", "vm", "delete", VM, "--volumes", "--confirm"])?;
    ensure!(volumes(queried)?.is_empty(), "{:?}", volumes(queried)?);
    let left = host.shell(&format!("find {HOME} /var/lib/blixard/volumes -type f 2>/dev/null || true"))?;
    ensure!(left.is_empty(), "files of the deleted VM remain: {left}");
    Ok(())
}
