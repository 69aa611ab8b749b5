//! A host on the test image's own kernel, which has WireGuard and the memory controller.

use anyhow::ensure;

use super::{add_host, start_server};
use crate::emulated::{EmulatedHost, SPARE_DISK};
use crate::host::Host;
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready};
use crate::scenario::network_repair::traffic::{Pings, address_of, on_node};
use crate::tap_guest;

/// Takes as many MiB as the file `grow` says. One process allocates and reports, because the kernel kills a group's
/// processes one after another, and a shell would take the end of a pipeline for its success.
const GREEDY: &str = r#"until [ -s grow ]; do sleep 1; done; size=$(cat grow); rm -f grow
    exec perl -e '$held = "x"; $held x= $ARGV[0] << 20; open my $mark, ">", "survived"; sleep' $size"#;
/// More than the host has. The restart waits until the stalled host has reconnected, because it reports only the current state.
const LARGE: &str =
    "resources = { vcpus = 1; memoryMib = 1900; overheadMib = 16; }; restart.delayMs = 60000;";
const GREEDY_UNIT: &str = "blixard-vm-default-greedy-run.service";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, emulator] = &context.hosts()?;
    start_server(server, &binaries, Kind::AllRoles)?;
    for host in [server, emulator] {
        tap_guest::install(host)?;
    }
    let machine =
        add_host(server, emulator, &binaries, "memory_reserve_mib = 256\nmemory_overcommit_percent = 200")?;
    machine.power_on("")?;
    machine.start(&format!("mkswap {SPARE_DISK} 524288; swapon {SPARE_DISK}"))?;
    await_ready(server, emulator)?;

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
            Runner { name: "large", build: "", script: GREEDY, spec: &(there.clone() + LARGE) },
        ],
    )?;
    tunnel_is_the_kernels(server, machine)?;
    peer_update_drops_no_packet(server, machine)?;
    memory_is_limited_without_swap(machine)?;
    machine.explain(overcommit_kills_one_vm(server, machine))
}

fn tunnel_is_the_kernels(server: &Host, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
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

fn peer_update_drops_no_packet(server: &Host, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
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

fn memory_is_limited_without_swap(machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    let group = format!("/sys/fs/cgroup$(systemctl show --value --property=ControlGroup {GREEDY_UNIT})");
    let limits = machine.shell(&format!(r#"cd "{group}"; cat memory.max memory.swap.max"#))?;
    ensure!(limits == format!("{}\n0", 32 << 20), "memory.max and memory.swap.max are {limits:?}");
    let directory = "/var/lib/blixard/vms/default/greedy";
    machine.shell(&format!("echo 128 > {directory}/grow"))?;
    machine.await_success(&format!(
        "[ -e {directory}/survived ] || dmesg | grep 'Memory cgroup out of memory'"
    ))?;
    machine.shell(&format!("[ ! -e {directory}/survived ]"))?;
    // The host's other processes may swap.
    let swapped = machine.shell("cat /sys/fs/cgroup/blixard.slice/memory.swap.peak")?;
    ensure!(swapped == "0", "the VMs used {swapped} bytes of swap");
    Ok(())
}

fn overcommit_kills_one_vm(server: &Host, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    let others = "systemctl show --value --property=MainPID blixardd blixard-vm-default-far-run";
    let before = machine.shell(others)?;
    machine.shell(&format!("swapoff {SPARE_DISK}; sysctl vm.overcommit_memory=1; echo 1800 > /var/lib/blixard/vms/default/large/grow"))?;
    server.await_success("blixard events | grep 'large.*killed for lack of memory'")?;
    machine.shell("dmesg | grep global_oom; grep -x -- -900 /proc/$(pgrep -ox blixardd)/oom_score_adj")?;
    ensure!(machine.shell(others)? == before, "the daemon or another VM has restarted");
    server.await_success("blixard vm list | grep -w large | grep -w healthy").map(drop)
}
