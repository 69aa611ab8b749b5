//! Compares two stored definitions in the terms of a flake, and finds the changes that restart the guest.

use std::collections::BTreeSet;

use blixard_model::definition::Difference;
use blixard_model::{Definition, Settings, VmId};
use serde_json::{Value, json};

use crate::ingress::state::Ingress;
use crate::model::ClusterState;
use crate::vm::rules::switch::boot_view;

/// One changed key of a spec. An absent value is null.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SpecChange {
    /// Such as `resources.memoryMib` or `volumes[0].sizeMib`.
    pub key: String,
    pub before: Value,
    pub after: Value,
    /// Whether the guest must restart for it.
    pub restarts: bool,
}

/// Returns the keys of two specs that differ, in alphabetical order.
pub fn compare(before: &Definition, after: &Definition) -> Vec<SpecChange> {
    compare_definitions((before, &Settings::default()), (after, &Settings::default()))
}

/// Like [`compare`], for whole definitions.
pub fn compare_definitions(
    before: (&Definition, &Settings),
    after: (&Definition, &Settings),
) -> Vec<SpecChange> {
    if before == after {
        return Vec::new();
    }
    let boot_changes = differences(&boot_view(before.0), &boot_view(after.0));
    let needs_boot =
        |key: &str| boot_changes.iter().any(|boot| boot.key.starts_with(key) || key.starts_with(&boot.key));
    let change =
        |Difference { key, before, after }| SpecChange { restarts: needs_boot(&key), key, before, after };
    before.1.definition(before.0).differences(&after.1.definition(after.0)).into_iter().map(change).collect()
}

/// Everything that deploying this definition changes about a VM. For a new VM, these are its settings.
pub(super) fn planned(
    state: &ClusterState,
    id: &VmId,
    spec: &Definition,
    settings: &Settings,
) -> Vec<SpecChange> {
    let present = state.vms.get(id).and_then(|vm| state.target_spec(vm).zip(vm.target_generation()));
    let Some((old_spec, generation)) = present else {
        // Every flake has these, so its author has not chosen them.
        let mut implied = Settings::default();
        implied.data.has_auto_partition = settings.data.has_auto_partition;
        implied.rollout.protection.auto_rollback_data = settings.rollout.protection.auto_rollback_data;
        implied.data.mount_points.clone_from(&settings.data.mount_points);
        return compare_definitions((spec, &implied), (spec, settings));
    };
    let mut changes = compare_definitions((old_spec, &state.settings_in_force(id)), (spec, settings));
    let mut of_generation = compare_definitions((old_spec, state.settings_of(generation)), (spec, settings));
    of_generation.retain(|change| changes.iter().all(|known| known.key != change.key));
    changes.extend(of_generation);
    changes.extend(kept(state, state.workload_of(id), settings));
    changes
}

/// What earlier deployments have left to a workload, and a successful one with these settings removes.
pub(super) fn kept(state: &ClusterState, workload: &VmId, settings: &Settings) -> Vec<SpecChange> {
    let change = |key, before, after| SpecChange { key, before, after, restarts: false };
    let mut changes = Vec::new();
    for (port, guards) in state.ingress.kept_guards(workload) {
        changes.extend(guards.iter().map(|guard| {
            change(format!("kept.ports.{port}.{}", guard.rule.key()), json!(guard.to_string()), Value::Null)
        }));
    }
    // The key `renamedFrom` shows its own alias.
    let defined = state
        .leading_generation(workload)
        .and_then(|generation| state.settings_of(generation).data.renamed_from.as_ref());
    let aliases = state.kept_aliases(workload, settings).into_iter().filter(|alias| Some(*alias) != defined);
    let aliases: Vec<_> = aliases.map(|alias| alias.name().as_str()).collect();
    if !aliases.is_empty() {
        changes.push(change("kept.dnsNames".to_owned(), json!(aliases), Value::Null));
    }
    let wanted: BTreeSet<_> = Ingress::of(workload, settings).claims().map(|site| site.location()).collect();
    for site in state.ingress.claims_of(workload).filter(|site| wanted.contains(&site.location())) {
        if let Some(rival) = state.ingress.rival(&site).filter(|rival| !state.is_workload_outgoing(rival)) {
            changes.push(change(format!("servedBy.{}", site.location()), json!(rival), json!(workload)));
        }
    }
    changes
}

fn differences(before: &Definition, after: &Definition) -> Vec<Difference> {
    if before == after {
        return Vec::new();
    }
    before.differences(after)
}

#[cfg(test)]
mod tests {
    use blixard_model::definition::VolumeKind;

    use super::*;
    use crate::fixture::{spec, volume};

    fn lines(before: &Definition, after: &Definition) -> Vec<String> {
        let line = |SpecChange { key, before, after, .. }| format!("{key}: {before} -> {after}");
        compare(before, after).into_iter().map(line).collect()
    }

    #[test]
    fn equal_specs_have_no_changes() {
        assert_eq!(compare(&spec(100), &spec(100)), []);
    }

    #[test]
    fn nested_and_optional_keys_are_named() {
        let labels = [("app".to_owned(), "web".to_owned())].into();
        let after = Definition { labels, secrets: vec!["key".to_owned()], ..spec(200) };
        let expected = [
            r#"labels.app: null -> "web""#,
            "resources.memoryMib: 100 -> 200",
            r#"secrets: null -> ["key"]"#,
        ];
        assert_eq!(lines(&spec(100), &after), expected);
    }

    #[test]
    fn lists_of_objects_are_compared_by_position() {
        let with = |size| Definition { disks: vec![volume("data", size, VolumeKind::Local)], ..spec(100) };
        assert_eq!(lines(&with(10), &with(20)), ["volumes[0].sizeMib: 10 -> 20"]);
        let removed = compare(&with(10), &spec(100));
        assert_eq!(removed.len(), 1);
        assert_eq!(removed[0].key.as_str(), "volumes[0]");
        assert_eq!(&removed[0].after, &Value::Null);
    }
}
