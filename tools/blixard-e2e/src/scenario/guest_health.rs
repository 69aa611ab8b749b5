//! Health from the systemd of real guests, and access to them over virtio-serial, observed from a node that does not run the VM.

use anyhow::ensure;

use super::Context;
use super::cluster::{self, Kind, await_ready, init, join_with};
use super::guest::{Guest, field};
use super::guest_access::killed_daemon_leaves_no_partial_copy;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::{expect_texts, web_guest};

const FAILURE_LINE: &str = "the database schema is too old";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [client, runner] = &context.hosts()?;
    init(client, &binaries, Kind::Builds, "")?;
    runner.shell("ip link add br0 type bridge; ip link set br0 up; chmod 666 /dev/net/tun")?;
    join_with(runner, &binaries, client, Kind::Host, "[host]\nbridge = \"br0\"\n")?;
    await_ready(client, runner)?;

    let flake = fixture::prepare(client, Fixture::RealGuest)?;
    let guest = Guest { host: client, name: "web" };
    write_flake(client, &flake, "")?;
    client.run_ok(&["blixard", "deploy", &flake])?;
    // No waiting: `deploy` must not return before the guest has booted.
    let active = exec(client, &["systemctl", "is-active", "nginx"])?;
    ensure!(active.trim() == "active", "nginx is {active}");
    ensure!(field(&guest.shown()?, "node") == runner.name(), "{}", guest.shown()?);

    copy_file(client)?;
    kill_and_start_nginx(guest)?;
    only_listed_units_count(Guest { host: client, name: "listed" })?;
    log_in_with_ssh(client)?;
    killed_daemon_leaves_no_partial_copy(guest, runner, "/tmp")?;
    kill_daemon(guest, runner)?;
    client.await_success("blixard vm logs web --unit nginx | grep nginx")?;
    deploy_failing_unit(guest, &flake)
}

/// Writes a flake in which `web` declares no health checks and has these additional units.
///
/// `listed` has `health.units`. It is a second guest, and not a generation of `web`, so that both boot at the same time.
fn write_flake(host: &Host, flake: &str, units: &str) -> anyhow::Result<()> {
    let text = format!(
        r#"{{
  outputs = {{ self }}: {{
    microvms.web = import ./runner.nix {{
      name = "web";
      address = "10.78.0.2";
      health = {{ deadlineMs = 280000; }};
      units = {{ {units} }};
    }};
    microvms.listed = import ./runner.nix {{
      name = "listed";
      address = "10.78.0.3";
      mac = "02:00:00:00:78:03";
      health = {{ deadlineMs = 280000; units = [ "nginx.service" ]; }};
      units."optional.service" = ''
        [Service]
        ExecStart=/bin/false

        [Install]
        WantedBy=multi-user.target
      '';
    }};
  }};
}}
"#
    );
    host.write(&format!("{flake}/flake.nix"), text, 0o644)
}

fn exec(host: &Host, command: &[&str]) -> anyhow::Result<String> {
    host.run_ok(&[&["blixard", "vm", "exec", "web", "--"], command].concat())
}

fn copy_file(host: &Host) -> anyhow::Result<()> {
    let sent = host.shell("head -c 2000000 /dev/urandom >/root/payload; sha256sum /root/payload")?;
    host.run_ok(&["blixard", "vm", "cp", "/root/payload", "web:/root/payload"])?;
    let received = exec(host, &["sha256sum", "/root/payload"])?;
    ensure!(sent == received, "sent {sent}, received {received}");
    Ok(())
}

fn kill_and_start_nginx(guest: Guest<'_>) -> anyhow::Result<()> {
    exec(guest.host, &["systemctl", "kill", "--signal=KILL", "nginx"])?;
    let shown = guest.await_status("unhealthy")?;
    ensure!(cluster::text(&shown, "reason").contains("nginx.service"), "{shown}");
    exec(guest.host, &["systemctl", "start", "nginx"])?;
    let recovered = guest.await_status("healthy")?;
    ensure!(field(&recovered, "epoch") == field(&shown, "epoch"), "the VM was restarted: {recovered}");
    Ok(())
}

/// A listed unit must be active, even if it stopped without failing. A failed unit that is not listed is tolerated.
fn only_listed_units_count(guest: Guest<'_>) -> anyhow::Result<()> {
    let systemctl = |verb, unit| ["blixard", "vm", "exec", guest.name, "--", "systemctl", verb, unit];
    guest.host.await_success(&systemctl("is-failed", "optional").join(" "))?;
    guest.host.run_ok(&systemctl("stop", "nginx"))?;
    let shown = guest.await_status("unhealthy")?;
    let reason = cluster::text(&shown, "reason");
    ensure!(reason.contains("unit nginx.service is inactive") && !reason.contains("optional"), "{shown}");
    guest.host.run_ok(&systemctl("start", "nginx"))?;
    guest.await_status("healthy").map(drop)
}

/// The client has no route to the guest, so the login can only pass through the agent.
fn log_in_with_ssh(client: &Host) -> anyhow::Result<()> {
    web_guest::start_sshd(client)?;
    let command = r#"echo "$USER@$HOSTNAME"; exit 7"#;
    let login = client.run(&["blixard", "vm", "ssh", "web", "--", "-oBatchMode=yes", command])?;
    ensure!(
        (login.status.code(), login.stdout.as_str()) == (Some(7), "root@web\n"),
        login.unexpected("did not run the command as root in the guest")
    );
    Ok(())
}

/// Kills the daemon of the VM's host, which systemd restarts, and reaches the same boot of the guest again.
fn kill_daemon(guest: Guest<'_>, runner: &Host) -> anyhow::Result<()> {
    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";
    let boot = exec(guest.host, &["cat", BOOT_ID])?;
    runner.run_ok(&["systemctl", "kill", "--signal=KILL", "blixardd"])?;
    guest.host.await_success(&format!("blixard vm exec -n web -- grep -x {} {BOOT_ID}", boot.trim()))?;
    guest.await_status("healthy").map(drop)
}

fn deploy_failing_unit(guest: Guest<'_>, flake: &str) -> anyhow::Result<()> {
    let unit = format!(
        r#""migrate.service" = ''
        [Service]
        Type=oneshot
        ExecStart=/bin/sh -c "echo {FAILURE_LINE}; exit 1"

        [Install]
        WantedBy=multi-user.target
      '';"#
    );
    write_flake(guest.host, flake, &unit)?;
    let output = guest.host.run(&["blixard", "deploy", flake])?;
    let printed = format!("{}{}", output.stdout, output.stderr);
    output.refused()?;
    expect_texts(&printed, &["migrate.service", FAILURE_LINE, "rolled back"])?;
    let shown = guest.await_status("healthy")?;
    ensure!(field(&shown, "runningGeneration") == 1, "{shown}");
    Ok(())
}
