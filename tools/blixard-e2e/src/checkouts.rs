//! Copies third-party checkouts to a test host: an unmodified microvm.nix, and either nixpkgs or its library with a
//! stand-in for the rest.

use std::path::Path;
use std::time::Duration;

use anyhow::Context as _;
use nix_archive::nar;

use crate::Workspace;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::process;

/// Their directory on the host.
pub const DIR: &str = "/root/beside";

/// Kernel modules that the stand-in's guests load.
const MODULES: [&str; 6] = ["failover", "net_failover", "virtio_net", "virtio_blk", "button", "evdev"];

/// If this variable is set, microvm.nix may differ from the revision in `flake.lock`.
pub const UNLOCKED_MICROVM_NIX: &str = "BLIXARD_UNLOCKED_MICROVM_NIX";

/// Fails unless the files of `checkout` are those that `flake.lock` names.
pub fn require_locked_microvm_nix(workspace: &Workspace, checkout: &Path) -> anyhow::Result<()> {
    if std::env::var_os(UNLOCKED_MICROVM_NIX).is_some() {
        return Ok(());
    }
    compare_with_lock(&std::fs::read_to_string(workspace.root().join("flake.lock"))?, checkout)
}

fn compare_with_lock(lock: &str, checkout: &Path) -> anyhow::Result<()> {
    let lock: serde_json::Value = serde_json::from_str(lock).context("flake.lock is invalid")?;
    let locked = |key: &str| {
        let value = lock.pointer(&format!("/nodes/microvm/locked/{key}")).and_then(serde_json::Value::as_str);
        value.with_context(|| format!("flake.lock has no {key} for microvm.nix"))
    };
    let (revision, expected) = (locked("rev")?, locked("narHash")?);
    let copy = tempfile::tempdir()?;
    copy_without_git(checkout, copy.path())?;
    let digest = nar::hash_path(copy.path(), nar::CaseHack::native())?.sha256;
    let found = format!("sha256-{}", data_encoding::BASE64.encode(&digest));
    anyhow::ensure!(
        found == expected,
        "{} is not the microvm.nix of flake.lock: its hash is {found}, not {expected}\n\
         hint: check out {revision} without other files, or set {UNLOCKED_MICROVM_NIX}=1 to test another revision",
        checkout.display()
    );
    Ok(())
}

/// Copies the checkouts to `nixpkgs` and `microvm.nix` in [`DIR`].
pub fn prepare_real(host: &Host, nixpkgs: &Path, microvm_nix: &Path) -> anyhow::Result<()> {
    require(&nixpkgs.join("nixos/lib/eval-config.nix"), "nixpkgs")?;
    copy_inputs(host, nixpkgs, microvm_nix)
}

fn require(file: &Path, repository: &str) -> anyhow::Result<()> {
    anyhow::ensure!(file.exists(), "{} does not exist; expected a checkout of {repository}", file.display());
    Ok(())
}

fn copy_inputs(host: &Host, nixpkgs: &Path, microvm_nix: &Path) -> anyhow::Result<()> {
    require(&microvm_nix.join("flake.nix"), "microvm.nix")?;
    host.run_ok(&["rm", "-rf", &format!("{DIR}/nixpkgs"), &format!("{DIR}/microvm.nix")])?;
    host.run_ok(&["mkdir", "-p", DIR])?;
    copy_tree(host, nixpkgs, &format!("{DIR}/nixpkgs"))?;
    copy_tree(host, microvm_nix, &format!("{DIR}/microvm.nix"))
}

/// Like [`prepare_real`], with the stand-in as `nixpkgs`. `nixpkgs_lib` may also be a checkout of nixpkgs.
pub fn prepare(host: &Host, nixpkgs_lib: &Path, microvm_nix: &Path) -> anyhow::Result<()> {
    let lib = nixpkgs_lib.join("lib");
    require(&lib.join("default.nix"), "nixpkgs.lib")?;
    copy_inputs(host, &Workspace::here()?.root().join("checks/offline/nixpkgs"), microvm_nix)?;
    copy_tree(host, &lib, &format!("{DIR}/nixpkgs/lib"))?;
    host.shell(&format!(
        "mkdir -p {DIR}/nixpkgs/boot; cp /boot/vmlinuz-* {DIR}/nixpkgs/boot/vmlinuz; \
         for module in {}; do \
           xz -dc $(find /lib/modules -name $module.ko.xz) > {DIR}/nixpkgs/boot/$module.ko; done",
        MODULES.join(" ")
    ))?;
    Ok(())
}

/// The parts of this repository that belong to the flake.
pub(crate) const OURS: [&str; 19] = [
    ".cargo",
    "Cargo.lock",
    "Cargo.toml",
    "CHANGELOG.md",
    "LICENSE",
    "README.md",
    "checks",
    "clippy.toml",
    "crates",
    "patches",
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

/// Copies the stand-in for nixpkgs, microvm.nix, Blixard's flake and a fixture that uses them. Locks the fixture, and
/// returns its path.
pub fn prepare_fixture(
    host: &Host,
    nixpkgs_lib: &Path,
    microvm_nix: &Path,
    fixture: Fixture,
) -> anyhow::Result<String> {
    prepare(host, nixpkgs_lib, microvm_nix)?;
    prepare_ours(host)?;
    let flake = fixture::prepare(host, fixture)?;
    host.run_ok(&["nix", "flake", "lock", &flake])?;
    Ok(flake)
}

/// Adds `nixpkgs` in [`DIR`] to the host's store, and returns its flake URL. With any other URL, each Nix process
/// would hash all files again.
pub fn store_nixpkgs(host: &Host) -> anyhow::Result<String> {
    let add = ["nix", "store", "add", "--name", "source", &format!("{DIR}/nixpkgs")];
    let path = host.run_within(Duration::from_mins(20), &add, &[])?.ok()?;
    let path = path.trim();
    let hash = host.run_ok(&["nix-store", "--query", "--hash", path])?;
    let hash = host.run_ok(&["nix", "hash", "convert", hash.trim()])?;
    Ok(format!("path:{path}?narHash={}", hash.trim().replace('+', "%2B").replace('=', "%3D")))
}

/// Copies the flake of test cases to `cases` in [`DIR`], and locks it with the nixpkgs at this URL.
pub fn prepare_cases(host: &Host, nixpkgs: &str) -> anyhow::Result<()> {
    let there = format!("{DIR}/cases");
    host.run_ok(&["rm", "-rf", &there])?;
    copy_tree(host, &Workspace::here()?.root().join("checks/offline"), &there)?;
    let lock =
        format!("cd {there}; sed -i 's,path:{DIR}/nixpkgs,{nixpkgs},' flake.nix; nix flake lock path:$PWD");
    // Locking reads all of nixpkgs, which takes minutes on a slow disk.
    host.run_within(Duration::from_mins(20), &["sh", "-ec", &lock], &[])?.ok().map(drop)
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
    copy_without_git(from, &host.see(to)?)
        .with_context(|| format!("cannot copy {} to {}", from.display(), host.name()))
}

fn copy_without_git(from: &Path, to: &Path) -> anyhow::Result<()> {
    let mut sources = vec![from.to_owned()];
    // The history of nixpkgs has several GiB, so `.git` is not even read.
    if from.is_dir() {
        std::fs::create_dir_all(to)?;
        let entries = std::fs::read_dir(from)?.map(|entry| Ok(entry?.path()));
        sources = entries.collect::<std::io::Result<_>>()?;
        sources.retain(|path| !path.ends_with(".git"));
    }
    for source in sources {
        let (source, to) = (source.display().to_string(), to.display().to_string());
        process::run(&["cp", "-a", "--no-preserve=ownership", &source, &to])?;
    }
    Ok(())
}

/// Removes the escape sequences with which Nix colours its messages.
pub(crate) fn without_colours(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        plain.push_str(before);
        rest = after.split_once('m').map_or("", |(_, rest)| rest);
    }
    plain + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The hash is that of an empty directory.
    const LOCK: &str = r#"{"nodes": {"microvm": {"locked":
        {"rev": "2439516f", "narHash": "sha256-pQpattmS9VmO3ZIQUFn66az8GSmB4IvYhTTCFn6SUmo="}}}}"#;

    #[test]
    fn git_directory_is_not_compared_with_the_lock() {
        let checkout = tempfile::tempdir().unwrap();
        std::fs::create_dir(checkout.path().join(".git")).unwrap();
        compare_with_lock(LOCK, checkout.path()).unwrap();
    }

    #[test]
    fn other_microvm_nix_is_refused_with_the_locked_revision() {
        let checkout = tempfile::tempdir().unwrap();
        std::fs::write(checkout.path().join("flake.nix"), "{ }").unwrap();
        let error = compare_with_lock(LOCK, checkout.path()).unwrap_err().to_string();
        assert!(error.contains("hint: check out 2439516f"), "{error}");
    }
}
