//! A single VM and a group with `update.strategy = "surge"`, while clients use the published port.

use anyhow::ensure;

use super::Rig;
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::text;
use crate::scenario::guest::Guest;
use crate::tap_guest::{self, BROKEN, Client, PORT, SURGE, serving};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let rig = Rig::start(context)?;
    let admin = rig.builder;
    let deploy = |script: &str, keys: &str| {
        let flake = tap_guest::write(admin, script, &format!("{SURGE} {keys}"))?;
        admin.run(&["blixard", "deploy", flake])
    };
    deploy(&serving("one", 1), "")?.ok()?;
    admin.await_success("blixard network check")?;
    let clients = rig.clients()?;

    let plan = admin.run_ok(&["blixard", "plan", tap_guest::write(admin, &serving("two", 4), SURGE)?])?;
    ensure!(plan.contains("a second instance starts first, and needs 32 MiB and 1 vCPU"), "{plan}");
    admin.shell("blixard deploy --no-wait /root/runners; blixard vm show web--surge")?;
    rig.kill_leader()?;
    rig.await_result(2, "succeeded")?;
    takes_over(admin, &clients[0], "two")?;

    let failed = deploy(BROKEN.0, BROKEN.1)?;
    ensure!(failed.status.code() == Some(8), "a broken generation was accepted: {failed:?}");
    admin.await_success("blixard vm logs web | grep 'this generation is broken'")?;
    let huge = "resources = { vcpus = 1; memoryMib = 16000000; };";
    let refused = deploy(&serving("huge", 0), huge)?;
    ensure!(refused.stderr.contains("no host has room for a second instance"), "{refused:?}");

    changes_in_place(&rig, &deploy)?;
    let from = text(&Guest { host: admin, name: "web" }.shown()?, "node").to_owned();
    admin.run_ok(&["blixard", "node", "drain", &from])?;
    ensure!(text(&Guest { host: admin, name: "web" }.shown()?, "node") != from, "the VM has not moved");
    takes_over(admin, &clients[0], "two")?;
    admin.run_ok(&["blixard", "node", "uncordon", &from])?;

    let group = r#"replicas = 2; update.canary = 1; update.promote = "manual"; update.minHealthyMs = 500;"#;
    deploy(&serving("three", 1), group)?.ok()?;
    let flake = tap_guest::write(admin, &serving("four", 1), &format!("{SURGE} {group}"))?;
    admin.run_ok(&["blixard", "deploy", "--no-wait", flake])?;
    admin.await_success("blixard deployment show | grep awaiting-promotion")?;
    clients[0].await_version("four")?;
    admin.run_ok(&["blixard", "deployment", "promote"])?;
    admin
        .await_success("blixard deployment show | grep succeeded && [ $(blixard vm list -q | wc -l) = 2 ]")?;
    let address = text(&Guest { host: admin, name: "web-1" }.shown()?, "address").to_owned();
    admin.await_success(&format!("curl -sS localhost:{PORT}/dns/web-1 | grep -xF {address}"))?;

    let pages = Rig::stop(clients)?;
    ensure!(!pages.iter().any(|page| page.contains("broken")), "the broken generation received a request");
    Ok(())
}

/// Checks that one instance is left, and that it has the VM's name in DNS and on its identity disk.
fn takes_over(admin: &Host, client: &Client<'_>, version: &str) -> anyhow::Result<()> {
    client.await_version(version)?;
    admin.await_success("[ \"$(blixard vm list -q)\" = default/web ]")?;
    let address = text(&Guest { host: admin, name: "web" }.shown()?, "address").to_owned();
    admin.await_success(&format!("curl -sS localhost:{PORT}/dns/web | grep -xF {address}"))?;
    admin.await_success(
        "blixard top --json | tr -d ' \\n' | grep '\"vm\":\"default/web\"[^}]*\"cpu[A-Za-z]*\":[0-9]'",
    )?;
    admin.shell("blixard vm logs web | grep 'host name' | tail -n 1 | grep 'system.hostname=web '").map(drop)
}

/// Labels, a published port and a check change without a restart. A check that fails is rolled back.
fn changes_in_place(
    rig: &Rig<'_>,
    deploy: &impl Fn(&str, &str) -> anyhow::Result<crate::process::Output>,
) -> anyhow::Result<()> {
    let (script, before) = (serving("two", 4), rig.processes(&["web", "web--surge"])?);
    deploy(&script, r#"labels.app = "shop"; health.deadlineMs = 50000;"#)?.ok()?;
    rig.builder.shell("blixard vm list -q -l app=shop | grep web")?;
    let failed = deploy(&script, r#"health.checks = [ { kind = "tcp"; address = "127.0.0.1:9"; } ];"#)?;
    ensure!(failed.status.code() == Some(8), "a check that fails was accepted: {failed:?}");
    let after = rig.processes(&["web", "web--surge"])?;
    ensure!(before.len() == 1 && after == before, "the VM was restarted: {before:?}, {after:?}");
    Ok(())
}
