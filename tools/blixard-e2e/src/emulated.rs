//! A host with its own kernel, which has KVM, an IOMMU, WireGuard, the memory controller and a page cache to lose.
//!
//! A test host boots the image's kernel under QEMU, with a copy of its files as the root, and hands over its address.

use std::time::Duration;

use anyhow::Context as _;

use crate::host::Host;
use crate::wait::{self, Seen};

const LIMIT: Duration = Duration::from_mins(5);
/// A blank disk, on the PCI device 0000:00:10.0.
pub(crate) const SPARE_DISK: &str = "/dev/spare";
pub(crate) const LOAD_KVM: &str = "modprobe -a kvm_amd vhost_net; udevadm settle";

#[derive(Clone, Copy)]
pub(crate) struct EmulatedHost<'a> {
    /// Runs QEMU, and has the same name.
    pub(crate) emulator: &'a Host,
    /// Sends the commands.
    via: &'a Host,
}

impl<'a> EmulatedHost<'a> {
    /// No daemon may run on `emulator`.
    pub(crate) fn install(emulator: &'a Host, via: &'a Host) -> anyhow::Result<Self> {
        emulator.shell(include_str!("emulated/install.sh")).map(|_| Self { emulator, via })
    }

    /// Does not wait. `features` is appended to QEMU's `-cpu`.
    pub(crate) fn power_on(self, features: &str) -> anyhow::Result<()> {
        let mac = format!("02:00:00:00:77:0{}", self.emulator.name().trim_start_matches('n'));
        self.emulator
            .shell(&format!("features={features} mac={mac}\n{}", include_str!("emulated/boot.sh")))
            .map(drop)
    }

    /// Waits for the boot, runs `setup`, and starts the daemon.
    pub(crate) fn start(self, setup: &str) -> anyhow::Result<()> {
        self.await_success("true").with_context(|| self.console())?;
        self.shell(&format!("{setup}\nsystemctl start blixardd")).map(drop)
    }

    /// The machine loses whatever it has not sent to a disk.
    pub(crate) fn cut_power(self) -> anyhow::Result<()> {
        self.emulator.shell("systemctl stop machine").map(drop)
    }

    pub(crate) fn console(self) -> String {
        self.emulator.journal("machine").unwrap_or_default()
    }

    /// Adds the machine's journal to an error.
    pub(crate) fn explain(self, result: anyhow::Result<()>) -> anyhow::Result<()> {
        result.with_context(|| self.shell("journalctl --lines=120").unwrap_or_else(|_| self.console()))
    }

    pub(crate) fn shell(self, script: &str) -> anyhow::Result<String> {
        let input = format!("(set -euo pipefail\n{script}\n) </dev/null 2>&1; echo status $?\n");
        let target = format!("TCP:{}:7000,connect-timeout=5", self.emulator.address());
        let output =
            self.via.run_within(LIMIT, &["socat", "-t", "300", "-", &target], input.as_bytes())?.ok()?;
        let printed = output.strip_suffix("status 0\n").map(|printed| printed.trim().to_owned());
        printed.with_context(|| format!("`{script}` failed on the emulated host: {output}"))
    }

    pub(crate) fn await_success(self, script: &str) -> anyhow::Result<String> {
        wait::until(&format!("`{script}` to succeed on the emulated host"), LIMIT, || {
            self.emulator.shell("systemctl is-active machine")?;
            Ok(self.shell(script).map_or_else(|error| Seen::Instead(format!("{error:#}")), Seen::Done))
        })
    }
}
