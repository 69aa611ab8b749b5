//! Flakes to deploy on test hosts. They need no inputs, nixpkgs or network.
//!
//! Each is a directory in `checks/fixtures/`. Preparing one copies it to the host, together with the drivers that its
//! guests load, so that evaluation stays pure.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use crate::Workspace;
use crate::host::Host;

/// A flake to deploy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fixture {
    /// Two real QEMU guests, `hello` and `world`. Each prints one line on its console.
    Guests,
    /// Three such guests, `one`, `two` and `three`: one per host of a cluster.
    ThreeGuests,
    /// Guests to stop, restart and replace: `steady` shuts down on request, `stubborn` does not, and `crasher` exits
    /// immediately. The greeting of `steady` is in `greeting.nix`.
    Lifecycle,
    /// A real guest that prints the contents of its disks. Their sizes are in `sizes.nix`.
    Volumes,
    /// A real guest, `writer`, that keeps writing to its volume, and has a QMP socket.
    FullDisk,
    /// A real guest that appends numbered records to two volumes. [`crate::ledger`] writes its settings.
    Ledger,
    /// A real guest, `clerk`, that reads the store and writes to `/srv/work`, and `thief`, which requests `/etc`.
    Shares,
    /// A real guest that prints the hashes of its credentials.
    Credentials,
    /// Real guests that are tasks: `once` powers off, and `broken` panics.
    Tasks,
    /// This many runners (`sleeper-1` …) that only sleep, to test placement and starts without guests.
    Sleepers(u32),
    /// VMs that try to exceed their limits, and one called `good`.
    Hostile,
    /// microvm.nix guests. Requires [`crate::checkouts`].
    PlainMicrovmNix,
    /// Each Blixard profile. Requires [`crate::checkouts`].
    Profiles,
    /// `web`, a guest with real systemd and nginx. [`crate::web_guest`] prepares a host for it.
    RealGuest,
    /// Guests that run the units of the guest module and the worker profile under real systemd.
    /// Requires [`crate::checkouts`].
    GuestUnits,
    /// Three real guests of two tenants on the cluster network.
    Network,
    /// Guests of the guest module for an emulated host with KVM.
    Kvm,
}

impl Fixture {
    const fn dir(self) -> &'static str {
        match self {
            Self::Guests => "guests",
            Self::ThreeGuests => "three-guests",
            Self::Lifecycle => "lifecycle",
            Self::Volumes => "volumes",
            Self::FullDisk => "full-disk",
            Self::Ledger => "ledger",
            Self::Shares => "shares",
            Self::Credentials => "credentials",
            Self::Tasks => "tasks",
            Self::Sleepers(_) => "sleepers",
            Self::Hostile => "hostile",
            Self::PlainMicrovmNix => "plain-microvm-nix",
            Self::Profiles => "profiles",
            Self::RealGuest => "real-guest",
            Self::GuestUnits => "guest-units",
            Self::Network => "network",
            Self::Kvm => "kvm",
        }
    }
}

/// Copies the fixture to the host, and returns its path there: `/root/fixtures/<name>`.
pub fn prepare(host: &Host, fixture: Fixture) -> anyhow::Result<String> {
    let here = Workspace::here()?.fixtures().join(fixture.dir());
    let there = format!("/root/fixtures/{}", fixture.dir());
    host.run_ok(&["rm", "-rf", &there])?;
    copy(host, &here, &there)?;
    match fixture {
        Fixture::ThreeGuests | Fixture::Lifecycle | Fixture::Shares => add_guest(host, &there, &[])?,
        Fixture::Volumes | Fixture::FullDisk => add_guest(host, &there, &["virtio_blk"])?,
        Fixture::Tasks => add_guest(host, &there, &["pvpanic", "pvpanic-pci"])?,
        Fixture::Credentials => add_guest(host, &there, &["qemu_fw_cfg"])?,
        Fixture::Network | Fixture::Ledger => {
            add_guest(host, &there, &["failover", "net_failover", "virtio_net", "virtio_blk"])?;
        }
        Fixture::Sleepers(count) => host.write(&format!("{there}/count.nix"), format!("{count}\n"), 0o644)?,
        Fixture::Guests
        | Fixture::Hostile
        | Fixture::PlainMicrovmNix
        | Fixture::Profiles
        | Fixture::RealGuest
        | Fixture::GuestUnits
        | Fixture::Kvm => {}
    }
    Ok(there)
}

/// Prepares the fixture, deploys it, and returns its path.
pub fn deploy(host: &Host, fixture: Fixture) -> anyhow::Result<String> {
    let flake = prepare(host, fixture)?;
    host.run_ok(&["blixard", "deploy", &flake])?;
    Ok(flake)
}

/// Writes a flake that defines real guests with `import ./guest.nix` to a directory on the host.
pub fn write_guests(host: &Host, dir: &str, flake: &str) -> anyhow::Result<()> {
    host.write(&format!("{dir}/flake.nix"), flake, 0o644)?;
    add_guest(host, dir, &[])
}

/// Copies `guest.nix` next to a flake, with these modules of the host's kernel, which the guests also run.
fn add_guest(host: &Host, dir: &str, modules: &[&str]) -> anyhow::Result<()> {
    let guest = Workspace::here()?.fixtures().join("guests/guest.nix");
    host.copy_in(&guest, &format!("{dir}/guest.nix"), 0o644)?;
    for name in modules {
        host.shell(&format!("xz -dc $(find /lib/modules -name {name}.ko.xz) > {dir}/{name}.ko"))?;
    }
    Ok(())
}

fn copy(host: &Host, here: &Path, there: &str) -> anyhow::Result<()> {
    let entries =
        fs::read_dir(here).with_context(|| format!("cannot read the fixture {}", here.display()))?;
    for entry in entries {
        let entry = entry?;
        let to = format!("{there}/{}", entry.file_name().to_string_lossy());
        if entry.file_type()?.is_dir() {
            copy(host, &entry.path(), &to)?;
        } else {
            host.copy_in(&entry.path(), &to, 0o644)?;
        }
    }
    Ok(())
}
