//! `[cluster]`: how nodes reach each other.

use std::collections::BTreeMap;
use std::path::PathBuf;

use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_model::{NodeAddress, NodeName};
use serde::Deserialize;

use super::{InvalidKey, ensure_absolute, invalid};

/// The `[cluster]` table of the configuration file. The default is a single-node cluster that does not listen.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Cluster {
    /// The address on which this node listens for other nodes.
    pub(crate) listen: Option<NodeAddress>,
    /// The address that other nodes connect to. Defaults to `listen`.
    pub(crate) advertise: Option<NodeAddress>,
    /// Overrides the node addresses in the cluster state, by node name. Needed when most servers change address at
    /// once.
    pub(crate) peers: BTreeMap<NodeName, NodeAddress>,
    /// A file with the token for joining a cluster. Ignored once the node has joined.
    pub(crate) join_file: Option<PathBuf>,
    /// The newest state machine version to which an existing cluster may switch.
    pub(crate) hold_version: Option<StateMachineVersion>,
}

impl Cluster {
    /// The address that other nodes connect to. `None` if this node does not listen for other nodes.
    pub(crate) fn address(&self) -> Option<&NodeAddress> {
        self.listen.as_ref().map(|listen| self.advertise.as_ref().unwrap_or(listen))
    }

    pub(super) fn check(&self) -> Result<(), InvalidKey> {
        if self.advertise.is_some() && self.listen.is_none() {
            return invalid("cluster.advertise", "requires `cluster.listen`");
        }
        if let Some(address) = self.address().filter(|address| address.is_unspecified()) {
            let key = if self.advertise.is_some() { "cluster.advertise" } else { "cluster.listen" };
            let reason = format!(
                "other nodes cannot connect to {address}; set cluster.advertise to this node's host name \
                 or IP address and port"
            );
            return invalid(key, reason);
        }
        ensure_absolute("cluster.join_file", self.join_file.as_deref())
    }
}
