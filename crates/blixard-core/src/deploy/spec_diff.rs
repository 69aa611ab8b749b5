//! Compares two stored specs in the terms of a flake, and finds the changes that restart the guest.

use blixard_model::codec;
use blixard_model::definition::Difference;
use blixard_types::Spec;
use serde_json::Value;

use crate::rules::switch::boot_view;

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

/// Returns the keys that differ, in alphabetical order.
#[must_use]
pub fn compare(before: &Spec, after: &Spec) -> Vec<SpecChange> {
    let seen = differences(&boot_view(before), &boot_view(after));
    let is_seen = |key: &str| seen.iter().any(|seen| seen.key.starts_with(key) || key.starts_with(&seen.key));
    let change =
        |Difference { key, before, after }| SpecChange { restarts: is_seen(&key), key, before, after };
    differences(before, after).into_iter().map(change).collect()
}

fn differences(before: &Spec, after: &Spec) -> Vec<Difference> {
    if before == after {
        return Vec::new();
    }
    codec::decode_spec(before).differences(&codec::decode_spec(after))
}

#[cfg(test)]
mod tests {
    use blixard_types::spec::VolumeKind;

    use super::*;
    use crate::fixture::{spec, volume};

    fn lines(before: &Spec, after: &Spec) -> Vec<String> {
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
        let after = Spec { labels, secrets: vec!["key".to_owned()], ..spec(200) };
        let expected = [
            r#"labels.app: null -> "web""#,
            "resources.memoryMib: 100 -> 200",
            r#"secrets: null -> ["key"]"#,
        ];
        assert_eq!(lines(&spec(100), &after), expected);
    }

    #[test]
    fn lists_of_objects_are_compared_by_position() {
        let with = |size| Spec { volumes: vec![volume("data", size, VolumeKind::Local)], ..spec(100) };
        assert_eq!(lines(&with(10), &with(20)), ["volumes[0].sizeMib: 10 -> 20"]);
        let removed = compare(&with(10), &spec(100));
        assert_eq!(
            (removed.len(), removed[0].key.as_str(), &removed[0].after),
            (1, "volumes[0]", &Value::Null)
        );
    }
}
