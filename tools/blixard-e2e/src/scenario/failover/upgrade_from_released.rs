//! A cluster of each release is upgraded under running guests: the last one node by node, and older ones with all servers
//! together.

mod data;
mod features;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::runners::{self, LOCAL_VOLUME, Runner};
use super::{GUESTS, LIMIT, Trio, await_healthy, await_renewed, lease_of, status};
use crate::fixture::{self, Fixture};
use crate::forge::Forge;
use crate::host::{Binaries, Host};
use crate::release::{self, Release, version_11};
use crate::scenario::Context;
use crate::scenario::cluster::{
    Kind, await_equal_states, await_ready, await_voters, bootstrap_config, config, token,
};
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};
use features::Features;

const LONGER_THAN_A_LEASE: Duration = Duration::from_secs(15);
const OLD_CLI: &str = "/usr/local/bin/blixard-released";
/// The guest with volumes.
const VOLUME_GUEST: &str = "ledger";
/// A VM with a local volume on the host that is upgraded first.
const DATABASE: &str = "database";
/// A VM with a local volume on the node that is only a host, which is upgraded last.
const STRAGGLER: &str = "straggler";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    for commit in release::selected()? {
        let release = Release::build(&context.workspace, commit)?;
        upgrade(context, &release).with_context(|| format!("the upgrade from {commit:.8} failed"))?;
        context.end_clusters()?;
    }
    Ok(())
}

fn upgrade(context: &mut Context, release: &Release) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    // The first release lacks the features of `features`, and fences VMs with local volumes.
    let is_first = release.commit == release::FIRST;
    let (hosts, old_host) = released_cluster(context, release)?;
    let trio = Trio::watching(&hosts, &[])?;
    let first = trio.host("n1")?;
    crate::tap_guest::install(&old_host)?;
    for fixture in [Fixture::ThreeGuests, Fixture::Volumes] {
        first.run_ok(&[OLD_CLI, "deploy", &fixture::prepare(first, fixture)?])?;
    }
    runners::deploy_on(first, &hosts, first, &[Runner::sleeper(DATABASE).with_spec(LOCAL_VOLUME)])?;
    deploy_database(first, 0)?;
    first.run_ok(&["blixard", "node", "uncordon", old_host.name()])?;
    runners::deploy_on(first, &hosts, &old_host, &[Runner::sleeper(STRAGGLER).with_spec(LOCAL_VOLUME)])?;
    first.run_ok(&["blixard", "node", "cordon", old_host.name()])?;
    let straggler = Guest { host: &old_host, name: STRAGGLER };
    let straggler_pid = straggler.main_pid()?;
    let mut guests = [&GUESTS[..], &[VOLUME_GUEST]].concat();
    for &name in &guests {
        Guest { host: first, name }.await_boot_after(0)?;
    }
    let marker = await_disk_marker(first, 1)?;
    if !is_first {
        Features::set_up(&hosts)?;
        guests.extend(features::VMS);
    }
    let forge = has_data_features(release).then(|| Forge::start(&old_host)).transpose()?;
    forge.map(|forge| data::set_up(first, forge, release)).transpose()?;
    let has_version_11 = release.machine_version() >= 11;
    if has_version_11 {
        first.place_guest_agent(&binaries)?;
        first.shell("blixard node cordon n2; blixard node cordon n3")?;
        version_11::set_up(first)?;
        first.shell("blixard node uncordon n2; blixard node uncordon n3")?;
        guests.extend(version_11::VMS);
    }
    let features = (!is_first).then(|| Features::record(first)).transpose()?;
    let records = stored_records(first, &guests)?;
    let leases = || hosts.iter().map(lease_of).collect::<anyhow::Result<Vec<_>>>();
    let leases_before = leases()?;

    let check = |host: &Host| {
        features.iter().try_for_each(|features| features.check(host))?;
        forge.map(|_| data::check(first)).transpose()?;
        if has_version_11 {
            version_11::redeploy(first)?;
        }
        await_equal_states(&hosts)?;
        let now = stored_records(host, &guests)?;
        ensure!(
            now == records,
            "records changed when {} was upgraded:
{records:#?}
{now:#?}",
            host.name()
        );
        Ok(())
    };
    if release.commit == release::FIFTH {
        upgrade_in_turn(&hosts, &binaries, check)?;
        restart_upgraded(&old_host, &binaries)?;
    } else {
        upgrade_together(&trio, &old_host, &binaries, !is_first)?;
    }
    await_renewed(std::slice::from_ref(&old_host))?;
    check(first)?;
    ensure!(straggler.main_pid()? == straggler_pid, "the upgrade restarted the VM of the last host");

    let spans = trio.watch.spans();
    for name in &guests {
        let runs: Vec<_> = spans.iter().filter(|span| span.vm == *name).collect();
        ensure!(matches!(runs[..], [run] if run.to.is_none()), "{name} was restarted: {runs:?}");
    }
    ensure!(leases()? == leases_before, "a lease expired during the upgrade");
    if is_first {
        new_rules_are_on(&trio, first)?;
    } else if release.commit == release::SECOND {
        old_watchdog_keeps_extension(&hosts, first)?;
    }
    trio.check_never_twice()?;
    features.iter().try_for_each(|_| Features::use_after_upgrade(first))?;
    forge.map(|forge| data::use_after_upgrade(first, forge)).transpose()?;
    if has_version_11 {
        version_11::use_after_upgrade(first)?;
    }

    // The new daemon stops a guest that the old one started, and starts it with its old disk.
    first.run_ok(&[OLD_CLI, "vm", "restart", VOLUME_GUEST])?;
    await_healthy(first, VOLUME_GUEST)?;
    ensure!(await_disk_marker(first, 2)? == marker, "the volume's contents changed");
    let volume_guest = Guest { host: first, name: VOLUME_GUEST };
    volume_guest.check_shutdowns(1)?;
    for command in ["node list", "events", "vm explain one", "gc --dry-run", "vm delete straggler"] {
        first.shell(&format!("{OLD_CLI} {command}"))?;
    }
    Ok(())
}

/// Replaces a node's programs, and keeps its configuration.
fn install(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    host.place_blixard(binaries, &host.run_ok(&["cat", "/etc/blixard/blixardd.toml"])?)
}

fn restart_upgraded(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    install(host, binaries)?;
    host.run_ok(&["systemctl", "restart", "blixardd"]).map(drop)
}

/// While versions are mixed, every server accepts deployments from the old CLI and from its current one.
fn upgrade_in_turn(
    servers: &[Host],
    binaries: &Binaries,
    check: impl Fn(&Host) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut generation = 0;
    for server in servers {
        restart_upgraded(server, binaries)?;
        await_voters(server, 3)?;
        await_renewed(servers)?;
        for caller in servers {
            for cli in [OLD_CLI, "blixard"] {
                generation += 1;
                deploy_new_generation(caller, cli, generation)?;
            }
        }
        check(server)?;
    }
    Ok(())
}

/// Follows the manual's steps for a release before 0.4.0. The first release cannot pause failover.
fn upgrade_together(
    trio: &Trio,
    old_host: &Host,
    binaries: &Binaries,
    can_pause: bool,
) -> anyhow::Result<()> {
    let [first, others @ ..] = trio.hosts.as_slice() else { anyhow::bail!("no hosts") };
    if can_pause {
        first.run_ok(&[OLD_CLI, "cluster", "failover", "pause"])?;
    }
    restart_upgraded(first, binaries)?;
    await_voters(first, 3)?;
    let refusal = first.run(&["blixard", "vm", "restart", DATABASE])?.refused()?;
    ensure!(refusal.contains("too old on n2, n3") && refusal.contains("all servers together"), "{refusal}");
    first.shell("(blixard status || true) | grep 'too old on n2, n3'")?;
    if can_pause {
        trio.hosts
            .iter()
            .try_for_each(|server| server.run_ok(&["systemctl", "stop", "blixardd"]).map(drop))?;
        trio.check_running_for(LONGER_THAN_A_LEASE, &[&trio.run_of(VOLUME_GUEST)?])?;
        for server in &trio.hosts {
            install(server, binaries)?;
            server.run_ok(&["systemctl", "start", "--no-block", "blixardd"])?;
        }
    } else {
        for server in others {
            restart_upgraded(server, binaries)?;
            await_voters(server, 3)?;
            await_renewed(&trio.hosts)?;
        }
    }

    first.await_success("(blixard status || true) | grep 'too old on n4:'")?;
    let flake = runners::write(first, &[Runner::sleeper("early")])?;
    first.run(&["blixard", "deploy", flake])?.refused_with("too old on n4:")?;
    restart_upgraded(old_host, binaries)?;
    first.await_success(&format!("blixard plan {flake}"))?;
    first.run_ok(&["blixard", "cluster", "failover", "resume"])?;
    await_renewed(&trio.hosts)
}

fn has_data_features(release: &Release) -> bool {
    release.machine_version() >= 10
}

/// The second release's lease watchdog survives the upgrade and cannot shorten a deadline, so the leader must wait for all of it.
fn old_watchdog_keeps_extension(hosts: &[Host], host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    await_voters(host, 3)?;
    // Several grants for the new daemon, any of which would end the extension on a current watchdog.
    for _ in 0..3 {
        await_renewed(
            &hosts.iter().filter(|other| other.name() != host.name()).cloned().collect::<Vec<_>>(),
        )?;
    }
    let (failover, left) = (status::failover(host)?, status::lease_left(host)?);
    ensure!(left > Duration::from_secs(20), "the old watchdog has only {left:?} left");
    ensure!(status::lists(&failover, "extended", host), "the extension ended {left:?} early: {failover}");
    Ok(())
}

fn deploy_database(caller: &Host, release: usize) -> anyhow::Result<()> {
    let script = format!("echo release {release}; exec sleep infinity");
    runners::deploy(caller, &[Runner { script: &script, spec: LOCAL_VOLUME, ..Runner::sleeper(DATABASE) }])
}

/// A VM with a local volume changes over with its next generation, and not before.
fn new_rules_are_on(trio: &Trio, first: &Host) -> anyhow::Result<()> {
    let runs = [&trio.run_of(DATABASE)?, &trio.run_of(VOLUME_GUEST)?];
    status::await_armed(first)?;
    deploy_database(first, 0)?;
    fixture::deploy(first, Fixture::Volumes)?;
    await_renewed(&trio.hosts)?;
    trio.check_running_for(Duration::ZERO, &runs)?;
    ensure!(!runners::is_unfenced(first, DATABASE)?, "an unchanged deployment unfenced a VM");
    deploy_database(first, 1)?;
    ensure!(runners::is_unfenced(first, DATABASE)?, "the next generation is still fenced");
    Ok(())
}

/// Returns three nodes with all roles, and a cordoned node that is only a host.
fn released_cluster(context: &mut Context, release: &Release) -> anyhow::Result<(Vec<Host>, Host)> {
    let mut hosts = context.test_cluster(4)?.hosts().to_vec();
    let host_only = hosts.pop().context("no hosts")?;
    let [first, others @ ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    let mut settings = bootstrap_config(first, Kind::AllRoles);
    if has_data_features(release) {
        settings.push_str("[ingress]\nenable = true\n");
    }
    if release.machine_version() >= 11 {
        version_11::prepare_host(first)?;
        settings.push_str(version_11::SETTINGS);
    }
    release.install(first, &settings)?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for other in others {
        other.write("/etc/blixard/join", token(first, &[])?, 0o600)?;
        release.install(other, &config(other, Kind::AllRoles))?;
    }
    await_voters(first, 3)?;
    host_only.write("/etc/blixard/join", token(first, &[])?, 0o600)?;
    release.install(&host_only, &config(&host_only, Kind::Host))?;
    await_ready(first, &host_only)?;
    first.run_ok(&["blixard", "node", "cordon", host_only.name()])?;
    for host in &hosts {
        host.copy_in(&release.cli(), OLD_CLI, 0o755)?;
    }
    Ok((hosts, host_only))
}

fn old_cli_json(host: &Host, arguments: &[&str]) -> anyhow::Result<Value> {
    let text = host.run_ok(&[&[OLD_CLI, "-o", "json"], arguments].concat())?;
    serde_json::from_str(&text).with_context(|| format!("{arguments:?} printed no JSON: {text}"))
}

/// The specs, placements, generations and volumes of the guests, as the old CLI reports them.
fn stored_records(host: &Host, guests: &[&str]) -> anyhow::Result<Vec<Value>> {
    let mut records = Vec::new();
    let volumes = old_cli_json(host, &["volume", "list"])?;
    for volume in volumes.get("volumes").and_then(Value::as_array).context("no volumes")? {
        records.extend(["volume", "node", "sizeMib", "image"].map(|key| field(volume, key).clone()));
    }
    let mut record = |arguments: &[&str], keys: &[&str]| {
        let json = old_cli_json(host, arguments)?;
        for key in keys {
            records
                .push(json.get(key).with_context(|| format!("{arguments:?} has no {key}: {json}"))?.clone());
        }
        anyhow::Ok(())
    };
    for name in guests {
        await_healthy(host, name)?;
        record(&["vm", "show", name], &["spec", "node", "epoch", "runningGeneration"])?;
        record(&["vm", "history", name], &["generations"])?;
    }
    Ok(records)
}

/// Deploys a changed runner and checks that it is the one that runs.
fn deploy_new_generation(host: &Host, cli: &str, generation: u64) -> anyhow::Result<()> {
    let flake = fixture::prepare(host, Fixture::Sleepers(1))?;
    host.shell(&format!("sed -i 's/blixard-${{word}}/generation-{generation}/' {flake}/flake.nix"))?;
    host.run_ok(&[cli, "deploy", "--take-over", &flake])?;
    let shown = old_cli_json(host, &["vm", "show", "sleeper-1"])?;
    ensure!(shown.get("runningGeneration").is_some_and(|running| running == generation), "{shown}");
    Ok(())
}

/// The marker that the guest found on its local volume at this boot, counted from 1.
fn await_disk_marker(host: &Host, boot: usize) -> anyhow::Result<String> {
    wait::until("the guest to read its disk", LIMIT, || {
        let console = host.run_ok(&[OLD_CLI, "vm", "logs", VOLUME_GUEST])?;
        let lines = console.lines().filter_map(|line| line.split_once("blixard-disk vda "));
        let marker = lines.filter_map(|(_, rest)| rest.split_once(" sectors")).nth(boot - 1);
        Ok(marker.map_or_else(|| Seen::Instead(console.clone()), |(marker, _)| Seen::Done(marker.to_owned())))
    })
}
