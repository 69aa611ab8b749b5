//! What a policy says about nodes: the names that carry rights, and the labels that a node cannot choose itself.

use std::collections::{BTreeMap, BTreeSet};

use blixard_model::NodeName;
use blixard_model::definition::LABEL_PREFIX;
use serde::{Deserialize, Serialize};

use super::{Policy, PolicyError};

/// A declared node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default, expecting = "an attribute set")]
pub struct NodePolicy {
    pub labels: BTreeMap<String, String>,
}

/// The most label keys that a policy may fix. Every node's record lists them.
const FIXED_KEYS_MAX: usize = 32;
/// The longest key or value of a fixed label, in bytes.
const LABEL_MAX_BYTES: usize = 253;

impl Policy {
    /// Whether a node needs an admin's approval to take this name, because logins or labels come with it.
    pub fn reserves(&self, name: &NodeName) -> bool {
        let mut logins = self.users.iter().flat_map(|(user_name, user)| user.logins_of(user_name));
        self.nodes.contains_key(name)
            || logins.any(|login| login.split_once('@').is_some_and(|(_, node)| node == name.as_str()))
    }

    /// Whether a node may change its own name. Leaving a declared name would shed its labels.
    pub fn allows_rename(&self, from: &NodeName, to: &NodeName) -> bool {
        from == to || !(self.reserves(to) || self.nodes.contains_key(from))
    }

    /// Every key that the policy sets on any node, with its value on this one.
    pub fn fixed_labels(&self, name: &NodeName) -> BTreeMap<String, Option<String>> {
        let value = |key: &String| self.nodes.get(name)?.labels.get(key).cloned();
        self.fixed_keys().into_iter().map(|key| (key.clone(), value(key))).collect()
    }

    fn fixed_keys(&self) -> BTreeSet<&String> {
        self.nodes.values().flat_map(|node| node.labels.keys()).collect()
    }

    pub(super) fn validate_nodes(&self) -> Result<(), PolicyError> {
        let keys = self.fixed_keys().len();
        if keys > FIXED_KEYS_MAX {
            return Err(PolicyError::at(
                "nodes",
                format!("the labels have {keys} keys; the limit is {FIXED_KEYS_MAX}"),
            ));
        }
        let is_plain = |text: &str| text.len() <= LABEL_MAX_BYTES && !text.contains(char::is_control);
        for (name, node) in &self.nodes {
            let invalid = |problem: String| Err(PolicyError::at(&format!("nodes.{name}.labels"), problem));
            for (key, value) in &node.labels {
                if key.is_empty() || !is_plain(key) || !is_plain(value) {
                    return invalid(format!(
                        "a key must not be empty, and keys and values have at most {LABEL_MAX_BYTES} bytes and no control characters"
                    ));
                }
                if key.starts_with(LABEL_PREFIX) {
                    return invalid(format!(
                        "Blixard sets the label {key} itself; choose a key without `blixard/`"
                    ));
                }
            }
        }
        Ok(())
    }
}
