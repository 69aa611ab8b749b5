//! The README's first hour, on hosts and guests that real NixOS generated. `checks/harness/first-hour.nix` defines them.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::text;
use super::guest::Guest;
use crate::expect_text;
use crate::harness::Systems;
use crate::host::Host;
use crate::test_cluster::TestCluster;

/// An emulated NixOS guest boots in about two minutes, if it has a core to itself.
const BOOT_LIMIT: Duration = Duration::from_mins(30);
/// The test cluster's bridge. It has no route to the guests, so only a translated packet gets a reply.
const OUTSIDE: &str = "10.77.0.254";
/// Each web server's name, published port, and a text on its page.
const PAGES: [(&str, u16, &str); 2] = [("site", 8080, "Welcome to nginx"), ("web", 8081, "It works")];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["firstHour"])?;
    let test_cluster =
        context.nixos_cluster(&systems, &["firstHour.alpha", "firstHour.beta", "firstHour.gamma"])?;
    let [alpha, beta, gamma] = test_cluster.hosts() else { anyhow::bail!("expected three hosts") };
    systems.load_build_inputs(alpha)?;
    for host in [alpha, beta, gamma] {
        ensure_no_failed_unit(&host.run_ok(&FAILED_UNITS)?, host.name())?;
    }
    control_boots(alpha, &systems).context("the harness is at fault: this guest does not use Blixard")?;

    example_deploys(alpha, &systems)?;
    guest_shuts_down(alpha)?;
    broken_generation_is_rolled_back(alpha)?;

    alpha.run_ok(&["blixard", "cluster", "init"])?;
    for (host, name) in [(beta, "beta"), (gamma, "gamma")] {
        let token = alpha.run_ok(&["blixard", "cluster", "token", "create"])?;
        host.run_ok(&["blixard", "cluster", "join", token.trim()])?;
        alpha.await_success(&format!("blixard node list | grep -w {name} | grep -w ready"))?;
    }
    alpha.shell("printf swordfish | blixard secret set db-password")?;
    copy_flake(alpha, systems.path("firstHour.profiles")?, "profiles")?;
    alpha.shell_within(BOOT_LIMIT, "blixard deploy ./profiles")?.ok()?;
    host_has_only_the_image(beta, systems.path("firstHour.web")?)?;
    let output =
        alpha.shell_within(BOOT_LIMIT, "blixard task wait worker >&2; blixard vm logs worker")?.ok()?;
    ensure!(output.contains("the answer is 42"), "the task did not run jq:\n{output}");

    await_page(beta, 8081, "It works")?;
    alpha.shell("iptables --list-rules INPUT | grep nixos-fw")?;
    beta.shell("nft list chain inet nixos-fw forward | grep 'policy drop'")?;
    gamma.shell("nft list table inet firewalld | grep blixard-in")?;
    network_works(test_cluster)?;
    alpha.run_ok(&["systemctl", "reload", "firewall.service"])?;
    beta.run_ok(&["systemctl", "reload", "nftables.service"])?;
    gamma.run_ok(&["systemctl", "reload", "firewalld.service"])?;
    network_works(test_cluster).context("after a reload of the firewalls")?;

    secrets_arrive(alpha)?;
    database_keeps_a_row(alpha)
}

const FAILED_UNITS: [&str; 5] = ["systemctl", "list-units", "--failed", "--plain", "--no-legend"];

fn ensure_no_failed_unit(listing: &str, machine: &str) -> anyhow::Result<()> {
    ensure!(listing.trim().is_empty(), "{machine} has failed units:\n{listing}");
    Ok(())
}

fn in_guest(host: &Host, name: &str, argv: &[&str]) -> anyhow::Result<String> {
    host.run_ok(&[&["blixard", "vm", "exec", "-n", name, "--"], argv].concat())
}

/// A published port opens when the network map reaches the host, shortly after the VM has become healthy.
fn await_page(host: &Host, port: u16, page: &str) -> anyhow::Result<()> {
    host.await_success(&format!("curl --fail --silent --show-error localhost:{port} | grep '{page}'"))
        .map(drop)
}

fn copy_flake(host: &Host, source: &str, directory: &str) -> anyhow::Result<()> {
    host.shell(&format!("install -Dm644 {source}/flake.nix -t {directory}; nix flake lock ./{directory}"))
        .map(drop)
}

fn control_boots(host: &Host, systems: &Systems) -> anyhow::Result<()> {
    let console = host
        .shell_within(BOOT_LIMIT, &format!("{}/bin/microvm-run", systems.path("firstHour.control")?))?
        .ok()?;
    expect_text(&console, "control is running; failed units: []")
}

fn example_deploys(host: &Host, systems: &Systems) -> anyhow::Result<()> {
    copy_flake(host, systems.path("firstHour.example")?, "infra")?;
    let deployment = host.shell_within(BOOT_LIMIT, "cd infra; nix run .#deploy 2>&1")?.ok()?;
    ensure!(!deployment.contains("evaluation warning"), "{deployment}");
    await_page(host, 8080, "Welcome to nginx")?;
    for name in ["hello", "site"] {
        // Neither guest has a check, so any failed unit is a problem, also one that a timer starts later.
        in_guest(host, name, &["systemctl", "is-active", "getty@tty1.service"])?;
        in_guest(host, name, &["systemctl", "start", "logrotate.service", "systemd-tmpfiles-clean.service"])?;
        ensure_no_failed_unit(&in_guest(host, name, &FAILED_UNITS)?, name)?;
        // NixOS moves the journal to /var after the agent has started.
        host.await_success(&format!("blixard vm logs {name} --unit logrotate.service | grep Finished"))?;
        let shown = Guest { host, name }.shown()?;
        ensure!(text(&shown, "status") == "healthy", "{shown:#}");
    }
    Ok(())
}

fn guest_shuts_down(host: &Host) -> anyhow::Result<()> {
    host.shell_within(BOOT_LIMIT, "blixard vm stop hello")?.ok()?;
    // The kernel prints this after systemd has stopped every unit and unmounted the disks.
    host.await_success("blixard vm logs hello | grep -E 'reboot: (Power down|Restarting system)'").map(drop)
}

/// The daemon builds this generation itself, with the host's nix-daemon.
fn broken_generation_is_rolled_back(host: &Host) -> anyhow::Result<()> {
    let unit = r#"systemd.services.typo = { wantedBy = [ "multi-user.target" ]; script = "ngnix -t"; };"#;
    host.run_ok(&["sed", "-i", &format!("s/site = {{/& {unit}/"), "infra/flake.nix"])?;
    expect_text(&host.shell_within(BOOT_LIMIT, "blixard plan ./infra#site")?.ok()?, "typo.service")?;
    let error = host.shell_within(BOOT_LIMIT, "blixard deploy ./infra#site")?.refused()?;
    ensure!(error.contains("typo.service") && error.contains("rolled back"), "{error}");
    Guest { host, name: "site" }.await_status("healthy")?;
    await_page(host, 8080, "Welcome to nginx")?;
    ensure_no_failed_unit(&in_guest(host, "site", &FAILED_UNITS)?, "site")
}

/// `host` is no builder, so it has received the runner from the other node.
fn host_has_only_the_image(host: &Host, runner: &str) -> anyhow::Result<()> {
    let closure = host.run_ok(&["nix-store", "--query", "--requisites", runner])?;
    ensure!(closure.contains("-microvm-store-disk."), "the runner has no image:\n{closure}");
    let store = host.run_ok(&["nix", "path-info", "--all"])?;
    for name in ["-nixos-system-web-", "-nginx-"] {
        ensure!(
            !store.contains(name),
            "{} has received a path with the name {name}:\n{closure}",
            host.name()
        );
    }
    Ok(())
}

fn secrets_arrive(host: &Host) -> anyhow::Result<()> {
    let secret = in_guest(host, "database", &["cat", "/run/credentials/@system/db-password"])?;
    ensure!(secret == "swordfish", "the secret is {secret:?}");
    let shown = Guest { host, name: "database" }.shown()?;
    let offered =
        host.await_success(&format!("ssh-keyscan -q -T 30 -t ed25519 {}", text(&shown, "address")))?;
    let key = offered.split_whitespace().last().context("sshd offered no key")?;
    let expected = host.run_ok(&["blixard", "vm", "host-key", "database"])?;
    ensure!(expected.contains(key), "sshd offers {key}, but `vm host-key` prints {expected}");
    ensure_no_failed_unit(&in_guest(host, "database", &FAILED_UNITS)?, "database")
}

/// `site` runs behind iptables, `web` behind nftables with `filterForward`, and `database` behind firewalld.
fn network_works(test_cluster: &TestCluster) -> anyhow::Result<()> {
    let alpha = test_cluster.host(0)?;
    for (name, port, page) in PAGES {
        let curl = ["curl", "--fail", "--silent", "--show-error", "--noproxy", "*", "--max-time", "30"];
        let mut responses = Vec::new();
        for host in test_cluster.hosts() {
            let (local, remote) = (format!("localhost:{port}"), format!("{}:{port}", host.address()));
            responses.push(host.run_ok(&[&curl[..], &[&local]].concat())?);
            responses.push(test_cluster.on_the_bridge(&[&curl[..], &[&remote]].concat())?);
        }
        // A name from the cluster's DNS, and a connection through the tunnel.
        let url = format!("{name}.default.internal");
        for client in ["site", "web", "database"].into_iter().filter(|client| *client != name) {
            responses.push(in_guest(alpha, client, &[&curl[..], &[&url]].concat())?);
        }
        ensure!(responses.iter().all(|response| response.contains(page)), "{name} returned {responses:#?}");
        in_guest(alpha, name, &["ping", "-c", "1", "-W", "30", OUTSIDE])?;
    }
    in_guest(alpha, "database", &["ping", "-c", "1", "-W", "30", OUTSIDE])?;
    alpha.run_ok(&["blixard", "network", "check"]).map(drop)
}

fn database_keeps_a_row(host: &Host) -> anyhow::Result<()> {
    let query = |sql| in_guest(host, "database", &["runuser", "-u", "postgres", "--", "psql", "-Atc", sql]);
    query("create table notes (note text); insert into notes values ('kept')")?;
    let boot_id = || in_guest(host, "database", &["cat", "/proc/sys/kernel/random/boot_id"]);
    let before = boot_id()?;
    host.shell_within(BOOT_LIMIT, "blixard vm restart database")?.ok()?;
    Guest { host, name: "database" }.await_status("healthy")?;
    ensure!(boot_id()? != before, "the database did not restart");
    let rows = query("select note from notes")?;
    ensure!(rows == "kept\n", "the table has {rows:?}");
    let log = in_guest(host, "database", &["journalctl", "--no-pager", "--unit=postgresql.service"])?;
    ensure!(log.contains("database system was shut down at"), "PostgreSQL did not stop cleanly:\n{log}");
    Ok(())
}
