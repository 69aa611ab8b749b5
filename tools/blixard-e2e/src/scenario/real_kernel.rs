//! A host on the test image's own kernel, which has WireGuard and the memory controller.
//!
//! The second test host boots that kernel under QEMU, with a copy of its files as the root, and hands over its address.

use anyhow::ensure;

use super::cluster::{Kind, LIMIT, bootstrap_config, config, token};
use super::network_repair::traffic::{Pings, address_of, on_node};
use super::{Area, Context, Needs, Scenario, Tier};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::tap_guest;
use crate::wait::{self, Seen};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "real_kernel",
    shows: "the kernel's WireGuard carries the tunnel and updates a peer without loss; a VM's memory is limited, without swap",
    tier: Tier::Long,
    area: Area::Network,
    needs: Needs::Blixard,
    run,
};

/// Needs more memory than its limit once the file `grow` exists. With swap, it would survive.
const GREEDY: &str = "until [ -e grow ]; do sleep 1; done; rm -f grow; \
                      head -c 128M /dev/zero | tail -c 128M >/dev/null && touch survived; exec sleep infinity";
const GREEDY_UNIT: &str = "blixard-vm-default-greedy-run.service";

/// The emulated host, to which `via` sends commands.
struct Machine<'a> {
    via: &'a Host,
    address: &'a str,
}

impl Machine<'_> {
    fn shell(&self, script: &str) -> anyhow::Result<String> {
        let input = format!("(set -euo pipefail\n{script}\n) </dev/null 2>&1; echo status $?\n");
        let target = format!("TCP:{}:7000,connect-timeout=2", self.address);
        let output =
            self.via.run_within(LIMIT, &["socat", "-t", "120", "-", &target], input.as_bytes())?.ok()?;
        let printed = output.strip_suffix("status 0\n").map(|printed| printed.trim().to_owned());
        printed.ok_or_else(|| anyhow::anyhow!("`{script}` failed on the emulated host: {output}"))
    }

    fn await_success(&self, script: &str) -> anyhow::Result<String> {
        wait::until(&format!("`{script}` to succeed on the emulated host"), 3 * LIMIT, || {
            Ok(self.shell(script).map_or_else(|error| Seen::Instead(format!("{error:#}")), Seen::Done))
        })
    }
}

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, emulator] = context.test_cluster(2)?.hosts() else { anyhow::bail!("expected two hosts") };
    // An emulated host on a busy machine cannot renew a short lease in time.
    let relaxed = bootstrap_config(server, Kind::AllRoles)
        + "[fencing]\nprofile = \"relaxed\"\nlease_ms = 300000\nsilence_ms = 400000\n";
    server.install_blixard_with(&binaries, &relaxed)?;
    server.run_ok(&["blixard", "cluster", "init"])?;
    emulator.write("/etc/blixard/join", token(server, &["--role", "host"])?, 0o600)?;
    emulator.place_blixard(&binaries, &config(emulator, Kind::Host))?;
    for host in [server, emulator] {
        tap_guest::install(host)?;
    }
    emulator.shell(include_str!("real_kernel/boot.sh"))?;
    let machine = Machine { via: server, address: emulator.address() };
    machine
        .await_success("true")
        .map_err(|error| error.context(emulator.journal("machine").unwrap_or_default()))?;
    machine.shell("mkswap /dev/vda; swapon /dev/vda; systemctl start blixardd")?;
    server.await_success(&format!("blixard node list | grep -w {} | grep -w ready", emulator.name()))?;

    let script = &format!("exec perl {} one", tap_guest::SERVER);
    let (here, there) = (on_node("constraints", server), on_node("constraints", emulator));
    let published = |port| format!("ports.http = {{ port = 80; publish = {port}; }};");
    runners::deploy(
        server,
        &[
            Runner::sleeper("changing").with_spec(&here),
            Runner { name: "near", build: "", script, spec: &(here.clone() + &published(8080)) },
            Runner { name: "far", build: "", script, spec: &(there.clone() + &published(8081)) },
            Runner { name: "greedy", build: "", script: GREEDY, spec: &there },
        ],
    )?;
    tunnel_is_the_kernels(server, &machine)?;
    peer_update_drops_no_packet(server, &machine)?;
    memory_is_limited_without_swap(&machine)
}

fn tunnel_is_the_kernels(server: &Host, machine: &Machine<'_>) -> anyhow::Result<()> {
    server.await_success("blixard network check")?;
    machine.shell(
        "ip -details link show blixard-wg | grep -w wireguard; [ ! -e /run/wireguard/blixard-wg.sock ]",
    )?;
    server.await_success("curl -sS --max-time 5 localhost:8081 | grep page")?;
    let fetch = "curl -sS --max-time 5 localhost:8080 | grep page";
    machine.await_success(fetch)?;
    machine.shell("ip link set blixard-wg down; ip link set blixard-wg up; nft flush table ip blixard")?;
    machine.await_success(fetch).map(drop)
}

fn peer_update_drops_no_packet(server: &Host, machine: &Machine<'_>) -> anyhow::Result<()> {
    let changing = address_of(server, "changing")?;
    let pings = Pings::start(server, &address_of(server, "far")?, 0.2)?;
    server.shell("blixard vm stop changing")?;
    machine.await_success(&format!(
        "[ $(wg show blixard-wg peers | wc -l) = 1 ]; ! wg show blixard-wg allowed-ips | grep -F {changing}/"
    ))?;
    server.shell("blixard vm start changing")?;
    let listed = machine.await_success(&format!("wg show blixard-wg allowed-ips | grep -F {changing}/"))?;
    // The kernel lists a peer's addresses in the order in which they were added, and this one is the lowest.
    ensure!(listed.ends_with(&format!("{changing}/32")), "the peer was rewritten: {listed}");
    pings.stop_without_loss()
}

fn memory_is_limited_without_swap(machine: &Machine<'_>) -> anyhow::Result<()> {
    let group = format!("/sys/fs/cgroup$(systemctl show --value --property=ControlGroup {GREEDY_UNIT})");
    let limits = machine.shell(&format!(r#"cd "{group}"; cat memory.max memory.swap.max"#))?;
    ensure!(limits == format!("{}\n0", 32 << 20), "memory.max and memory.swap.max are {limits:?}");
    let directory = "/var/lib/blixard/vms/default/greedy";
    machine.shell(&format!("touch {directory}/grow"))?;
    machine.await_success(&format!(
        "[ -e {directory}/survived ] || dmesg | grep 'Memory cgroup out of memory'"
    ))?;
    machine.shell(&format!("[ ! -e {directory}/survived ]"))?;
    // The host's other processes may swap.
    let swapped = machine.shell("cat /sys/fs/cgroup/blixard.slice/memory.swap.peak")?;
    ensure!(swapped == "0", "the VMs used {swapped} bytes of swap");
    Ok(())
}
