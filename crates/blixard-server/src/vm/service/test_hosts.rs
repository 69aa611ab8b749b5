//! Console services with fixed lines, for tests.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use blixard_api::v1::{LogLine, LogsRequest, StateDirRequest, StateDirResponse};
use blixard_model::NodeId;
use futures_util::{StreamExt as _, stream};
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};

use super::{ConsoleAccess, Reply, ResponseStream, VmApi};
use crate::fencing::leader::tests::bench::Bench;
use crate::tests::{Serving, serve};

/// The time of the one new line that a followed console produces.
pub(super) const LIVE_MS: u64 = 99;

/// Fake console services of several hosts. A host that was not added never responds.
#[derive(Default)]
pub(super) struct TestHosts {
    channels: BTreeMap<NodeId, Channel>,
    servers: Vec<Serving>,
}

impl TestHosts {
    /// Adds a host that has one console line at each of these times.
    pub(super) async fn with(mut self, node: u64, times_ms: &[u64]) -> Self {
        let (channel, serving) =
            serve(Routes::new(ConsoleServiceServer::new(Console(times_ms.to_vec())))).await;
        self.servers.push(serving);
        self.channels.insert(NodeId(node), channel);
        self
    }

    pub(super) fn api(self, bench: &Bench) -> VmApi {
        VmApi { server: bench.server.clone(), hosts: Arc::new(self) }
    }
}

#[async_trait]
impl ConsoleAccess for TestHosts {
    async fn of(&self, node: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        match self.channels.get(&node) {
            Some(channel) => Ok(ConsoleServiceClient::new(channel.clone())),
            None => std::future::pending().await,
        }
    }
}

struct Console(Vec<u64>);

#[tonic::async_trait]
impl ConsoleService for Console {
    type LinesStream = ResponseStream<LogLine>;

    async fn lines(&self, request: Request<LogsRequest>) -> Reply<Self::LinesStream> {
        let request = request.into_inner();
        let first = request.tail.map_or(0, |tail| self.0.len().saturating_sub(tail as usize));
        let mut times = self.0[first..].to_vec();
        times.retain(|&at_ms| Some(at_ms) >= request.since_ms);
        times.extend(request.follow.then_some(LIVE_MS));
        let lines = stream::iter(times).map(|at_ms| Ok(LogLine { at_ms, ..LogLine::default() }));
        Ok(Response::new(Box::pin(lines)))
    }

    async fn state_dir(&self, request: Request<StateDirRequest>) -> Reply<StateDirResponse> {
        Ok(Response::new(StateDirResponse { path: format!("/srv/vms/{}", request.into_inner().vm) }))
    }
}
