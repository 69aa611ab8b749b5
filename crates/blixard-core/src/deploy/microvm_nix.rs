//! Specs that `from-microvm.nix` converted from the options of a microvm.nix guest.
//!
//! The author of such a guest never wrote a spec, so an error has to name the `microvm.*` option that the value came
//! from. The conversion keeps the order of lists, so an index in the spec is also the index in the option.

use std::collections::BTreeMap;

use serde_json::Value;

/// The JSON key that marks a spec as converted from microvm.nix options. It is not part of the schema.
const MARKER: &str = "microvmNix";

/// Removes the marker from a spec that was converted from microvm.nix options, and returns the options that the
/// conversion refused. Returns `None` if the spec was not converted.
pub(crate) fn take_refusals(spec: &mut Value) -> Option<Vec<String>> {
    let marker = spec.as_object_mut()?.remove(MARKER)?;
    let refusals = marker.get("refusals").and_then(Value::as_array).into_iter().flatten();
    Some(refusals.filter_map(Value::as_str).map(str::to_owned).collect())
}

/// The items of a spec's lists that the guest module has taken from the options of microvm.nix: each one's index in its
/// option, by its key in the spec.
#[derive(Debug)]
pub(crate) struct AdoptedItems(BTreeMap<String, String>);

impl AdoptedItems {
    /// Removes the key in which `evaluate.nix` passes the indexes. The adopted items are last in each list.
    pub(crate) fn take(spec: &mut Value) -> Self {
        let marker = spec.as_object_mut().and_then(|keys| keys.remove("adoptedIndexes")).unwrap_or_default();
        let lists: BTreeMap<String, Vec<usize>> = serde_json::from_value(marker).unwrap_or_default();
        let mut items = BTreeMap::new();
        for (list, indexes) in lists {
            let length = spec.get(&list).and_then(Value::as_array).map_or(0, Vec::len);
            for (position, index) in (0..length).rev().zip(indexes.into_iter().rev()) {
                items.insert(format!("{list}[{position}]"), format!("{list}[{index}]"));
            }
        }
        Self(items)
    }

    pub(crate) fn key_in_option(&self, key: &str) -> Option<String> {
        let item = key.split('.').next()?;
        Some(format!("{}{}", self.0.get(item)?, key.strip_prefix(item)?))
    }
}

/// Describes a problem with a key of a spec that was converted from microvm.nix options: the option, the problem, and
/// the fix where the problem does not imply it.
pub(crate) fn describe(key: &str, problem: &str) -> String {
    let (head, field) = key.split_once('.').unwrap_or((key, ""));
    let list = head.split_once('[').map_or(head, |(list, _)| list);
    // The parser lists crosvm too, which is refused later.
    let problem = match problem.split_once(", expected one of") {
        Some((unknown, _)) if list == "hypervisor" => unknown,
        _ => problem,
    };
    let of_item = |field: &str| format!("{head}.{field}");
    let (option, fix) = match (list, field) {
        ("resources", "vcpus") => ("vcpu".to_owned(), ""),
        ("resources", _) => ("mem".to_owned(), ""),
        ("vsockCid", _) => ("vsock.cid".to_owned(), ""),
        ("hypervisor", _) => (key.to_owned(), "; use another one, such as \"qemu\" or \"cloud-hypervisor\""),
        ("credentials", _) => (
            "credentialFiles".to_owned(),
            "; import blixard.nixosModules.guest and use its `credentials` option",
        ),
        ("interfaces", "") => (key.to_owned(), "; set `macvtap.link` to a physical interface of the host"),
        ("interfaces", "kind") => (of_item("type"), ""),
        ("volumes", "name") => (of_item("image"), "; the volume is named after the file, so rename the file"),
        ("volumes", "sizeMib") => (of_item("size"), ""),
        ("shares", "") if head == list => (key.to_owned(), "; set `proto = \"virtiofs\"`"),
        ("shares", "protocol") => (of_item("proto"), ""),
        ("devices", _) if head != list => (of_item("path"), ""),
        _ => (key.to_owned(), ""),
    };
    format!("microvm.{option}: {problem}{fix}")
}

/// Each removal repeats the parsing of the spec.
const REMOVALS_MAX: usize = 32;

/// Removes the item or the optional key that `key` names, and returns its option. Corrects the index in `key` for the items that
/// were `removed` before.
pub(crate) fn remove_part(
    spec: &mut Value,
    key: &mut String,
    removed: &mut Vec<(String, usize)>,
) -> Option<String> {
    if removed.len() >= REMOVALS_MAX {
        return None;
    }
    let keys = spec.as_object_mut()?;
    let Some((list, rest)) = key.split_once('[') else {
        let name = ["credentials", "vsockCid"].into_iter().find(|name| key.starts_with(name))?;
        return keys.remove(name).map(|_| format!("microvm.{name}"));
    };
    let (index, rest) = rest.split_once(']')?;
    let index: usize = index.parse().ok()?;
    keys.get_mut(list)?.as_array_mut().filter(|items| index < items.len())?.remove(index);
    let earlier = removed.iter().rev().filter(|(key, _)| key == list);
    let item =
        format!("{list}[{}]", earlier.fold(index, |index, (_, gone)| index + usize::from(*gone <= index)));
    removed.push((list.to_owned(), index));
    *key = format!("{item}{rest}");
    Some(format!("microvm.{item}"))
}
