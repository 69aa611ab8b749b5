//! A cluster of the last release is upgraded node by node under running guests.

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{GUESTS, LIMIT, Trio, await_healthy, await_renewed, lease_of};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::release::Release;
use crate::scenario::cluster::{Kind, await_equal_states, await_voters, bootstrap_config, config, token};
use crate::scenario::guest::Guest;
use crate::scenario::{Context, Needs, Scenario};
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "upgrade_from_released",
    shows: "three nodes of the last release are upgraded one by one: no guest restarts, no data is lost, and the old CLI works",
    needs: Needs::Release,
    run,
};

const OLD_CLI: &str = "/usr/local/bin/blixard-released";
/// The guest with volumes.
const VOLUME_GUEST: &str = "ledger";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let release = Release::build(&context.workspace)?;
    let hosts = released_cluster(context, &release)?;
    let trio = Trio::watching(hosts.clone(), &[])?;
    let first = trio.host("n1")?;
    for fixture in [Fixture::ThreeGuests, Fixture::Volumes] {
        first.run_ok(&[OLD_CLI, "deploy", &fixture::prepare(first, fixture)?])?;
    }
    let guests = [&GUESTS[..], &[VOLUME_GUEST]].concat();
    for &name in &guests {
        Guest { host: first, name }.await_boot_after(0)?;
    }
    let marker = await_disk_marker(first, 1)?;
    let records = stored_records(first, &guests)?;
    let leases = || hosts.iter().map(lease_of).collect::<anyhow::Result<Vec<_>>>();
    let leases_before = leases()?;

    let mut generation = 0;
    for host in &hosts {
        let configuration = host.run_ok(&["cat", "/etc/blixard/blixardd.toml"])?;
        host.place_blixard(&binaries, &configuration)?;
        host.run_ok(&["systemctl", "restart", "blixardd"])?;
        await_voters(host, 3)?;
        await_renewed(&hosts)?;
        // While versions are mixed, every node accepts deployments from the old CLI and from its current one.
        for caller in &hosts {
            for cli in [OLD_CLI, "blixard"] {
                generation += 1;
                deploy_new_generation(caller, cli, generation)?;
            }
        }
        await_equal_states(&hosts)?;
        let now = stored_records(host, &guests)?;
        ensure!(now == records, "records changed when {} was upgraded:\n{records:#?}\n{now:#?}", host.name());
    }

    let spans = trio.watch.spans();
    for name in &guests {
        let runs: Vec<_> = spans.iter().filter(|span| span.vm == *name).collect();
        ensure!(matches!(runs[..], [run] if run.to.is_none()), "{name} was restarted: {runs:?}");
    }
    ensure!(leases()? == leases_before, "a lease expired during the upgrade");
    trio.check_never_twice()?;

    // The new daemon stops a guest that the old one started, and starts it with its old disk.
    first.run_ok(&[OLD_CLI, "vm", "restart", VOLUME_GUEST])?;
    await_healthy(first, VOLUME_GUEST)?;
    ensure!(await_disk_marker(first, 2)? == marker, "the volume's contents changed");
    let volume_guest = Guest { host: first, name: VOLUME_GUEST };
    ensure!(
        volume_guest.shutdowns()? == 1,
        "the guest was not shut down cleanly: {}",
        volume_guest.console()?
    );
    for command in ["node list", "events", "vm explain one", "gc --dry-run", "vm delete sleeper-1"] {
        first.shell(&format!("{OLD_CLI} {command}"))?;
    }
    Ok(())
}

fn released_cluster(context: &mut Context, release: &Release) -> anyhow::Result<Vec<Host>> {
    let hosts = context.test_cluster(3)?.hosts().to_vec();
    let [first, others @ ..] = hosts.as_slice() else { anyhow::bail!("no hosts") };
    release.install(first, &bootstrap_config(first, Kind::AllRoles))?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for other in others {
        other.write("/etc/blixard/join", token(first, &[])?, 0o600)?;
        release.install(other, &config(other, Kind::AllRoles))?;
    }
    await_voters(first, 3)?;
    for host in &hosts {
        host.copy_in(&release.cli(), OLD_CLI, 0o755)?;
    }
    Ok(hosts)
}

fn old_cli_json(host: &Host, arguments: &[&str]) -> anyhow::Result<Value> {
    let text = host.run_ok(&[&[OLD_CLI, "-o", "json"], arguments].concat())?;
    serde_json::from_str(&text).with_context(|| format!("{arguments:?} printed no JSON: {text}"))
}

/// The specs, placements, generations and volumes of the guests, as the old CLI reports them.
fn stored_records(host: &Host, guests: &[&str]) -> anyhow::Result<Vec<Value>> {
    let mut records = Vec::new();
    let mut record = |arguments: &[&str], keys: &[&str]| {
        let json = old_cli_json(host, arguments)?;
        for key in keys {
            records
                .push(json.get(key).with_context(|| format!("{arguments:?} has no {key}: {json}"))?.clone());
        }
        anyhow::Ok(())
    };
    record(&["volume", "list"], &["volumes"])?;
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
