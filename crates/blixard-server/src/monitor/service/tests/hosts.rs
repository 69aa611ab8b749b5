//! Tests of the calls to other nodes: probes and measurements.

use std::time::Duration;

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_api::v1::host_monitoring_service_client::HostMonitoringServiceClient;
use blixard_api::v1::host_monitoring_service_server::{HostMonitoringService, HostMonitoringServiceServer};
use blixard_api::v1::{HostUsageRequest, HostUsageResponse, UsageSample};
use blixard_core::model::Role;
use blixard_core::time::BootMillis;
use tonic::service::Routes;
use tonic::transport::Channel;

use super::*;
use crate::monitor::liveness::{Liveness, PROBES_MAX, Round};
use crate::tests::{register, serve};

/// n2 refuses connections. n3 is behind this channel, and never responds without one.
pub(super) struct Hosts(pub(super) Option<Channel>);

#[async_trait]
impl ConsoleAccess for Hosts {
    async fn of(&self, _: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        std::future::pending().await
    }

    async fn monitoring_of(&self, node: NodeId) -> Result<HostMonitoringServiceClient<Channel>, Status> {
        match (node, &self.0) {
            (NodeId(2), _) => Err(Status::unavailable("connection refused")),
            (_, Some(channel)) => Ok(HostMonitoringServiceClient::new(channel.clone())),
            (_, None) => std::future::pending().await,
        }
    }
}

/// A host that also reports VMs that are not placed on it.
struct Meter;

#[tonic::async_trait]
impl HostMonitoringService for Meter {
    async fn usage(&self, _: Request<HostUsageRequest>) -> Reply<HostUsageResponse> {
        let vms = ["blog/web", "shop/db", "shop/deleted"].map(|vm| (vm.to_owned(), UsageSample::default()));
        let volume =
            |name: &str| blixard_api::v1::VolumeUsage { volume: name.to_owned(), ..Default::default() };
        let volumes = vec![volume("blog/web:data"), volume("shop/db:data")];
        Ok(Response::new(HostUsageResponse {
            host: Some(UsageSample::default()),
            vms: vms.into(),
            volumes,
            ..HostUsageResponse::default()
        }))
    }

    async fn history(&self, _: Request<UsageHistoryRequest>) -> Reply<UsageHistory> {
        Ok(Response::new(UsageHistory { samples: vec![UsageSample::default()] }))
    }
}

#[tokio::test]
async fn measurements_come_only_from_the_host_of_a_vm() {
    let (channel, _serving) = serve(Routes::new(HostMonitoringServiceServer::new(Meter))).await;
    let inputs = Inputs::of(&two_tenants());
    let hosts = Hosts(Some(channel));
    let usage = usage::measure(&hosts, usage::rows(&inputs.view(), &UsageRequest::default()).unwrap()).await;
    let vms: Vec<_> =
        usage.vms.iter().map(|vm| (vm.vm.as_str(), vm.sample.is_some(), vm.volumes.len())).collect();
    assert_eq!(vms, [("blog/web", false, 0), ("shop/db", true, 1)]);
    for (vm, expected) in [("shop/db", Ok(1)), ("blog/web", Err(Code::Unavailable))] {
        let vm = vm.parse().unwrap();
        let host = usage::host_of(&inputs.view(), &vm).unwrap().unwrap();
        let history = usage::history(&hosts, &host, &vm).await;
        assert_eq!(history.map(|history| history.samples.len()).map_err(|status| status.code()), expected);
    }
}

#[tokio::test(start_paused = true)]
async fn failing_or_dead_host_is_a_row_with_an_error() {
    let mut inputs = Inputs::of(&two_tenants());
    let errors = async |inputs: &Inputs, nodes: &[&str]| {
        let request =
            UsageRequest { nodes: nodes.iter().map(ToString::to_string).collect(), tenant: String::new() };
        let usage = usage::measure(&Hosts(None), usage::rows(&inputs.view(), &request).unwrap()).await;
        usage.nodes.into_iter().map(|node| node.error).collect::<Vec<_>>()
    };
    assert_eq!(errors(&inputs, &[]).await, ["connection refused", "the host did not respond within 2 s"]);
    inputs.observed.silent.insert(NodeId(3));
    assert_eq!(errors(&inputs, &["n1", "n3"]).await, ["the node is not a host", "the host is down"]);
}

#[tokio::test(start_paused = true)]
async fn health_without_quorum_names_the_dead_server_within_a_second() {
    let bench = two_tenants();
    bench.log.append(register(7, Role::Server));
    bench.log.led_by(None, 2).await;
    let api = MonitoringApi::new(bench.server.clone(), Arc::new(Hosts(None)));
    let read = || api.read(Caller::unrestricted(), |view| Ok(health_of(view)));
    let both = async { tokio::try_join!(read(), read()) };
    let (health, _) = tokio::time::timeout(Duration::from_millis(1100), both).await.unwrap().unwrap();
    let summaries: Vec<_> = health.problems.iter().map(|problem| problem.summary.as_str()).collect();
    assert!(summaries[0].starts_with("no quorum: the cluster has no leader; start n7"), "{summaries:?}");
    assert_eq!(summaries[1..], ["does not respond"]);
    assert_eq!(health.nodes_down, 1);
}

#[tokio::test]
async fn silence_needs_evidence_and_ends_with_any_contact() {
    let state = Inputs::of(&two_tenants()).state;
    let mut liveness = Liveness::default();
    liveness.record_heartbeat(NodeId(2), BootMillis(0));
    liveness.record_heartbeat(NodeId(3), BootMillis(0));
    let mut silent = |at, has_heartbeats, probes: &[(u64, bool)]| {
        let probes = probes.iter().map(|&(node, responded)| (NodeId(node), responded)).collect();
        liveness.record_round(&state, &Round { started: BootMillis(at), probes, has_heartbeats });
        liveness.silent().iter().map(|node| node.0).collect::<Vec<_>>()
    };
    assert!(silent(3000, true, &[(2, false)]).is_empty(), "the heartbeats are recent");
    assert_eq!(silent(4000, false, &[(2, false)]), [2], "no heartbeat is due without a leader");
    assert_eq!(silent(5000, false, &[]), [2]);
    assert_eq!(silent(6000, true, &[(2, true)]), [3]);
}

#[tokio::test]
async fn suspects_take_turns() {
    let mut state = Inputs::of(&two_tenants()).state;
    let mut liveness = Liveness::default();
    let mut host = state.nodes[&NodeId(2)].clone();
    host.address = Some("127.0.0.1:7440".parse().unwrap());
    state.nodes.extend((100..200).map(|id| (NodeId(id), host.clone())));
    let started = BootMillis(1);
    let mut sizes = Vec::new();
    for _ in 0..2 {
        let suspects = liveness.suspects(&state, started);
        sizes.push(suspects.len());
        let probes = suspects.into_iter().map(|node| (node, false)).collect();
        liveness.record_round(&state, &Round { started, probes, has_heartbeats: false });
    }
    assert_eq!((sizes, liveness.silent().len()), (vec![PROBES_MAX; 2], 100));
}
