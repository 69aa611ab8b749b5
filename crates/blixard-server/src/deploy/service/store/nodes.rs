//! Runs garbage collection on many nodes concurrently, so that an unresponsive node does not delay the others.

use std::time::Duration;

use blixard_api::v1::store_service_client::StoreServiceClient;
use blixard_api::v1::{CollectStoreRequest, CollectStoreResponse, StoreGarbage};
use blixard_core::model::Node;
use blixard_model::NodeId;
use futures_util::future::join_all;
use tonic::{Request, Status};

use super::{ClusterStores, Scope};
use crate::cluster::service::find;
use crate::status;

/// Timeout for one node's garbage collection. It is long, because garbage collection reads the whole store. A dead node
/// is detected earlier by its connection.
const GC_TIMEOUT: Duration = Duration::from_mins(25);

impl ClusterStores {
    /// The node with the given name or ID, or all nodes if `wanted` is empty.
    pub(super) fn chosen(&self, wanted: &str) -> Result<Vec<(NodeId, String)>, Status> {
        self.server.state.read(|state| {
            let only = (!wanted.is_empty()).then(|| find(state, wanted)).transpose()?;
            let is_chosen = |(id, _): &(&NodeId, &Node)| only.is_none_or(|only| **id == only);
            let nodes = state.nodes.iter().filter(is_chosen);
            Ok(nodes.map(|(id, node)| (*id, node.name.to_string())).collect())
        })
    }

    /// Runs garbage collection on these nodes. Returns one result per node, in the given order.
    pub(super) async fn collect_on(
        &self,
        nodes: Vec<(NodeId, String)>,
        request: &CollectStoreRequest,
        scope: Scope,
    ) -> Vec<StoreGarbage> {
        let on_each = nodes.into_iter().map(|(node, name)| async move {
            let result =
                tokio::time::timeout(GC_TIMEOUT, self.collect_at(node, request.clone(), scope)).await;
            row(name, result.unwrap_or_else(|_| Err(timed_out())))
        });
        join_all(on_each).await
    }

    async fn collect_at(
        &self,
        node: NodeId,
        request: CollectStoreRequest,
        scope: Scope,
    ) -> Result<CollectStoreResponse, Status> {
        if node == self.server.node {
            return self.store.collect(request, scope).await;
        }
        let mut client = StoreServiceClient::new(self.server.peers.channel(node).await?);
        let mut request = Request::new(request);
        request.set_timeout(GC_TIMEOUT);
        let response = match scope {
            Scope::WholeStore => client.collect_store(request).await,
            Scope::OnlyBlixard => client.collect_own_store(request).await,
        };
        response.map(tonic::Response::into_inner)
    }
}

fn row(node: String, collected: Result<CollectStoreResponse, Status>) -> StoreGarbage {
    match collected {
        Ok(CollectStoreResponse { paths, bytes, roots_left, uncounted, kept_bytes, free_bytes }) => {
            StoreGarbage {
                node,
                paths,
                bytes,
                roots_left,
                failed: String::new(),
                uncounted,
                kept_bytes,
                free_bytes,
            }
        }
        Err(status) => {
            let failed = status::first_line(&status);
            tracing::warn!(node, failed, "garbage collection failed on a node");
            StoreGarbage { node, failed, ..StoreGarbage::default() }
        }
    }
}

fn timed_out() -> Status {
    Status::deadline_exceeded(format!("no response within {} min", GC_TIMEOUT.as_secs() / 60))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_node_gets_row_with_reason() {
        let failed = row("b".to_owned(), Err(Status::unavailable("it is gone\nand more")));
        assert_eq!((failed.node.as_str(), failed.failed.as_str(), failed.paths), ("b", "it is gone", 0));
        let done =
            CollectStoreResponse { paths: 3, bytes: 9, roots_left: 1, ..CollectStoreResponse::default() };
        let row = row("a".to_owned(), Ok(done));
        assert_eq!((row.paths, row.bytes, row.roots_left, row.failed.as_str()), (3, 9, 1, ""));
    }
}
