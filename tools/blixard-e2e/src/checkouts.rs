//! Copies third-party checkouts to a test host: the nixpkgs library with a stand-in for the rest of nixpkgs, and an
//! unmodified microvm.nix.

use std::path::Path;

use anyhow::Context as _;

use crate::Workspace;
use crate::host::Host;
use crate::process;

/// Their directory on the host.
pub const DIR: &str = "/root/beside";

/// Kernel modules that the stand-in's guests load.
const MODULES: [&str; 4] = ["failover", "net_failover", "virtio_net", "virtio_blk"];

/// Copies both checkouts to `nixpkgs` and `microvm.nix` in [`DIR`].
pub fn prepare(host: &Host, nixpkgs_lib: &Path, microvm_nix: &Path) -> anyhow::Result<()> {
    let lib = nixpkgs_lib.join("lib");
    for (file, what) in
        [(lib.join("default.nix"), "nixpkgs.lib"), (microvm_nix.join("flake.nix"), "microvm.nix")]
    {
        anyhow::ensure!(file.exists(), "{} does not exist; expected a checkout of {what}", file.display());
    }
    host.run_ok(&["rm", "-rf", &format!("{DIR}/nixpkgs"), &format!("{DIR}/microvm.nix")])?;
    host.run_ok(&["mkdir", "-p", DIR])?;
    let standin = Workspace::here()?.root().join("checks/offline/nixpkgs");
    copy_tree(host, &standin, &format!("{DIR}/nixpkgs"))?;
    copy_tree(host, &lib, &format!("{DIR}/nixpkgs/lib"))?;
    copy_tree(host, microvm_nix, &format!("{DIR}/microvm.nix"))?;
    host.shell(&format!(
        "mkdir -p {DIR}/nixpkgs/boot; cp /boot/vmlinuz-* {DIR}/nixpkgs/boot/vmlinuz; \
         for module in {}; do \
           xz -dc $(find /lib/modules -name $module.ko.xz) > {DIR}/nixpkgs/boot/$module.ko; done",
        MODULES.join(" ")
    ))?;
    Ok(())
}

/// The parts of this repository that belong to the flake.
const OURS: [&str; 18] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "CHANGELOG.md",
    "LICENSE",
    "README.md",
    "checks",
    "clippy.toml",
    "crates",
    "docs",
    "flake.lock",
    "flake.nix",
    "modules",
    "nix",
    "proto",
    "templates",
    "tools",
    "vm-profiles",
];

/// Copies Blixard's flake to `blixard` in [`DIR`].
pub fn prepare_ours(host: &Host) -> anyhow::Result<()> {
    let (workspace, there) = (Workspace::here()?, format!("{DIR}/blixard"));
    host.run_ok(&["rm", "-rf", &there])?;
    host.run_ok(&["mkdir", "-p", &there])?;
    OURS.iter().try_for_each(|name| copy_tree(host, &workspace.root().join(name), &format!("{there}/{name}")))
}

/// Copies the flake of test cases to `cases` in [`DIR`].
pub fn prepare_cases(host: &Host) -> anyhow::Result<()> {
    let there = format!("{DIR}/cases");
    host.run_ok(&["rm", "-rf", &there])?;
    copy_tree(host, &Workspace::here()?.root().join("checks/offline"), &there)?;
    // The stand-in is copied separately, and the snapshots are not needed.
    host.run_ok(&["rm", "-rf", &format!("{there}/nixpkgs"), &format!("{there}/snapshots")]).map(drop)
}

/// Returns the `--override-input` arguments that point Blixard's flake at the copied checkouts.
#[must_use]
pub fn overridden() -> Vec<String> {
    let inputs = [("nixpkgs", "nixpkgs"), ("microvm", "microvm.nix")];
    let words = |(input, dir): &(&str, &str)| {
        ["--override-input".to_owned(), (*input).to_owned(), format!("path:{DIR}/{dir}")]
    };
    inputs.iter().flat_map(words).collect()
}

/// Rewrites and locks the inputs of Blixard's flake on the host, so that it uses the copied checkouts.
pub fn settle_inputs(host: &Host) -> anyhow::Result<()> {
    host.shell(&format!(
        "cd {DIR}/blixard; \
         sed -i -e 's,github:nixos/nixpkgs/nixos-unstable,path:{DIR}/nixpkgs,' \
           -e 's,github:microvm-nix/microvm.nix,path:{DIR}/microvm.nix,' flake.nix; \
         rm flake.lock; nix flake lock path:$PWD"
    ))
    .map(drop)
}

/// Creates the `microvm` account and grants it device access, as the NixOS modules do.
pub fn make_account(host: &Host) -> anyhow::Result<()> {
    host.shell(
        "getent group kvm >/dev/null || groupadd --system kvm; \
         getent passwd microvm >/dev/null || useradd --system --gid kvm --no-create-home microvm; \
         chmod 666 /dev/net/tun",
    )
    .map(drop)
}

/// Copies a local directory or file to a host, owned by root and without `.git`.
pub fn copy_tree(host: &Host, from: &Path, to: &str) -> anyhow::Result<()> {
    let to = host.see(to)?;
    let (from, to) = (from.display().to_string(), to.display().to_string());
    let copy = ["cp", "-a", "--no-preserve=ownership", &from, &to];
    process::run(&copy).with_context(|| format!("cannot copy {from} to {}", host.name()))?;
    process::run(&["rm", "-rf", &format!("{to}/.git")]).map(drop)
}
