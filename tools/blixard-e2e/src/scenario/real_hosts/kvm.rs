//! QEMU guests under KVM, with the command lines of microvm.nix and the guest module.

use anyhow::ensure;

use super::{KvmGuest, add_host, hosts_with_flake, start_server};
use crate::emulated::{EmulatedHost, LOAD_KVM, SPARE_DISK};
use crate::host::Host;
use crate::ledger;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, [server, emulator]) = (context.binaries()?, &hosts_with_flake(context)?);
    start_server(server, &binaries, Kind::Builds)?;
    let machine =
        add_host(server, emulator, &binaries, "devices = [\"0000:00:10.0\"]\nmemory_reserve_mib = 0")?;
    machine.power_on("")?;
    machine.start(&format!("modprobe vfio-pci; printf host | dd of={SPARE_DISK} conv=fsync"))?;
    await_ready(server, emulator)?;
    let advice = machine.shell(&format!("{LOAD_KVM}; blixard doctor || true; systemctl restart blixardd"))?;
    ensure!(advice.contains("was not when blixardd started"), "{advice}");
    server.await_success(&format!("blixard node show {} | grep 'KVM.*yes'", emulator.name()))?;
    machine.explain(serves(server, machine).and_then(|()| device_carries_data(server, machine)))
}

fn serves(client: &Host, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    let guest = KvmGuest { client, name: "qemu" };
    guest.deploy()?;
    guest.expect("nproc", "2")?;
    let process = "/proc/$(pgrep -f '^microvm@qemu')";
    machine.shell(&format!("ls -l {process}/fd | grep kvm-vcpu:1; grep ^vhost- {process}/task/*/comm"))?;
    client.shell(&format!("curl -sS {}:8080 | grep 'it works'", machine.emulator.address()))?;

    let resident = format!("awk '/RssAnon/ {{ print $2 }}' {process}/status");
    guest.exec("mkdir /full; mount -t tmpfs full /full; dd if=/dev/zero of=/full/file bs=1M count=64")?;
    let before = machine.shell(&resident)?;
    guest.exec("umount /full")?;
    machine.await_success(&format!("sleep 3; (( $({resident}) < {before} - 32768 ))"))?;

    let acked = guest.keep_writing()?;
    client.shell("blixard snapshot create qemu busy")?;
    guest.stop_cleanly()?;
    for volume in ["first", "second"] {
        client.shell(&format!("blixard volume export qemu:{volume} --snapshot busy {volume}.img"))?;
    }
    ledger::check_images(client, "/root", acked)?;
    machine.shell("! journalctl | grep 'run.service: Scheduled restart'").map(drop)
}

fn device_carries_data(client: &Host, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    let guest = KvmGuest { client, name: "device" };
    guest.deploy()?;
    guest.expect("head -c 4 /dev/nvme0n1; printf guest | dd of=/dev/nvme0n1 conv=fsync", "host")?;
    machine.emulator.shell("head -c 5 /srv/spare.img | grep -x guest")?;
    guest.stop_cleanly()
}

pub(crate) fn moves(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, [server, first, second]) = (context.binaries()?, &hosts_with_flake(context)?);
    start_server(server, &binaries, Kind::Builds)?;
    let settings = "memory_reserve_mib = 0";
    let [one, other] =
        [add_host(server, first, &binaries, settings)?, add_host(server, second, &binaries, settings)?];
    for machine in [one, other] {
        machine.power_on("")?;
    }
    for machine in [one, other] {
        machine.start(LOAD_KVM)?;
        await_ready(server, machine.emulator)?;
    }
    let guest = KvmGuest { client: server, name: "ledger" };
    server.shell(&format!("blixard node cordon {}", second.name()))?;
    guest.deploy()?;
    let (portable, newer) = (KvmGuest { name: "portable", ..guest }, KvmGuest { name: "newer", ..guest });
    server.shell(&format!(
        "blixard node uncordon {}; blixard node cordon {}",
        second.name(),
        first.name()
    ))?;
    let acked = guest.keep_writing()?;
    one.explain(other.explain(moves_live(guest, other)))?;
    guest.exec(&format!(
        "rm /keep-writing; sleep 3; test $(append) -gt {acked}; cmp -n 65536 /dev/vdb /dev/vdc"
    ))?;

    // The first host gets an older processor.
    one.cut_power()?;
    one.power_on(",-aes")?;
    portable.deploy()?;
    newer.deploy()?;
    one.start(LOAD_KVM)?;
    server.shell(&format!("blixard node uncordon {}", first.name()))?;
    server.await_success("blixard vm move ledger --dry-run | grep 'the CPUs differ'")?;
    one.explain(moves_live(portable, one))?;
    server.run(&["blixard", "vm", "move", "newer", "--live"])?.refused_with("lacks a feature")?;
    newer.expect("grep -ow aes /proc/cpuinfo", "aes")
}

fn moves_live(guest: KvmGuest<'_>, to: EmulatedHost<'_>) -> anyhow::Result<()> {
    let (name, boot) = (guest.name, guest.boot_id()?);
    guest.client.run_ok(&["blixard", "vm", "move", name, "--live", "--to", to.emulator.name()])?;
    to.shell(&format!("ls -l /proc/$(pgrep -f '^microvm@{name}')/fd | grep kvm-vcpu"))?;
    ensure!(guest.boot_id()? == boot, "{name} has restarted");
    Ok(())
}
