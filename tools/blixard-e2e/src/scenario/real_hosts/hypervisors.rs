//! Firecracker and cloud-hypervisor, with the command lines of microvm.nix and the guest module.

use anyhow::ensure;

use super::{FLAKE, KvmGuest, add_host, hosts_with_flake, start_server};
use crate::emulated::{EmulatedHost, LOAD_KVM, SPARE_DISK};
use crate::host::Host;
use crate::ledger;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready};

/// It is on XFS, whose reflinks allow copies of the running guests.
const STATE_DIR: &str = "/var/lib/blixard/data";
const PROGRAMS: [(&str, &str); 2] =
    [("BLIXARD_FIRECRACKER", "firecracker"), ("BLIXARD_CLOUD_HYPERVISOR", "cloud-hypervisor")];

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let paths = PROGRAMS.iter().map(|(variable, name)| Ok((name, Context::program(variable, name)?)));
    let paths = paths.collect::<anyhow::Result<Vec<_>>>()?;
    let (binaries, [server, emulator]) = (context.binaries()?, &hosts_with_flake(context)?);
    for (name, path) in paths {
        emulator.copy_in(&path, &format!("/usr/local/bin/{name}"), 0o755)?;
    }
    start_server(server, &binaries, Kind::Builds)?;
    server.shell(&format!("echo password | blixard secret set restic; blixard cluster apply {FLAKE}"))?;
    let machine = add_host(server, emulator, &binaries, &format!("state_dir = \"{STATE_DIR}\""))?;
    emulator.shell("mkfs.xfs -q /srv/spare.img")?;
    machine.power_on("")?;
    // Without periodic writeback, only the guest's flush brings its data to the disk.
    machine.start(&format!(
        "{LOAD_KVM}; sysctl vm.dirty_writeback_centisecs=0; mount --mkdir {SPARE_DISK} {STATE_DIR}"
    ))?;
    await_ready(server, emulator)?;
    PROGRAMS
        .iter()
        .try_for_each(|(_, name)| machine.explain(service(KvmGuest { client: server, name }, machine)))
}

fn service(guest @ KvmGuest { client, name }: KvmGuest<'_>, machine: EmulatedHost<'_>) -> anyhow::Result<()> {
    guest.deploy()?;
    guest.expect("cat /run/credentials/@system/system.hostname", name)?;
    client.shell(&format!("curl -sS {}:8080 | grep 'it works'", machine.emulator.address()))?;
    client.shell(&format!(
        r"{{ for _ in $(seq 40); do sleep 3; echo hello; ! grep -q 'typed hello' {name}.log || break; done; printf '\035'; }} |
            timeout 150 script -qfc 'blixard vm console {name}' {name}.log
        grep 'typed hello' {name}.log"
    ))?;

    guest.expect(
        "echo $(head -qc 16 /dev/vd[e-z] | tr -d '\\0' | sort)",
        "drive common drive packages drive switch",
    )?;
    if name == "cloud-hypervisor" {
        // Only the console, the store, two volumes and the identity disk precede the interface.
        guest.expect("readlink -f /sys/class/net/*/device | grep -o '..[.]0'", "06.0")?;
    }
    // The task opens the same drives.
    task(client, name)?;
    guest.expect("append", "1")?;
    let image = format!("{STATE_DIR}/vms/default/{name}/first.img");
    let block = machine.shell(&format!("filefrag -v {image} | awk '$1 == \"0:\" {{ print $4 + 0 }}'"))?;
    machine
        .emulator
        .shell(&format!("dd if=/srv/spare.img bs=32 skip=$(({block} * 128)) count=1 | grep -x '0*1'"))?;

    let restarts =
        format!("journalctl | grep -c 'default-{}.*run.service: Scheduled restart'", name.replace('-', ".*"));
    let boot = guest.boot_id()?;
    guest.exec("touch /reboot")?;
    machine.await_success(&format!("sleep 10; {restarts}"))?;
    client.await_success(&format!(
        "blixard vm exec -n {name} -- grep -v {boot} /proc/sys/kernel/random/boot_id"
    ))?;
    guest.expect("append", "2")?;
    let backed_up = back_up_under_writes(guest)?;
    guest.stop_cleanly()?;
    ensure!(machine.shell(&restarts)? == "1", "systemd has restarted the stopped guest");
    check_restore(guest, backed_up)?;
    client.run_ok(&["blixard", "vm", "delete", name]).map(drop)
}

/// Makes a base and a delta. Returns the number of records that were acknowledged before the delta.
fn back_up_under_writes(guest @ KvmGuest { client, name }: KvmGuest<'_>) -> anyhow::Result<u64> {
    let boot = guest.boot_id()?;
    let records = || anyhow::Ok(guest.exec("head -c 65536 /dev/vdc | wc -l")?.parse::<u64>()?);
    guest.keep_writing()?;
    client.shell(&format!("blixard backup create {name}"))?;
    let acked = records()?;
    client.shell(&format!("blixard backup create {name}; sleep 5"))?;
    ensure!(records()? > acked && guest.boot_id()? == boot, "the guest has not continued");
    Ok(acked)
}

fn check_restore(KvmGuest { client, name }: KvmGuest<'_>, acked: u64) -> anyhow::Result<()> {
    client.shell(&format!("blixard backup restore {name} --confirm"))?;
    let records = |volume| {
        client.shell(&format!("blixard volume export {name}:{volume} copy --replace"))?;
        ledger::records(client, "/root/copy")
    };
    ledger::check_instant([records("first")?, records("second")?], acked).map(drop)
}

fn task(client: &Host, hypervisor: &str) -> anyhow::Result<()> {
    let name = format!("{hypervisor}-task");
    let shown = client.shell(&format!(
        "blixard deploy --no-wait {FLAKE}#{name}; ! blixard task wait {name} 2>&1 && blixard vm show {name}"
    ))?;
    let reason = shown.rsplit_once("exited with status 42 (").unwrap_or_default().1;
    ensure!(reason.contains("the argument is seven") && !reason.contains("anonymous-instance"), "{shown}");
    Ok(())
}
