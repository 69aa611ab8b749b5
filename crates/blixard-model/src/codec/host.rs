//! The settings that a host reports among its labels and its shared directories.

use std::collections::BTreeMap;

use crate::definition::{Account, Constraint, ConstraintOperator, LABEL_LAN};

use crate::HostSettings;

/// Followed by a LAN's name. A host's label has its interface.
pub const LABEL_LANS: &str = "blixard/lan.";
const MEMORY: &str = "blixard/memory-mib";
const BRIDGE: &str = "blixard/bridge";
/// Has `USER:GROUP,…`, unless that is [`DEFAULT_ACCOUNTS`].
const ACCOUNTS: &str = "blixard/accounts";
const DEFAULT_ACCOUNTS: &str = "microvm:kvm";

/// Whether a node's label encodes a setting. Text output hides such labels, and JSON keeps them.
pub fn is_reserved(key: &str) -> bool {
    [LABEL_LAN, MEMORY, BRIDGE, ACCOUNTS].contains(&key) || key.starts_with(LABEL_LANS)
}

impl HostSettings {
    pub fn decode(labels: &BTreeMap<String, String>) -> Self {
        let lans = labels
            .iter()
            .filter_map(|(key, link)| Some((key.strip_prefix(LABEL_LANS)?.to_owned(), link.clone())));
        let accounts =
            labels.get(ACCOUNTS).map_or(DEFAULT_ACCOUNTS, String::as_str).split(',').filter_map(|account| {
                let (user, group) = account.split_once(':')?;
                Some(Account { user: user.to_owned(), group: group.to_owned() })
            });
        Self {
            lan: labels.get(LABEL_LAN).cloned(),
            lans: lans.collect(),
            bridge: labels.get(BRIDGE).cloned(),
            installed_memory_mib: labels.get(MEMORY).and_then(|text| text.parse().ok()),
            accounts: accounts.collect(),
        }
    }

    /// The labels that the host adds to those of its operator.
    pub fn encode(self) -> BTreeMap<String, String> {
        let Self { lan, lans, bridge, installed_memory_mib, accounts } = self;
        let accounts: Vec<_> =
            accounts.iter().map(|Account { user, group }| format!("{user}:{group}")).collect();
        let settings = [
            (LABEL_LAN, lan),
            (BRIDGE, bridge),
            (MEMORY, installed_memory_mib.map(|size| size.to_string())),
            (ACCOUNTS, (accounts != [DEFAULT_ACCOUNTS]).then(|| accounts.join(","))),
        ];
        let settings = settings.into_iter().filter_map(|(key, value)| Some((key.to_owned(), value?)));
        lans.into_iter().map(|(name, link)| (format!("{LABEL_LANS}{name}"), link)).chain(settings).collect()
    }
}

/// The constraint that a host meets if it has this LAN.
pub fn lan_constraint(lan: &str) -> Constraint {
    Constraint {
        label: format!("{LABEL_LANS}{lan}"),
        operator: ConstraintOperator::Exists,
        values: Vec::new(),
    }
}

/// The LAN of a [`lan_constraint`], from its text in a stored refusal.
pub fn constrained_lan(constraint: &str) -> Option<&str> {
    constraint.strip_prefix("label ")?.strip_circumfix(LABEL_LANS, " exists")
}

/// The entry among a host's shared directories that stands for one of its `image_directories`.
pub fn encode_image_directory(path: &str) -> String {
    format!("{path}/")
}

/// The reverse of [`encode_image_directory`]. `None` for the entry of a share.
pub fn decode_image_directory(entry: &str) -> Option<&str> {
    entry.strip_suffix('/')
}

/// Whether an entry among a host's shared directories is an image directory that contains `image`.
pub fn is_image_directory_of(entry: &str, image: &str) -> bool {
    entry.ends_with('/') && image.starts_with(entry)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn settings_keep_their_released_labels() {
        let labels = json!({
            "blixard/lan": "eno1", "blixard/lan.home": "eno2", "blixard/bridge": "br0",
            "blixard/memory-mib": "4096", "blixard/accounts": "a:b,c:d",
        });
        let settings = HostSettings::decode(&serde_json::from_value(labels.clone()).unwrap());
        assert_eq!(settings.installed_memory_mib, Some(4096));
        assert_eq!(settings.accounts[1].group, "d");
        assert_eq!(json!(settings.encode()), labels);
        assert_eq!(HostSettings::decode(&BTreeMap::new()).encode(), BTreeMap::new());
    }

    #[test]
    fn refusal_names_the_missing_lan() {
        assert_eq!(constrained_lan(&lan_constraint("home").to_string()), Some("home"));
        assert_eq!(constrained_lan("label zone exists"), None);
    }
}
