//! Every machine of a cluster is lost. A fresh machine restores an encrypted backup, and the printed steps bring the VM
//! back.

use anyhow::{Context as _, ensure};

use super::super::cluster::{Kind, await_ready, await_voters, bootstrap_config, init, join};
use super::{LIMIT, await_healthy};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::wait;

const VM: &str = "sleeper-1";
const BACKUP: &str = "/root/blixard.backup";
/// The key pair of the `age` crate's own tests.
const IDENTITY: &str = "AGE-SECRET-KEY-1GQ9778VQXMMJVE8SK7J6VT8UJ4HDQAJUVSFCWCM02D8GEWQ72PVQ2Y5J33\n";
const RECIPIENT: &str = "age1t7rxyev2z3rw82stdlrrepyc39nvn86l5078zqkf5uasdy86jp6svpy7pa";
const RECOVER: [&str; 6] = ["blixardd", "recover", "--from", BACKUP, "--identity", "/root/backup.key"];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second, fresh] = &context.hosts()?;
    init(first, &binaries, Kind::AllRoles, "")?;
    join(second, &binaries, first, Kind::Host)?;
    fixture::deploy(first, Fixture::Sleepers(1))?;
    fresh.write(BACKUP, back_up(first, second)?, 0o600)?;
    first.kill()?;
    second.kill()?;

    // The fresh machine's daemon bootstraps its own empty cluster first.
    fresh.install_blixard_with(&binaries, &bootstrap_config(fresh, Kind::AllRoles))?;
    fixture::prepare(fresh, Fixture::Sleepers(1))?;
    let steps = restore(fresh)?;
    let [start, lost, remove, deploy] = steps.as_slice() else {
        anyhow::bail!("unexpected steps: {steps:?}")
    };
    fresh.shell(start)?;
    await_voters(fresh, 1)?;
    ensure!(has_node(fresh, "n2", "lost")?, "n2 is not listed as lost");
    fresh.shell(lost)?;
    fresh.shell(remove)?;
    ensure!(has_node(fresh, "n3", "ready")?, "the fresh machine does not have its own name");

    // Deploy only after the first start has failed, so that the state holds an old fetch error.
    wait::for_text("no other node has the closure", LIMIT, || fresh.run_ok(&["blixard", "vm", "show", VM]))?;
    fresh.shell(deploy)?;
    await_healthy(fresh, VM)?;
    let nodes = fresh.run_ok(&["blixard", "node", "list", "-q"])?;
    ensure!(nodes == "n3\n", "lost nodes remain: {nodes}");

    // The restored CA admits a node again.
    second.boot()?;
    second.shell("systemctl stop blixardd; mv /var/lib/blixard /var/lib/blixard-before; rm -rf /nix/var/nix/gcroots/blixard")?;
    join(second, &binaries, fresh, Kind::Host)?;
    await_ready(fresh, second)
}

/// Checks who may create a backup, and returns an encrypted one.
fn back_up(server: &Host, host: &Host) -> anyhow::Result<Vec<u8>> {
    let member = ["setpriv", "--reuid=nobody", "--regid=blixard", "--clear-groups"];
    let refused =
        server.run(&[&member[..], &["blixard", "cluster", "backup", "/tmp/backup"]].concat())?.refused()?;
    ensure!(refused.contains("only root may create a backup"), "{refused}");
    host.run(&["blixard", "cluster", "backup", BACKUP])?.refused_with("`server` role")?;
    server.run_ok(&["blixard", "cluster", "backup", BACKUP, "--recipient", RECIPIENT])?;
    let mode = server.run_ok(&["stat", "-c", "%a", BACKUP])?;
    ensure!(mode == "600\n", "the backup has mode {mode}");
    Ok(std::fs::read(server.see(BACKUP)?)?)
}

/// Restores the backup with only n1 confirmed off, and returns the printed steps.
fn restore(fresh: &Host) -> anyhow::Result<Vec<String>> {
    fresh.write("/root/backup.key", IDENTITY, 0o600)?;
    let confirmed = [&RECOVER[..], &["--node-off", "n1", "--confirm"]].concat();
    fresh.run(&confirmed)?.refused_with("blixardd is running")?;
    fresh.run_ok(&["systemctl", "stop", "blixardd"])?;
    let plan = fresh.run(&RECOVER)?;
    ensure!(plan.status.code() == Some(6), "{}", plan.unexpected("should only have printed its plan"));
    for words in ["becomes the new node n3", "pause of failover", "Nothing was changed."] {
        ensure!(plan.stdout.contains(words), "no {words:?} in {}", plan.stdout);
    }
    let printed = fresh.run_ok(&confirmed)?;
    let (_, steps) = printed.split_once("Next steps:\n").with_context(|| format!("no steps in {printed}"))?;
    Ok(steps.lines().filter(|step| !step.trim().starts_with('#')).map(str::to_owned).collect())
}

fn has_node(server: &Host, name: &str, state: &str) -> anyhow::Result<bool> {
    let nodes = server.run_ok(&["blixard", "node", "list"])?;
    Ok(nodes.lines().any(|line| line.split_whitespace().take(2).eq([name, state])))
}
