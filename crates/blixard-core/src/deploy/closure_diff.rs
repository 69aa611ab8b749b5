//! Compares two closures of a VM: package versions, sizes and systemd units.
//!
//! Packages and versions come from the names of store paths, as in `nix store diff-closures`.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::{ClosureRef, Manifest, PathRecord, Sha256Hash};

use crate::ports::nix::{GuestContents, ListedPath};

/// A package with the same version is listed only if its size changes by at least this many bytes.
const SIZE_CHANGE_MIN: u64 = 8 << 10;

/// The contents of one closure.
#[derive(Debug, Clone)]
pub struct Inventory {
    paths: Vec<ListedPath>,
    guest: Option<GuestContents>,
}

/// The inventories of the closures that the builder has, by closure digest.
pub type Inventories = BTreeMap<Sha256Hash, Inventory>;

impl Inventory {
    pub fn new(manifest: &Manifest, guest: Option<GuestContents>) -> Self {
        let listed = |record: &PathRecord| {
            let (hash, name) = record.path.basename().split_once('-').unwrap_or_default();
            let hash = hash.chars().take(ListedPath::HASH_LENGTH).collect();
            ListedPath { name: name.to_owned(), hash, size: record.nar_size }
        };
        Self { paths: manifest.records().iter().map(listed).collect(), guest }
    }
}

/// The differences between two closures.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ClosureDiff {
    /// The old closure's NAR size in bytes. `None` for a new VM.
    pub size_before: Option<u64>,
    pub size: u64,
    /// `None` if the packages were not compared.
    pub packages: Option<Vec<PackageChange>>,
    /// Number of other packages that have a new store path, but the same version and about the same size.
    pub rebuilt: u64,
    /// `None` if the units were not compared.
    pub units: Option<Vec<UnitChange>>,
    /// Why the comparison is incomplete.
    pub note: Option<&'static str>,
}

/// A package that was added or removed, or whose version or size changed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackageChange {
    pub name: String,
    pub change: Change,
    /// Empty if the package is absent or has no version.
    pub versions_before: Vec<String>,
    pub versions: Vec<String>,
    pub size_before: u64,
    pub size: u64,
}

/// A systemd unit whose file or drop-ins differ.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnitChange {
    pub name: String,
    pub change: Change,
}

/// How a package or a unit differs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Added,
    Removed,
    Changed,
}

/// Compares two closures. `before` is `None` for a new VM. Equal closures need no inventory.
pub fn compare(before: Option<&ClosureRef>, after: &ClosureRef, inventories: &Inventories) -> ClosureDiff {
    let size_before = before.map(|closure| closure.nar_size);
    let sizes = ClosureDiff { size_before, size: after.nar_size, ..ClosureDiff::default() };
    let Some(before) = before else { return sizes };
    if before == after {
        return ClosureDiff { packages: Some(Vec::new()), units: Some(Vec::new()), ..sizes };
    }
    let Some(old) = inventories.get(&before.closure_digest) else {
        let note = Some("packages and units were not compared: the old closure is not on the builder");
        return ClosureDiff { note, ..sizes };
    };
    let Some(new) = inventories.get(&after.closure_digest) else {
        let note = Some("packages and units were not compared: the new closure is not on the builder");
        return ClosureDiff { note, ..sizes };
    };
    // If only one runner lists its guest, all of the guest's packages would appear to be added or removed.
    let Some((old_guest, new_guest)) = old.guest.as_ref().zip(new.guest.as_ref()) else {
        let (packages, rebuilt) = package_changes(&packages(&old.paths, &[]), &packages(&new.paths, &[]));
        let note =
            Some("units and packages inside disk images were not compared: a runner does not list them");
        return ClosureDiff { packages: Some(packages), rebuilt, note, ..sizes };
    };
    let (packages, rebuilt) =
        package_changes(&packages(&old.paths, &old_guest.paths), &packages(&new.paths, &new_guest.paths));
    let units = Some(unit_changes(old_guest, new_guest));
    ClosureDiff { packages: Some(packages), rebuilt, units, ..sizes }
}

/// Store paths by package name.
type Packages<'a> = BTreeMap<&'a str, BTreeSet<&'a ListedPath>>;

fn packages<'a>(closure: &'a [ListedPath], image: &'a [ListedPath]) -> Packages<'a> {
    let mut packages = Packages::new();
    for path in closure.iter().chain(image) {
        packages.entry(split_name(&path.name).0).or_default().insert(path);
    }
    packages
}

/// Splits `openssl-3.4.1-bin` into `openssl` and `3.4.1`. The version starts at the first dash before a digit.
fn split_name(name: &str) -> (&str, &str) {
    let splits = name.match_indices('-').filter_map(|(at, _)| name.get(..at).zip(name.get(at + 1..)));
    let mut splits = splits.filter(|(_, rest)| rest.starts_with(|first: char| first.is_ascii_digit()));
    let Some((package, version)) = splits.next() else { return (name, "") };
    match version.rsplit_once('-') {
        Some((plain, output)) if output.bytes().all(|byte| byte.is_ascii_lowercase()) => (package, plain),
        _ => (package, version),
    }
}

/// Returns the changed packages, and the number of packages that were only rebuilt.
fn package_changes(old: &Packages<'_>, new: &Packages<'_>) -> (Vec<PackageChange>, u64) {
    let mut changes = Vec::new();
    let mut rebuilt = 0;
    for (&name, change) in differences(old, new) {
        let (versions_before, size_before) = summary(old.get(name));
        let (versions, size) = summary(new.get(name));
        if change == Change::Changed
            && versions_before == versions
            && size.abs_diff(size_before) < SIZE_CHANGE_MIN
        {
            rebuilt += 1;
        } else {
            let name = name.to_owned();
            changes.push(PackageChange { name, change, versions_before, versions, size_before, size });
        }
    }
    (changes, rebuilt)
}

/// The versions and the total size of a package's store paths.
fn summary(paths: Option<&BTreeSet<&ListedPath>>) -> (Vec<String>, u64) {
    let paths = || paths.into_iter().flatten();
    let versions: BTreeSet<&str> = paths().map(|path| split_name(&path.name).1).collect();
    let versions = versions.into_iter().filter(|version| !version.is_empty()).map(str::to_owned).collect();
    // A runner chooses the sizes that it lists.
    (versions, paths().map(|path| path.size).fold(0, u64::saturating_add))
}

pub(super) fn unit_changes(old: &GuestContents, new: &GuestContents) -> Vec<UnitChange> {
    let old = units(old);
    let new = units(new);
    differences(&old, &new).map(|(&name, change)| UnitChange { name: name.to_owned(), change }).collect()
}

/// Groups unit files by unit. A drop-in such as `nginx.service.d/overrides.conf` belongs to `nginx.service`.
fn units(guest: &GuestContents) -> BTreeMap<&str, Vec<(&String, &Sha256Hash)>> {
    let mut units = BTreeMap::<_, Vec<_>>::new();
    for (file, hash) in &guest.unit_files {
        let unit = file.split_once(".d/").map_or(file.as_str(), |(unit, _)| unit);
        units.entry(unit).or_default().push((file, hash));
    }
    units
}

/// The keys whose values differ, in order.
pub(super) fn differences<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Change)> {
    let keys: BTreeSet<&K> = old.keys().chain(new.keys()).collect();
    keys.into_iter().filter_map(move |key| match (old.get(key), new.get(key)) {
        (None, _) => Some((key, Change::Added)),
        (_, None) => Some((key, Change::Removed)),
        (before, after) => (before != after).then_some((key, Change::Changed)),
    })
}

#[cfg(test)]
mod tests;
