//! A cluster of one loses its page cache right after each kind of acknowledged change.

use anyhow::ensure;

use super::{FLAKE, KvmGuest, hosts_with_flake};
use crate::emulated::{EmulatedHost, LOAD_KVM, SPARE_DISK};
use crate::ledger;
use crate::scenario::Context;

/// The volumes have their own file system, so that a sync of the Raft log commits nothing of them.
const STATE_DIR: &str = "/var/lib/blixard/data";
const SOCKET: &str = "/run/blixard/blixardd.sock";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (binaries, [emulator, client]) = (context.binaries()?, &hosts_with_flake(context)?);
    // The guest is built before the host is emulated.
    emulator.install_single_node(&binaries, &format!("[host]\nstate_dir = \"{STATE_DIR}\"\n"))?;
    emulator.shell(&format!(
        "echo password | blixard secret set restic; blixard cluster apply {FLAKE}
        blixard deploy --no-wait {FLAKE}#protected; systemctl stop blixardd; mkdir -p {STATE_DIR}; nft flush ruleset"
    ))?;
    let machine = EmulatedHost::install(emulator, client)?;
    emulator.shell("mkfs.ext4 -q /srv/spare.img")?;
    client.copy_in(&binaries.blixard, "/usr/local/bin/blixard", 0o755)?;
    client.shell(&format!(
        "mkdir /run/blixard; systemd-run socat UNIX-LISTEN:{SOCKET},fork TCP:{}:7001",
        emulator.address()
    ))?;
    machine.explain(changes_survive(machine, KvmGuest { client, name: "protected" }))?;
    watchdog_resets(machine)
}

fn boot(machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    machine.power_on("")?;
    machine.start(&format!(
        "{LOAD_KVM}; sysctl vm.dirty_writeback_centisecs=0
        mount -o remount,commit=3600 /; mount -o commit=3600,noinit_itable {SPARE_DISK} {STATE_DIR}
        systemd-run socat TCP-LISTEN:7001,fork UNIX:{SOCKET}
        if [ -s {STATE_DIR}/control ]; then echo 'a write without a sync has survived'; exit 1; fi"
    ))
}

fn changes_survive(
    machine: EmulatedHost<'_>,
    guest @ KvmGuest { client, .. }: KvmGuest<'_>,
) -> anyhow::Result<()> {
    let cycle = || {
        // This shows that the cut loses data. It comes last, because a kernel that is short of memory writes early.
        machine.shell(&format!("echo unsynced >> {STATE_DIR}/control"))?;
        machine.cut_power()?;
        boot(machine)
    };
    let await_guest = || client.await_success("sleep 5; blixard vm exec -n protected -- true");
    let records = |from: &str| {
        client.await_success(&format!("rm -f copy; blixard volume export protected:second {from} copy"))?;
        ledger::records(client, "/root/copy")
    };
    boot(machine)?;
    await_guest()?;
    guest.expect("append", "1")?;
    cycle()?;
    await_guest()?;
    guest.expect("append", "2")?;

    client.await_success("blixard snapshot create protected two")?;
    cycle()?;
    await_guest()?;
    guest.expect("append", "3")?;
    guest.stop_cleanly()?;
    ensure!(records("--snapshot two")? == 2, "the snapshot is incomplete");

    client.shell("blixard snapshot restore protected two --confirm")?;
    cycle()?;
    ensure!(records("")? == 2, "the restore is lost");
    ensure!(
        records("--snapshot $(blixard snapshot list -q | grep before-restore)")? == 3,
        "the replaced data is lost"
    );

    let set_secret = "printf swordfish | blixard secret set password";
    client.shell(set_secret)?;
    cycle()?;
    client.shell(&format!("{set_secret} | grep 'version 1; unchanged'; blixard vm start protected"))?;
    guest.expect("append", "3")?;

    // The hashes and their record are durable, so the next backup is a delta.
    client.await_success("blixard backup create protected")?;
    cycle()?;
    await_guest()?;
    guest.expect("append", "4")?;
    client.await_success("blixard backup create protected")?;
    machine.shell(&format!("grep second.1.qcow2 {STATE_DIR}/copies/default/protected/chain/backup.json"))?;
    guest.expect("append", "5")?;
    guest.stop_cleanly()?;
    client.shell("blixard backup restore protected --confirm")?;
    ensure!(records("")? == 4, "the backup is incomplete");
    Ok(())
}

fn watchdog_resets(machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    // The NixOS module sets 30 s. While systemd runs, the time passes without a reset.
    machine.shell(
        "modprobe softdog; systemctl is-active blixard-lease
        busctl set-property org.freedesktop.systemd1 /org/freedesktop/systemd1 org.freedesktop.systemd1.Manager RuntimeWatchdogUSec t 10000000
        sleep 15; cd /sys/fs/cgroup; echo 1 | tee {init.scope,system.slice/blixard-lease.service}/cgroup.freeze",
    )?;
    machine.emulator.await_success("! systemctl is-active machine")?;
    let console = machine.console();
    ensure!(console.contains("softdog: Initiating system reboot"), "{console}");
    Ok(())
}
