//! Prometheus HTTP service discovery. The nodes' metrics ports are not replicated, so all are assumed to be equal.

use std::net::SocketAddr;
use std::sync::Arc;

use blixard_core::cluster::directory::{Directory, Listed};
use blixard_core::model::Role;
use blixard_model::{NodeAddress, NodeId};
use serde_json::{Value, json};
use tonic::codegen::http::uri::Authority;

/// Returns the nodes that this node knows, without contacting another.
pub type ListNodes = Arc<dyn Fn() -> Directory + Send + Sync>;

pub struct Targets {
    pub here: NodeId,
    /// This node's `metrics.listen`.
    pub listen: SocketAddr,
    pub nodes: ListNodes,
}

impl Targets {
    /// `requested` is the request's `Host` header. Returns `None` while no node is known.
    pub(crate) fn json(&self, requested: Option<&Authority>) -> Option<Value> {
        let nodes = (self.nodes)().nodes;
        let group = |(&id, node): (&NodeId, &Listed)| {
            let is_server = node.roles.contains(&Role::Server).to_string();
            json!({
                "targets": [self.target(id, node, requested)],
                "labels": { "instance": node.name.as_str(), "__meta_blixard_server": is_server },
            })
        };
        (!nodes.is_empty()).then(|| nodes.iter().map(group).collect())
    }

    fn target(&self, id: NodeId, node: &Listed, requested: Option<&Authority>) -> String {
        if id == self.here {
            let ip = self.listen.ip();
            if let Some(requested) = requested
                && (node.address.is_none() || ip.is_loopback())
            {
                return requested.to_string();
            }
            if !ip.is_unspecified() {
                return self.listen.to_string();
            }
        }
        let (host, port) =
            (node.address.as_ref().map_or(node.name.as_str(), NodeAddress::host), self.listen.port());
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}
