//! Converts the differences between two generations of a VM to their client API form.

use blixard_core::deploy::closure_diff::{Change, ClosureDiff, PackageChange, UnitChange};
use blixard_core::deploy::spec_diff::SpecChange;

use crate::v1;

/// Encodes the changed keys of a spec.
pub fn spec_changes(changes: &[SpecChange]) -> Vec<v1::SpecChange> {
    let encode = |SpecChange { key, before, after, restarts }: &SpecChange| v1::SpecChange {
        needs_no_restart: !restarts,
        key: key.clone(),
        before: before.to_string(),
        after: after.to_string(),
    };
    changes.iter().map(encode).collect()
}

/// Encodes the differences between two closures.
pub fn closure_diff(diff: ClosureDiff) -> v1::ClosureDiff {
    let package = |PackageChange { name, change, versions_before, versions, size_before, size }| {
        v1::PackageChange { name, change: kind(change).into(), versions_before, versions, size_before, size }
    };
    let unit = |UnitChange { name, change }| v1::UnitChange { name, change: kind(change).into() };
    v1::ClosureDiff {
        size_before: diff.size_before,
        size: diff.size,
        packages_compared: diff.packages.is_some(),
        packages: diff.packages.into_iter().flatten().map(package).collect(),
        rebuilt: diff.rebuilt,
        units_compared: diff.units.is_some(),
        units: diff.units.into_iter().flatten().map(unit).collect(),
        note: diff.note.unwrap_or_default().to_owned(),
    }
}

fn kind(change: Change) -> v1::DiffKind {
    match change {
        Change::Added => v1::DiffKind::Added,
        Change::Removed => v1::DiffKind::Removed,
        Change::Changed => v1::DiffKind::Changed,
    }
}
