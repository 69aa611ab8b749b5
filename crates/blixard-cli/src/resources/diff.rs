//! The differences between two generations of a VM, as text and JSON.

use blixard_api::v1;
use blixard_api::view::{Label as _, count, one_line, size};
use serde::Serialize;
use serde_json::{Map, Value};

use crate::output::json;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Changes {
    spec_changes: Vec<SpecChange>,
    /// Null in a dry run, which builds nothing.
    closure: Option<Closure>,
}

#[derive(Debug, Serialize)]
struct SpecChange {
    key: String,
    before: Value,
    after: Value,
    /// Whether the guest must restart for this change.
    restarts: bool,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Closure {
    /// In bytes; null for a new VM.
    size_before: Option<u64>,
    size: u64,
    /// Null if the packages were not compared.
    packages: Option<Vec<Package>>,
    rebuilt: u64,
    /// Null if the units were not compared.
    units: Option<Vec<Unit>>,
    /// Why the comparison is incomplete.
    note: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct Package {
    name: String,
    change: &'static str,
    versions_before: Vec<String>,
    versions: Vec<String>,
    size_before: u64,
    size: u64,
}

#[derive(Debug, Serialize)]
struct Unit {
    name: String,
    change: &'static str,
}

impl Changes {
    pub(crate) fn new(spec: Vec<v1::SpecChange>, closure: Option<v1::ClosureDiff>) -> Self {
        let value = |text: String| serde_json::from_str(&text).unwrap_or(Value::String(text));
        let change = |v1::SpecChange { key, before, after, needs_no_restart }| SpecChange {
            restarts: !needs_no_restart,
            key,
            before: value(before),
            after: value(after),
        };
        Self { spec_changes: spec.into_iter().map(change).collect(), closure: closure.map(Closure::from) }
    }

    /// One indented line per difference. A flake chooses the names in them, so they are sanitized.
    pub(crate) fn lines(&self) -> Vec<String> {
        let spec = self.spec_changes.iter().map(|SpecChange { key, before, after, restarts }| {
            let effect = if *restarts { "" } else { " (no restart)" };
            format!("{key}: {} -> {}{effect}", readable(before), readable(after))
        });
        let lines = spec.chain(self.closure.iter().flat_map(Closure::lines));
        lines.map(|line| format!("  {}", one_line(&line))).collect()
    }
}

/// Writes an object as the attribute set that a flake would have. Plain values and their lists stay JSON.
fn readable(value: &Value) -> String {
    let Value::Object(object) = value else { return value.to_string() };
    let attributes = object.iter().filter(|(_, value)| !is_unset(value));
    let attributes: Vec<_> =
        attributes.map(|(name, value)| format!("{name} = {};", readable(value))).collect();
    format!("{{ {} }}", attributes.join(" "))
}

/// A section of zeros would mislead: a `keep` without a rule keeps every backup.
fn is_unset(value: &Value) -> bool {
    let is_zeros = |section: &Map<_, _>| !section.is_empty() && section.values().all(|count| *count == 0);
    value.is_null() || value.as_object().is_some_and(is_zeros)
}

impl From<v1::ClosureDiff> for Closure {
    fn from(diff: v1::ClosureDiff) -> Self {
        let package = |package: v1::PackageChange| Package {
            change: package.change().label(),
            name: package.name,
            versions_before: package.versions_before,
            versions: package.versions,
            size_before: package.size_before,
            size: package.size,
        };
        let unit = |unit: v1::UnitChange| Unit { change: unit.change().label(), name: unit.name };
        Self {
            size_before: diff.size_before,
            size: diff.size,
            packages: diff.packages_compared.then(|| diff.packages.into_iter().map(package).collect()),
            rebuilt: diff.rebuilt,
            units: diff.units_compared.then(|| diff.units.into_iter().map(unit).collect()),
            note: json::some(diff.note),
        }
    }
}

impl Closure {
    fn lines(&self) -> Vec<String> {
        let Some(before) = self.size_before else { return vec![format!("closure: {}", size(self.size))] };
        let mut lines: Vec<String> = self.packages.iter().flatten().map(Package::line).collect();
        if self.rebuilt > 0 {
            lines.push(format!("rebuilt with the same version: {}", count(self.rebuilt, "package")));
        }
        lines.extend(
            self.units.iter().flatten().map(|Unit { name, change }| format!("unit {name}: {change}")),
        );
        if !lines.is_empty() || self.note.is_some() || before != self.size {
            lines.push(format!(
                "closure: {} -> {} ({})",
                size(before),
                size(self.size),
                growth(before, self.size)
            ));
        }
        lines.extend(self.note.iter().map(|note| format!("note: {note}")));
        lines
    }
}

impl Package {
    fn line(&self) -> String {
        let before = self.versions_before.join(", ");
        let after = self.versions.join(", ");
        let versions = match (before.as_str(), after.as_str()) {
            ("", version) | (version, "") => format!("{} {version}", self.change),
            _ if before == after => format!("{} {after}", self.change),
            _ => format!("{before} -> {after}"),
        };
        format!("package {}: {} ({})", self.name, versions.trim_end(), growth(self.size_before, self.size))
    }
}

fn growth(before: u64, after: u64) -> String {
    format!("{}{}", if after < before { '-' } else { '+' }, size(after.abs_diff(before)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retention_without_a_rule_is_not_shown() {
        let backup =
            |last: u32| readable(&serde_json::json!({ "keep": { "daily": 0, "last": last }, "to": "nas" }));
        assert_eq!(backup(0), r#"{ to = "nas"; }"#);
        assert_eq!(backup(3), r#"{ keep = { daily = 0; last = 3; }; to = "nas"; }"#);
    }
}
