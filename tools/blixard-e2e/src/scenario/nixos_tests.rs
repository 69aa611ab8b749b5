//! Runs the tests in `checks/nixos` unchanged on test hosts, with their Python scripts, flakes and generated
//! configurations.
//!
//! `real_nixos_tests` boots a test's own machines as containers. `nixos_tests` has stand-ins for the NixOS of hosts and
//! guests, so it verifies a test's claims about Blixard but nothing about NixOS.

use std::path::Path;

use anyhow::{Context as _, ensure};
use serde_json::json;

use super::{Context, Skipped};
use crate::Workspace;
use crate::checkouts::{self, DIR};
use crate::host::install::with_programs_of_debian;
use crate::host::{Binaries, Host};
use crate::process;

/// The test of the scenario `selftest`.
const SELFTEST_MACHINES: Test = Test { name: "selftest", machines: &["alpha", "beta"] };

/// The tests that `real_nixos_tests` runs by default, and that `nixos_tests` therefore leaves out.
const REAL: [&str; 8] = ["network", "single-host", "data", "moves", "ingress", "gitops", "apps", "dev"];

/// A test and its machines.
struct Test {
    name: &'static str,
    machines: &'static [&'static str],
}

const TESTS: [Test; 17] = [
    Test { name: "dev", machines: &["machine"] },
    Test { name: "apps", machines: &["machine"] },
    Test { name: "gitops", machines: &["machine"] },
    Test { name: "moves", machines: &["alpha", "beta"] },
    Test { name: "ingress", machines: &["machine"] },
    Test { name: "data", machines: &["machine"] },
    Test { name: "updates", machines: &["builder", "host"] },
    Test { name: "network", machines: &["machine"] },
    Test { name: "single-host", machines: &["machine"] },
    Test { name: "plain-microvm-nix", machines: &["machine"] },
    Test { name: "upgrade", machines: &["machine"] },
    Test { name: "rollouts", machines: &["machine"] },
    Test { name: "monitoring", machines: &["machine"] },
    Test { name: "profiles", machines: &["machine"] },
    Test { name: "cluster", machines: &["alpha", "beta", "gamma"] },
    Test { name: "ssh-context", machines: &["server", "laptop"] },
    Test { name: "teams", machines: &["server", "laptop"] },
];

/// If this variable is set, only the tests that it names run. Names are separated by commas.
const SELECTION: &str = "BLIXARD_NIXOS_TESTS";

/// Stands in for `services.openssh.enable`.
const SSHD: &str = "ssh-keygen -q -t ed25519 -N '' -f /root/host_key
    systemd-run --quiet --unit=test-sshd -p Type=notify -p RuntimeDirectory=sshd /usr/sbin/sshd -D -h /root/host_key";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    if process::run(&["python3", "--version"]).is_err() {
        return Err(Skipped("needs python3 to run the tests".to_owned()).into());
    }
    check_all_listed()?;
    for test in selected(false)? {
        println!("test: {}", test.name);
        let hosts = context.test_cluster(test.machines.len())?.hosts().to_vec();
        for (host, machine) in hosts.iter().zip(test.machines) {
            checkouts::make_account(host)?;
            checkouts::prepare(host, &lib, &microvm)?;
            checkouts::prepare_ours(host)?;
            checkouts::settle_inputs(host)?;
            name_machines(host, machine, test, &hosts)?;
            stand_in(host, machine, test, &context.binaries()?)?;
        }
        drive(&hosts, test).with_context(|| format!("checks/nixos/{}/test.py", test.name))?;
        context.end_clusters()?;
    }
    Ok(())
}

/// The machines have no route to the outside, and only their own closures are valid in their stores. A test that would
/// download or compile anything therefore fails.
pub(crate) fn run_on_real_nixos(context: &mut Context) -> anyhow::Result<()> {
    selected(true)?.into_iter().try_for_each(|test| run_real(context, test))
}

pub(crate) fn selftest(context: &mut Context) -> anyhow::Result<()> {
    run_real(context, &SELFTEST_MACHINES)
}

fn run_real(context: &mut Context, test: &Test) -> anyhow::Result<()> {
    println!("test: {}", test.name);
    let set = format!("tests.{}", test.name);
    let systems = context.build_nixos(&[&set])?;
    let machines: Vec<String> = test.machines.iter().map(|machine| format!("{set}.{machine}")).collect();
    let machines: Vec<&str> = machines.iter().map(String::as_str).collect();
    let hosts = context.nixos_cluster(&systems, &machines)?.hosts();
    if test.name == "data" {
        hosts.iter().try_for_each(move_state_to_tmpfs)?;
    }
    drive(hosts, test).with_context(|| format!("checks/nixos/{}/test.py", test.name))?;
    context.end_clusters()
}

/// A test host's root is an overlay, on which the daemon cannot notice a replaced image.
fn move_state_to_tmpfs(host: &Host) -> anyhow::Result<()> {
    host.await_success("systemctl is-active blixardd")?;
    host.shell(
        "systemctl stop blixardd; cp -a /var/lib/blixard /root/state; mount -t tmpfs tmpfs /var/lib/blixard; \
         cp -aT /root/state /var/lib/blixard; systemctl start blixardd",
    )
    .map(drop)
}

fn selected(is_real: bool) -> anyhow::Result<Vec<&'static Test>> {
    let Ok(names) = std::env::var(SELECTION) else {
        return Ok(TESTS.iter().filter(|test| REAL.contains(&test.name) == is_real).collect());
    };
    let find = |name| {
        let test = TESTS.iter().find(|test| test.name == name);
        test.with_context(|| format!("{SELECTION} names {name:?}, which is not in checks/nixos"))
    };
    names.split(',').map(find).collect()
}

/// Checks that `TESTS` lists every test, because none of them runs anywhere else.
fn check_all_listed() -> anyhow::Result<()> {
    for entry in std::fs::read_dir(Workspace::here()?.root().join("checks/nixos"))? {
        let entry = entry?;
        let known = TESTS.iter().chain([&SELFTEST_MACHINES]).any(|test| entry.file_name() == test.name);
        ensure!(known || entry.file_type()?.is_file(), "{} is missing from TESTS", entry.path().display());
    }
    Ok(())
}

/// Sets a machine's host name and lets it resolve the others.
fn name_machines(host: &Host, machine: &str, test: &Test, hosts: &[Host]) -> anyhow::Result<()> {
    let known = |(host, name): (&Host, &&str)| format!("{} {name}\n", host.address());
    let known: String = hosts.iter().zip(test.machines).map(known).collect();
    host.shell(&format!("hostname {machine}; printf '%s' '{known}' >> /etc/hosts")).map(drop)
}

/// Applies the machine's configuration in place of NixOS. Guests use busybox instead of NixOS, and a shorter deadline.
fn stand_in(host: &Host, machine: &str, test: &Test, binaries: &Binaries) -> anyhow::Result<()> {
    let ours = format!("{DIR}/blixard");
    // Only `upgrade` waits for this deadline to expire.
    let deadline = if test.name == "upgrade" { "60000" } else { "600000" };
    host.shell(&format!(
        "cd {ours}/checks; sed -i -e 's,^{{$,{{ imports = [ ./offline/services.nix ];,' -e s/600000/{deadline}/ patient.nix; \
         grep -q offline patient.nix; grep -q {deadline} patient.nix"
    ))?;
    let build = |what: &str| {
        let output = format!("path:{ours}#checks.x86_64-linux.vm-{}.{what}.{machine}", test.name);
        let path = host.run_ok(&["nix", "build", "--no-link", "--print-out-paths", &output])?;
        anyhow::Ok(path.trim().to_owned())
    };
    // The module checks its configuration with this program.
    host.copy_in(&binaries.blixardd, "/usr/local/bin/blixardd", 0o755)?;
    host.place_guest_agent(binaries)?;
    // The module puts it next to the daemon, in the system profile.
    host.run_ok(&["ln", "-sf", "/usr/libexec/virtiofsd", "/usr/local/bin"])?;
    let etc = build("etc")?;
    host.run_ok(&["ln", "-s", &build("system")?, "/run/current-system"])?;
    // Build the closures on every machine, so that they survive the loss of another.
    build("store")?;
    host.shell(&format!(
        "cp -rL --no-preserve=mode {etc}/. /etc/; \
         ip link add br-blixard type bridge; ip address add 10.79.0.1/24 dev br-blixard; ip link set br-blixard up"
    ))?;
    // A client has no daemon.
    if !host.see(&format!("{etc}/blixard"))?.exists() {
        return host.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755);
    }
    if test.name == "ssh-context" {
        host.shell(SSHD)?;
    }
    let config = with_programs_of_debian(&host.run_ok(&["cat", &format!("{etc}/blixard/blixardd.toml")])?);
    // Joining nodes start once the test has provided their token.
    if config.contains("join_file") {
        host.place_blixard(binaries, &config)
    } else {
        host.install_blixard_with(binaries, &config)
    }
}

fn drive(hosts: &[Host], test: &Test) -> anyhow::Result<()> {
    let script = Workspace::here()?.root().join(format!("checks/nixos/{}/test.py", test.name));
    run_script(&script, hosts, test.machines)
}

/// Runs the script of a NixOS test, in which each host has the name of a machine. Prints each subtest as it starts.
pub(super) fn run_script(script: &Path, hosts: &[Host], machines: &[&str]) -> anyhow::Result<()> {
    let driver = Workspace::here()?.root().join("checks/offline/driver.py");
    let mut argv = vec!["python3".to_owned()];
    argv.extend([&driver, script].map(|path| path.display().to_string()));
    for (host, machine) in hosts.iter().zip(machines) {
        argv.push(format!("{machine}={}", json!({ "enter": host.entrance()?, "end": host.end_file() })));
    }
    let argv: Vec<&str> = argv.iter().map(String::as_str).collect();
    let output = process::follow(&argv, "driver.py", &mut |line| println!("  {line}"))?;
    let started = output.stdout.matches("subtest: ").count();
    let written = std::fs::read_to_string(script)?.matches("with subtest(").count();
    output.ok()?;
    ensure!(started >= written, "only {started} of {written} subtests ran");
    Ok(())
}
