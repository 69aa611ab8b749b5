//! Deploys a plain microvm.nix flake that does not use Blixard's modules.

use anyhow::{Context as _, ensure};
use serde_json::{Value, json};

use super::Context;
use super::bad_input::{Baseline, Expected, refused};
use super::guest::{Guest, field};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::{checkouts, expect_texts};

const FLAKE: &str = "/root/fixtures/plain-microvm-nix";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    let host = &context.host()?;
    make_ready(host)?;
    host.install_blixard_with(&context.binaries()?, "[node]\nname = \"n1\"\n[host]\nbridge = \"br0\"\n")?;
    checkouts::prepare(host, &lib, &microvm)?;
    fixture::prepare(host, Fixture::PlainMicrovmNix)?;
    host.run_ok(&["nix", "flake", "lock", FLAKE])?;

    let web = Guest { host, name: "web" };
    host.run_ok(&["blixard", "deploy", &format!("{FLAKE}#nixosConfigurations.web")])?;
    web.await_boot_after(0)?;
    web.healthy()?;
    spec_matches_configuration(web)?;
    runner_environment_is_correct(web)?;
    await_answer(host)?;

    invalid_configurations_are_rejected(host)?;
    ensure!(web.shutdowns()? == 0, "a rejected deployment shut the guest down");

    // Listed guests deploy like any other VM, and other configurations are not evaluated.
    host.run_ok(&["blixard", "deploy", FLAKE])?;
    let listed = Guest { host, name: "listed" };
    listed.await_boot_after(0)?;
    listed.await_status("healthy")?;
    listed.check_printed("reads the store by virtiofs", 1)?;
    host.run_ok(&["blixard", "deploy", &format!("{FLAKE}#listed")])?;
    let both = [format!("{FLAKE}#listed"), format!("{FLAKE}#nixosConfigurations.web")];
    let printed = host.run_ok(&["blixard", "deploy", "-o", "json", &both[0], &both[1]])?;
    ensure!(printed.contains("/listed") && printed.contains("/web"), "{printed}");

    host.run_ok(&["blixard", "vm", "stop", "web"])?;
    web.check_shutdowns(1)?;
    ensure!(!has_tap(host)?, "the tap outlived its guest");
    host.run_ok(&["blixard", "vm", "start", "web"])?;
    web.await_boot_after(1)?;
    await_answer(host)?;
    macvtap_reaches_the_lan(host)?;
    for vm in ["web", "listed"] {
        host.run_ok(&["blixard", "vm", "delete", vm])?;
    }
    web.await_no_unit()?;
    ensure!(!has_tap(host)?, "the tap of a deleted VM still exists");
    let left = host.run_ok(&["find", "/var/lib/blixard/vms", "-mindepth", "2"])?;
    ensure!(left.is_empty(), "deleted VMs left files: {left}");
    update_runs_on_an_overlay(host)
}

fn update_runs_on_an_overlay(host: &Host) -> anyhow::Result<()> {
    let deploy = format!("blixard deploy {FLAKE}#nixosConfigurations.stateful");
    host.shell(&format!("{deploy}; sed -i 's/echo version 1/echo version 2/' {FLAKE}/flake.nix; {deploy}"))?;
    host.run_ok(&["pgrep", "-f", "--", "-set drive.vda.file=.data-img.overlay"])?;
    host.await_success("test ! -e /var/lib/blixard/vms/default/stateful/.data-img.overlay")?;
    Guest { host, name: "stateful" }.healthy().map(drop)
}

/// Does what microvm.nix's host module does, and adds a bridge that is separate from the test network.
fn make_ready(host: &Host) -> anyhow::Result<()> {
    checkouts::make_account(host)?;
    host.shell("ip link add br0 type bridge; ip address add 10.78.0.1/24 dev br0; ip link set br0 up")
        .map(drop)
}

fn spec_matches_configuration(web: Guest<'_>) -> anyhow::Result<()> {
    let shown = web.shown()?;
    let spec = field(&shown, "spec");
    let expected = [
        ("resources", json!({ "vcpus": 2, "memoryMib": 160, "overheadMib": 1280 })),
        ("hypervisor", json!("qemu")),
        ("kvm", json!("unused")),
        ("notify", json!(false)),
        ("canShutdown", json!(true)),
        ("account", json!({ "user": "microvm", "group": "kvm" })),
        (
            "interfaces",
            json!([{ "kind": "tap", "id": "vm-web", "mac": "02:00:00:00:77:02", "bridge": null, "multiQueue": true }]),
        ),
        ("shares", json!([{ "tag": "ro-store", "source": "/nix/store", "protocol": "9p" }])),
    ];
    for (key, value) in expected {
        let found: &Value = field(spec, key);
        ensure!(*found == value, "{key} is {found}, not {value}");
    }
    Ok(())
}

fn runner_environment_is_correct(web: Guest<'_>) -> anyhow::Result<()> {
    let host = web.host;
    ensure!(
        web.property("User")? == "microvm" && web.property("Group")? == "kvm",
        "the unit has the wrong account"
    );
    let pid = web.main_pid()?.context("the VM has no process")?.to_string();
    for (process, selection) in [("console relay", "-p"), ("hypervisor", "--ppid")] {
        let user = host.run_ok(&["ps", "-o", "user=", selection, &pid])?;
        ensure!(user.trim() == "microvm", "the {process} runs as {user}");
    }
    let link = host.run_ok(&["ip", "-details", "link", "show", "dev", "vm-web"])?;
    expect_texts(&link, &["master br0", "multi_queue", "user microvm", "alias blixard:default/web"])?;
    let home = "/var/lib/blixard/vms/default/web";
    let owner = host.run_ok(&["stat", "-c", "%U:%G %a", home])?;
    ensure!(owner.trim() == "microvm:kvm 700", "{home} is {owner}");
    ensure!(host.run(&["test", "-S", &format!("{home}/web.sock")])?.status.success(), "no socket in {home}");
    Ok(())
}

fn macvtap_reaches_the_lan(host: &Host) -> anyhow::Result<()> {
    super::cluster_network::lan::add_lan(host)?;
    // A test host has no devtmpfs, so the kernel creates no device files in it. The machine's only macvtap has minor 1.
    host.shell(
        "major=$(awk '$2 == \"macvtap\" { print $1 }' /proc/devices); \
         for index in $(seq 64); do mknod -m 600 /dev/tap$index c $major 1; done",
    )?;
    host.run_ok(&["blixard", "deploy", &format!("{FLAKE}#nixosConfigurations.direct")])?;
    host.await_success("ip netns exec lan curl -sS --max-time 2 10.82.0.2 | grep 'hello from direct'")?;
    let link = host.run_ok(&["ip", "-details", "link", "show", "dev", "vm-direct"])?;
    expect_texts(&link, &["vm-direct@lan0", "macvtap mode bridge", "02:00:00:00:77:05"])?;
    host.run_ok(&["blixard", "vm", "delete", "direct"])?;
    host.await_success("! ip link show dev vm-direct && ! test -e /var/lib/blixard/vms/default/direct")
        .map(drop)
}

fn has_tap(host: &Host) -> anyhow::Result<bool> {
    Ok(host.run(&["test", "-e", "/sys/class/net/vm-web"])?.status.success())
}

/// Waits for the guest's HTTP response through its tap and the bridge.
fn await_answer(host: &Host) -> anyhow::Result<()> {
    host.await_success("curl -sS --max-time 5 http://10.78.0.2/ | grep 'hello from web'").map(drop)
}

fn invalid_configurations_are_rejected(host: &Host) -> anyhow::Result<()> {
    let before = Baseline::of(host)?;
    let cases = [
        (
            "twin",
            6,
            "VM default/twin cannot use the interface vm-web: it is already used by VM default/web",
            "blixard vm delete",
        ),
        ("alpha", 7, "nixosConfigurations.alpha: not a microvm.nix guest", ""),
        ("bridged", 7, "vm-bridged has the type \"bridge\"", ""),
        ("unlinked", 7, "macvtap.link' was accessed but has no value", ""),
        ("missing", 7, "no output `nixosConfigurations.missing`", "nix flake show"),
    ];
    for (name, code, words, hint) in cases {
        let flake = format!("{FLAKE}#nixosConfigurations.{name}");
        refused(host, &["deploy", &flake], &Expected { code, mentions: &[words], hint })
            .with_context(|| format!("deploying nixosConfigurations.{name}"))?;
        before.is_kept(host).with_context(|| format!("{name} changed the host"))?;
    }
    Ok(())
}
