//! The only server is lost. A backup is restored on a fresh machine, and the surviving host rejoins with its data.

use anyhow::{Context as _, ensure};

use super::super::cluster::{Kind, await_ready, await_voters, bootstrap_config, init, join, token};
use super::await_healthy;
use super::runners::{self, LOCAL_VOLUME, Runner};
use crate::expect_texts;
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::guest::Guest;

const BACKUP: &str = "/root/blixard.backup";
/// Prints what the previous run has written to the volume, and writes to it.
const SCRIPT: &str =
    "echo found=$(head -c 7 data.img | tr -cd a-z); printf ledgers 1<>data.img; exec sleep infinity";

const fn database(name: &str) -> Runner<'_> {
    Runner { name, build: "", script: SCRIPT, spec: LOCAL_VOLUME }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, host, fresh] = &context.hosts()?;
    init(server, &binaries, Kind::AllRoles, "")?;
    join(host, &binaries, server, Kind::Host)?;
    let members = [server.clone(), host.clone()];
    runners::deploy_on(server, &members, host, &[database("db")])?;
    server.run_ok(&["blixard", "cluster", "backup", BACKUP, "--unencrypted"])?;
    fresh.write(BACKUP, std::fs::read(server.see(BACKUP)?)?, 0o600)?;
    runners::deploy_on(server, &members, host, &[database("db"), database("later")])?;
    server.kill()?;

    fresh.install_blixard_with(&binaries, &bootstrap_config(fresh, Kind::AllRoles))?;
    fresh.run_ok(&["systemctl", "stop", "blixardd"])?;
    let printed =
        fresh.run_ok(&["blixardd", "recover", "--from", BACKUP, "--node-off", "n1", "--confirm"])?;
    let steps: Vec<&str> =
        printed.split_once("Next steps:\n").context("no steps")?.1.lines().map(str::trim).collect();
    let is_harmful =
        |step: &&str| !step.starts_with('#') && (step.contains("forget") || step.contains("remove"));
    ensure!(!printed.contains("delete") && !steps.iter().any(is_harmful), "{printed}");
    fresh.run_ok(&["systemctl", "start", "blixardd"])?;
    await_voters(fresh, 1)?;
    let create =
        steps.iter().find(|step| step.contains("token create")).context("no step creates a token")?;
    rejoin(host, fresh, &fresh.await_success(create)?)?;

    await_ready(fresh, host)?;
    await_healthy(fresh, "db")?;
    fresh.await_success("blixard vm logs db | grep found=ledgers")?;
    host.shell("grep -q ledgers /var/lib/blixard/vms/default/later/data.img").map(drop)
}

fn rejoin(host: &Host, server: &Host, named: &str) -> anyhow::Result<()> {
    host.run(&["blixardd", "rejoin", named.trim()])?.refused_with("blixardd is running")?;
    host.run_ok(&["systemctl", "stop", "blixardd"])?;
    let guest = Guest { host, name: "db" };
    let pid = guest.main_pid()?.context("db does not run")?;
    host.run(&["blixardd", "rejoin", &token(server, &[])?])?.refused_with("token create --node n2")?;
    ensure!(guest.main_pid()? == Some(pid), "a refused rejoin stopped the guest");

    host.write("/root/token", named, 0o600)?;
    let printed = host.shell("blixardd rejoin - < /root/token")?;
    expect_texts(&printed, &["has 1 volume on this node", "default/later:data"])?;
    ensure!(guest.main_pid()?.is_none(), "the guest from before the recovery still runs");
    host.run_ok(&["systemctl", "start", "blixardd"]).map(drop)
}
