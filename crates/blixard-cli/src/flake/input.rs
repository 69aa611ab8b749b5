//! The inputs that a lock file lists.

use std::collections::BTreeSet;
use std::path::PathBuf;

use blixard_model::{Sha256Hash, StorePath, nix_string};
use serde_json::{Map, Value};

/// Keys of a lock entry that describe the tree without being needed to fetch it. The NAR hash alone verifies the result.
const DESCRIPTIVE_KEYS: [&str; 5] = ["dir", "lastModified", "revCount", "dirtyRev", "dirtyShortRev"];

/// A locked flake input that has its own store path.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Input {
    /// The input's key in `flake.lock`.
    pub(crate) name: String,
    pub(crate) path: StorePath,
    pub(crate) nar_hash: Sha256Hash,
    /// Whether the flake input is a path on this machine, which the builder can never fetch.
    pub(crate) is_local: bool,
    /// The directory that Nix copies whole, for an input of the type `path`.
    pub(super) directory: Option<PathBuf>,
    /// A Nix expression that fetches the flake input.
    pub(super) fetch: String,
}

/// The inputs of a lock file, one for each store path.
pub(super) fn inputs(locks: &Value) -> Vec<Input> {
    let nodes = locks.get("nodes").and_then(Value::as_object).into_iter().flatten();
    let mut paths = BTreeSet::new();
    let inputs = nodes.filter_map(|(name, node)| input(name, node));
    inputs.filter(|input| paths.insert(input.path.clone())).collect()
}

fn input(name: &str, node: &Value) -> Option<Input> {
    // A flake input with a relative path is part of its parent flake's source tree.
    if node.get("parent").is_some() {
        return None;
    }
    let locked = node.get("locked")?.as_object()?;
    let text = |key: &str| locked.get(key).and_then(Value::as_str);
    let nar_hash: Sha256Hash = text("narHash")?.parse().ok()?;
    let is_local = match text("type")? {
        "path" => text("path")?.starts_with('/'),
        _ => text("url").is_some_and(|url| url.starts_with("file:")),
    };
    let directory = if is_local { text("path").map(PathBuf::from) } else { None };
    let path = StorePath::of_source(nar_hash).ok()?;
    Some(Input {
        name: name.to_owned(),
        path,
        nar_hash,
        is_local,
        directory,
        fetch: fetch_expression(locked),
    })
}

/// The `locked` entries that lack a NAR hash. Determinate Nix writes such entries with `lazy-locks`.
pub(super) fn entries_without_hash(locks: &mut Value) -> Vec<&mut Map<String, Value>> {
    let nodes = locks.get_mut("nodes").and_then(Value::as_object_mut).into_iter().flat_map(Map::values_mut);
    let own_trees = nodes.filter(|node| node.get("parent").is_none());
    let entries = own_trees.filter_map(|node| node.get_mut("locked")?.as_object_mut());
    entries.filter(|locked| !locked.contains_key("narHash")).collect()
}

/// The call of `builtins.fetchTree` for a `locked` entry.
pub(super) fn fetch_expression(locked: &Map<String, Value>) -> String {
    let mut tree = locked.clone();
    tree.retain(|key, _| !DESCRIPTIVE_KEYS.contains(&key.as_str()) && !key.starts_with("__"));
    format!("(builtins.fetchTree (builtins.fromJSON {}))", nix_string(&Value::Object(tree).to_string()))
}
