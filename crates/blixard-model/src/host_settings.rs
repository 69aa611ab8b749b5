//! The parts of a host's configuration that it reports beside its capacity and its policy.

use std::collections::BTreeMap;

use crate::definition::Account;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HostSettings {
    /// The interface in `network.lan`.
    pub lan: Option<String>,
    /// The interface of each LAN in `network.lans`.
    pub lans: BTreeMap<String, String>,
    pub bridge: Option<String>,
    /// Set only if the host has a memory reserve, or overcommits.
    pub installed_memory_mib: Option<u64>,
    /// The accounts that a VM may name.
    pub accounts: Vec<Account>,
}
