//! QEMU pauses a guest whose volume finds no space.

use anyhow::ensure;

use crate::fixture::{self, Fixture};
use crate::scenario::Context;
use crate::scenario::guest::{Guest, field};

const DISKS: &str = "/var/lib/blixard/disks";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.shell(&format!("mkdir -p {DISKS} && mount -t tmpfs -o size=96M,mode=755 tmpfs {DISKS}"))?;
    let settings = format!("[host]\nstate_dir = \"{DISKS}\"\ndisk_mib = 64\n");
    host.install_single_node(&context.binaries()?, &settings)?;
    fixture::deploy(host, Fixture::FullDisk)?;
    let guest = Guest { host, name: "writer" };
    guest.await_boot_after(0)?;
    let pid = guest.main_pid()?;

    host.shell(&format!("! head -c 100M /dev/zero > {DISKS}/filler"))?;
    let shown = guest.await_status("paused")?;
    ensure!(field(&shown, "reason").to_string().contains("is full"), "{shown}");
    host.await_success("blixard status | grep 'writer.* is paused'")?;

    // The next daemon must resume a guest that it did not see pausing.
    host.run_ok(&["systemctl", "restart", "blixardd"])?;
    let written = guest.console_count("wrote block")?;
    guest.await_status("paused")?;
    host.shell(&format!("rm {DISKS}/filler"))?;
    guest.await_status("healthy")?;
    host.await_success(&format!("blixard vm logs writer | grep 'wrote block {}'", written + 2))?;
    guest.check_printed("write failed", 0)?;
    ensure!(guest.main_pid()? == pid, "the guest was restarted");
    Ok(())
}
