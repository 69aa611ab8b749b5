//! What containers on one bridge lack: a kernel with KVM, a power supply, distance, LANs, ZFS and `nixos-rebuild`.

pub(super) mod distant_host;
pub(super) mod guest_switch;
pub(super) mod hypervisors;
pub(super) mod kvm;
pub(super) mod lans;
pub(super) mod nixos;
pub(super) mod power_cut;
pub(super) mod real_kernel;
pub(super) mod share_data;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use super::Context;
use super::cluster::{Kind, config, init, token};
use crate::checkouts;
use crate::emulated::EmulatedHost;
use crate::fixture::Fixture;
use crate::host::{Binaries, Host};

const FLAKE: &str = "/root/fixtures/kvm";
/// An emulated host on a busy machine cannot renew a short lease in time.
const LONG_LEASE: &str = "[fencing]\nprofile = \"relaxed\"\nlease_ms = 300000\nsilence_ms = 400000\n";

/// Boots hosts, of which the first can build [`FLAKE`].
fn hosts_with_flake<const COUNT: usize>(context: &mut Context) -> anyhow::Result<[Host; COUNT]> {
    let (lib, microvm) = context.stand_in_sources()?;
    let hosts = context.hosts::<COUNT>()?;
    let builder = hosts.first().context("no hosts")?;
    checkouts::prepare_fixture(builder, &lib, &microvm, Fixture::Kvm)?;
    Ok(hosts)
}

/// The server is not emulated, so builds and commands are fast.
fn start_server(server: &Host, binaries: &Binaries, kind: Kind) -> anyhow::Result<()> {
    init(server, binaries, kind, LONG_LEASE)
}

/// Returns a machine that joins when its daemon starts. `settings` is its table `[host]`.
fn add_host<'a>(
    server: &'a Host,
    emulator: &'a Host,
    binaries: &Binaries,
    settings: &str,
) -> anyhow::Result<EmulatedHost<'a>> {
    emulator.write("/etc/blixard/join", token(server, &["--role", "host"])?, 0o600)?;
    emulator.place_blixard(
        binaries,
        &format!("{}{LONG_LEASE}[host]\n{settings}\n", config(emulator, Kind::Host)),
    )?;
    EmulatedHost::install(emulator, server)
}

/// A guest of [`FLAKE`].
#[derive(Clone, Copy)]
struct KvmGuest<'a> {
    client: &'a Host,
    name: &'a str,
}

impl KvmGuest<'_> {
    fn deploy(self) -> anyhow::Result<String> {
        let script = format!("blixard deploy --start-empty {FLAKE}#{} 2>&1", self.name);
        self.client.run_within(Duration::from_mins(8), &["sh", "-c", &script], &[])?.ok()
    }

    fn exec(self, script: &str) -> anyhow::Result<String> {
        let printed =
            self.client.run_ok(&["blixard", "vm", "exec", "-n", self.name, "--", "sh", "-ec", script])?;
        Ok(printed.trim().to_owned())
    }

    fn expect(self, script: &str, expected: &str) -> anyhow::Result<()> {
        let printed = self.exec(script)?;
        ensure!(
            printed == expected,
            "`{script}` printed {printed:?} in {}; expected {expected:?}",
            self.name
        );
        Ok(())
    }

    fn boot_id(self) -> anyhow::Result<String> {
        self.exec("cat /proc/sys/kernel/random/boot_id")
    }

    /// Makes the guest append synced records to both volumes, as [`crate::ledger`] expects them.
    fn keep_writing(self) -> anyhow::Result<u64> {
        Ok(self.exec("append; touch /keep-writing")?.parse()?)
    }

    fn stop_cleanly(self) -> anyhow::Result<()> {
        let name = self.name;
        let printed = self.client.shell(&format!("blixard vm stop {name} 2>&1; blixard vm logs {name}"))?;
        ensure!(printed.contains("guest is down") && !printed.contains("killed"), "{printed}");
        Ok(())
    }
}
