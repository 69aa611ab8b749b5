//! The proxy's configuration and certificates, in memory.
//!
//! Only root can enter the parent of [`DIR`]. The proxy's temporary user reads the files through a bind mount.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use blixard_core::network::haproxy::{CONFIG_FILE, ProxyConfig, certificate_file};
use blixard_model::{Domain, Sha256Hash};

use crate::host::write_file;

const PARENT: &str = "/run/blixard/ingress";
pub(super) const DIR: &str = "/run/blixard/ingress/files";

fn path(name: &str) -> PathBuf {
    Path::new(DIR).join(name)
}

fn store(name: &str, text: &str) -> Result<(), String> {
    for (dir, mode) in [(PARENT, 0o700), (DIR, 0o755)] {
        let made =
            fs::create_dir_all(dir).and_then(|()| fs::set_permissions(dir, fs::Permissions::from_mode(mode)));
        made.map_err(|cause| format!("cannot create {dir}: {cause}"))?;
    }
    write_file(&path(name), text.as_bytes(), 0o644).map_err(|error| error.0)
}

pub(super) fn has_config() -> bool {
    path(CONFIG_FILE).exists()
}

/// Returns the text of the previous [`CONFIG_FILE`], whose other files remain.
pub(super) fn write(config: &ProxyConfig) -> Result<String, String> {
    let before = fs::read_to_string(path(CONFIG_FILE)).unwrap_or_default();
    let (main, others): (Vec<_>, Vec<_>) = config.files.iter().partition(|(name, _)| *name == CONFIG_FILE);
    let missing = others.into_iter().filter(|(name, _)| !path(name).exists());
    missing.chain(main).try_for_each(|(name, text)| store(name, text))?;
    Ok(before)
}

pub(super) fn restore(before: &str) -> Result<(), String> {
    store(CONFIG_FILE, before)
}

/// The first line has the name and the ID. PEM allows such text.
pub(super) fn store_certificate(name: &Domain, id: Sha256Hash, pem: &str) -> Result<(), String> {
    store(&certificate_file(name), &format!("{name} {id}\n{pem}"))
}

/// The ID of each stored certificate, by its name.
pub(super) fn certificates() -> BTreeMap<Domain, Sha256Hash> {
    let read = |file: PathBuf| {
        let text = fs::read_to_string(file).ok()?;
        let (name, id) = text.lines().next()?.split_once(' ')?;
        Some((name.parse().ok()?, id.parse().ok()?))
    };
    stored().filter(|file| file.extension().is_some_and(|end| end == "pem")).filter_map(read).collect()
}

fn stored() -> impl Iterator<Item = PathBuf> {
    fs::read_dir(DIR).into_iter().flatten().flatten().map(|entry| entry.path())
}

pub(super) fn remove_unused(config: &ProxyConfig, held: &BTreeMap<Domain, Sha256Hash>) {
    let names = config.files.keys().cloned().chain(held.keys().map(certificate_file));
    let used: BTreeSet<PathBuf> = names.map(|name| path(&name)).collect();
    for file in stored().filter(|file| !used.contains(file)) {
        let _ = fs::remove_file(file);
    }
}

pub(super) fn remove_certificate(name: &Domain) {
    let _ = fs::remove_file(path(&certificate_file(name)));
}

pub(super) fn remove_config() {
    let _ = fs::remove_file(path(CONFIG_FILE));
}

pub(super) fn remove_all() -> Result<(), String> {
    fs::remove_dir_all(PARENT).map_err(|cause| format!("cannot remove {PARENT}: {cause}"))
}
