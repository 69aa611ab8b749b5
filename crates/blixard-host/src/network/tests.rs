//! Tests of the map follower, with a fake host network and a scripted leader.

use std::net::Ipv4Addr;

use async_trait::async_trait;
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::host_service_server::{HostService, HostServiceServer};
use blixard_api::v1::{AnnounceTunnelResponse, HostMessage, NetworkMapChange, ServerMessage};
use blixard_convert::encode_map_change;
use blixard_core::model::{NodeReport, Tunnel};
use blixard_core::network::map::{MapChange, MapNode, MapVm, Published};
use blixard_fakes::host_network::{FakeHostNetwork, TUNNEL_KEY};
use blixard_model::definition::Protocol;
use blixard_model::network::{AddressRange, TUNNEL_PORT};
use futures_util::stream::BoxStream;
use tokio::sync::{Notify, mpsc};
use tokio::task::JoinSet;
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::Streaming;
use tonic::service::Routes;
use tonic::transport::Channel;

use super::*;
use crate::{AccessError, fixture};

const NODE: NodeId = NodeId(1);

/// The leader's end of one stream of the map.
struct Feed(mpsc::UnboundedSender<Result<NetworkMapChange, Status>>);

impl Feed {
    fn send(&self, change: &MapChange) {
        self.0.send(Ok(encode_map_change(change))).unwrap();
    }
}

/// Passes each call to the test. It rejects every announcement, so only the map can end them.
struct Leader {
    feeds: mpsc::UnboundedSender<Feed>,
    announcements: mpsc::UnboundedSender<AnnounceTunnelRequest>,
}

#[tonic::async_trait]
impl HostService for Leader {
    type AttendStream = BoxStream<'static, Result<ServerMessage, Status>>;
    type WatchNetworkStream = BoxStream<'static, Result<NetworkMapChange, Status>>;

    async fn attend(
        &self,
        _: Request<Streaming<HostMessage>>,
    ) -> Result<Response<Self::AttendStream>, Status> {
        Err(Status::unimplemented("no leases"))
    }

    async fn watch_network(
        &self,
        _: Request<WatchNetworkRequest>,
    ) -> Result<Response<Self::WatchNetworkStream>, Status> {
        let (sender, changes) = mpsc::unbounded_channel();
        self.feeds.send(Feed(sender)).unwrap();
        Ok(Response::new(Box::pin(UnboundedReceiverStream::new(changes))))
    }

    async fn announce_tunnel(
        &self,
        request: Request<AnnounceTunnelRequest>,
    ) -> Result<Response<AnnounceTunnelResponse>, Status> {
        self.announcements.send(request.into_inner()).unwrap();
        Err(Status::unavailable("no quorum"))
    }
}

/// Without a channel, there is no leader.
#[derive(Default)]
struct Servers {
    channel: Option<Channel>,
    moved: Notify,
}

#[async_trait]
impl ServerAccess for Servers {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        let client = self.channel.clone().map(HostServiceClient::new);
        client.ok_or_else(|| AccessError { reason: "no leader".to_owned() })
    }

    async fn moved(&self) {
        self.moved.notified().await;
    }
}

/// A running follower, which stops when this is dropped.
struct Follower {
    network: ClusterNetwork,
    kernel: FakeHostNetwork,
    servers: Arc<Servers>,
    tasks: JoinSet<()>,
}

/// The calls that the leader has received.
struct Calls {
    feeds: mpsc::UnboundedReceiver<Feed>,
    announcements: mpsc::UnboundedReceiver<AnnounceTunnelRequest>,
}

impl Calls {
    async fn next_feed(&mut self) -> Feed {
        soon(self.feeds.recv()).await.unwrap()
    }
}

impl Follower {
    fn start(kernel: FakeHostNetwork, servers: Servers) -> Self {
        let network = ClusterNetwork::new(NODE, None, Arc::new(kernel.clone()), None);
        let (servers, mut tasks) = (Arc::new(servers), JoinSet::new());
        let access: Arc<Servers> = Arc::clone(&servers);
        tasks.spawn(network.clone().run(access));
        Self { network, kernel, servers, tasks }
    }

    /// A restarted daemon that has no leader, on a host with this map.
    async fn without_leader(map: &NetworkMap, failure: Option<&str>) -> Self {
        let kernel = FakeHostNetwork::default();
        kernel.apply(map).await.unwrap();
        kernel.set_failure(failure);
        Self::start(kernel, Servers::default())
    }

    async fn with_leader() -> (Self, Calls) {
        let ((feed_sender, feeds), (announcement_sender, announcements)) =
            (mpsc::unbounded_channel(), mpsc::unbounded_channel());
        let leader = Leader { feeds: feed_sender, announcements: announcement_sender };
        let (mut serving, channel) = fixture::serve(Routes::new(HostServiceServer::new(leader))).await;
        let servers = Servers { channel: Some(channel), ..Servers::default() };
        let mut follower = Self::start(FakeHostNetwork::default(), servers);
        follower.tasks.spawn(async move { serving.join_next().await.unwrap().unwrap() });
        (follower, Calls { feeds, announcements })
    }

    async fn has_applied(&self, map: &NetworkMap) {
        soon(self.kernel.wait_for(|state| state.map.as_ref() == Some(map))).await;
    }

    /// Waits for this many more calls of `apply`.
    async fn applies(&self, times: usize) {
        let attempts = self.kernel.state().attempts + times;
        soon(self.kernel.wait_for(|state| state.attempts >= attempts)).await;
    }

    async fn await_rules(&self, number: u32) -> Result<(), HostNetworkError> {
        let (id, MapVm { address, .. }) = vm(number);
        let attachment = Attachment::Cluster { address, range: AddressRange::DEFAULT };
        self.network.await_rules(&id, &Definition::minimal(1, 64), attachment).await
    }

    async fn problems(&self) -> Vec<String> {
        let request = Request::new(InspectNetworkRequest { probe: false });
        self.network.inspect(request).await.unwrap().into_inner().problems
    }
}

async fn soon<T>(future: impl Future<Output = T>) -> T {
    timeout(Duration::from_secs(30), future).await.expect("timed out")
}

fn vm(number: u32) -> (VmId, MapVm) {
    let address = Ipv4Addr::from_bits(AddressRange::DEFAULT.gateway().to_bits() + number);
    let entry = MapVm {
        instance_of: None,
        is_spare: false,
        details: blixard_core::network::details::VmDetails::default(),
        closed: false,
        served: [].into(),
        limits: [].into(),
        address,
        node: Some(NODE),
        healthy: true,
        allow_from: [].into(),
        published: Vec::new(),
        group: None,
    };
    (format!("vm{number}").parse().unwrap(), entry)
}

/// A map with this many hosts, and these VMs on the first.
fn map(hosts: u64, vms: impl IntoIterator<Item = u32>) -> NetworkMap {
    let node = |id| {
        let name = format!("n{id}").parse().unwrap();
        let report = NodeReport::default();
        (NodeId(id), MapNode { name, endpoint: None, tunnel: None, report, is_stale: false })
    };
    NetworkMap {
        range: Some(AddressRange::DEFAULT),
        nodes: (1..=hosts).map(node).collect(),
        vms: vms.into_iter().map(vm).collect(),
        ..NetworkMap::default()
    }
}

fn with_tunnel(mut map: NetworkMap, port: u16) -> NetworkMap {
    let tunnel = Tunnel { address: Ipv4Addr::new(10, 213, 1, 1), key: TUNNEL_KEY.to_owned(), port };
    map.nodes.get_mut(&NODE).unwrap().tunnel = Some(tunnel);
    map
}

#[tokio::test]
async fn host_applies_whole_map_and_then_changes() {
    let (follower, mut calls) = Follower::with_leader().await;
    let feed = calls.next_feed().await;
    feed.send(&map(1, [1, 2]).whole());
    follower.has_applied(&map(1, [1, 2])).await;
    let vms = [(vm(1).0, None), (vm(3).0, Some(vm(3).1))].into();
    feed.send(&MapChange { range: Some(AddressRange::DEFAULT), vms, ..MapChange::default() });
    follower.has_applied(&map(1, [2, 3])).await;
}

#[tokio::test]
async fn map_stays_in_force_until_new_stream_replaces_it() {
    let (follower, mut calls) = Follower::with_leader().await;
    let feed = calls.next_feed().await;
    feed.send(&map(1, [1]).whole());
    follower.has_applied(&map(1, [1])).await;
    feed.0.send(Err(Status::unavailable("this server is no longer the leader"))).unwrap();
    let feed = calls.next_feed().await;
    assert_eq!(follower.kernel.state().map, Some(map(1, [1])));
    feed.send(&map(1, [2]).whole());
    follower.has_applied(&map(1, [2])).await;
}

#[tokio::test]
async fn leader_change_replaces_silent_stream() {
    let (follower, mut calls) = Follower::with_leader().await;
    let _silent = calls.next_feed().await;
    follower.servers.moved.notify_one();
    calls.next_feed().await.send(&map(1, [1]).whole());
    follower.has_applied(&map(1, [1])).await;
}

#[tokio::test]
async fn map_larger_than_tonic_default_arrives() {
    let (follower, mut calls) = Follower::with_leader().await;
    let mut large = map(1, 1..=2000);
    let port = Published { protocol: Protocol::Udp, publish: 60_000, port: 60_000, prefer_local: false };
    for entry in large.vms.values_mut() {
        entry.published = vec![port; 220];
    }
    let feed = calls.next_feed().await;
    feed.send(&large.whole());
    follower.has_applied(&large).await;
}

#[tokio::test(start_paused = true)]
async fn stored_map_is_repaired_without_leader() {
    let follower = Follower::without_leader(&map(2, [1]), None).await;
    follower.applies(5).await;
    assert_eq!(follower.kernel.state().map, Some(map(2, [1])));
    follower.await_rules(1).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn vm_does_not_start_before_map_covers_it() {
    let follower = Follower::without_leader(&map(1, [1]), None).await;
    let error = follower.await_rules(2).await.unwrap_err();
    assert_eq!(error.0, "the leader has not sent a network map with this VM");
}

#[tokio::test(start_paused = true)]
async fn vm_waits_for_a_busy_host_that_has_its_map() {
    let follower = Follower::without_leader(&map(1, [1]), None).await;
    follower.kernel.set_busy(true);
    let mut start = Box::pin(follower.await_rules(1));
    timeout(Duration::from_mins(1), &mut start).await.unwrap_err();
    follower.kernel.set_busy(false);
    start.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn vm_does_not_start_before_its_outbound_limit_applies() {
    use blixard_model::definition::{Egress, Network};

    let spec = Definition {
        network: Some(Network { egress: Some(Egress::None), ..Network::default() }),
        ..Definition::minimal(1, 64)
    };
    let (id, MapVm { address, .. }) = vm(1);
    for limit in [None, OutboundLimit::of(&spec)] {
        let mut map = map(1, [1]);
        map.vms.get_mut(&id).unwrap().limits.extend(limit.clone());
        let follower = Follower::without_leader(&map, None).await;
        let attachment = Attachment::Cluster { address, range: AddressRange::DEFAULT };
        let started = follower.network.await_rules(&id, &spec, attachment).await;
        assert_eq!(started.is_ok(), limit.is_some());
    }
}

#[tokio::test(start_paused = true)]
async fn proxy_follows_the_stored_map_although_its_certificates_cannot_be_fetched() {
    use blixard_core::network::sites::MapSite;

    let (mut map, name) = (map(1, [1]), "a.test".parse::<blixard_model::Domain>().unwrap());
    let certificate = Some((name.clone(), blixard_model::Sha256Hash([1; 32])));
    let site = MapSite {
        workload: vm(1).0,
        port: "http".into(),
        position: 0,
        clients: [].into(),
        certificate,
        passes_challenges: false,
        needs_https: false,
        routes: Vec::new(),
    };
    map.sites.insert(name, site);
    (map.proxy.revision.0, map.proxy.key_holders) = (7, [NODE].into());
    let kernel = FakeHostNetwork::default();
    kernel.apply(&map).await.unwrap();
    let network =
        ClusterNetwork::new(NODE, None, Arc::new(kernel), Some(Arc::new(blixard_fakes::ingress::FakeProxy)));
    let _ = timeout(Duration::from_secs(1), network.clone().run(Arc::new(Servers::default()))).await;
    let response = network.inspect(Request::new(InspectNetworkRequest { probe: false })).await.unwrap();
    assert_eq!(response.into_inner().proxy_revision, Some(7));
}

#[tokio::test(start_paused = true)]
async fn failed_apply_blocks_starts_until_retry_succeeds() {
    let follower = Follower::without_leader(&map(1, [1]), Some("nft is missing")).await;
    assert_eq!(follower.await_rules(1).await.unwrap_err().0, "nft is missing");
    assert_eq!(follower.problems().await, ["nft is missing"]);
    follower.kernel.set_failure(None);
    follower.applies(1).await;
    follower.await_rules(1).await.unwrap();
    assert_eq!(follower.problems().await, [""; 0]);
}

#[tokio::test]
async fn tunnel_is_announced_until_map_has_its_key_and_port() {
    let (_follower, mut calls) = Follower::with_leader().await;
    let feed = calls.next_feed().await;
    let expected =
        AnnounceTunnelRequest { key: TUNNEL_KEY.to_owned(), port: TUNNEL_PORT.into(), report: None };
    for outdated in [map(2, [1]), map(2, [1, 2]), with_tunnel(map(2, [1]), 9000)] {
        feed.send(&outdated.whole());
        assert_eq!(soon(calls.announcements.recv()).await.as_ref(), Some(&expected));
    }
}

/// Counts attempts to connect, and never completes one.
#[derive(Default)]
struct Counting(watch::Sender<usize>);

#[async_trait]
impl ServerAccess for Counting {
    async fn connect(&self) -> Result<HostServiceClient<Channel>, AccessError> {
        self.0.send_modify(|attempts| *attempts += 1);
        std::future::pending().await
    }
}

/// How often a host with this stored map tries to connect in 30 seconds.
async fn attempts_with(kernel: FakeHostNetwork, stored: &NetworkMap) -> usize {
    kernel.apply(stored).await.unwrap();
    let servers = Arc::new(Counting::default());
    let following = ClusterNetwork::new(NODE, None, Arc::new(kernel), None).run(servers.clone());
    timeout(Duration::from_secs(30), following).await.unwrap_err();
    *servers.0.borrow()
}

#[tokio::test(start_paused = true)]
async fn only_outdated_report_is_sent() {
    let report = NodeReport { addresses: [Ipv4Addr::new(192, 0, 2, 1)].into(), ..NodeReport::default() };
    for (recorded, is_sent) in [(NodeReport::default(), true), (report.clone(), false)] {
        let kernel = FakeHostNetwork::default();
        let mut stored = map(1, [1]);
        stored.nodes.get_mut(&NODE).unwrap().report = recorded;
        kernel.set_report(report.clone());
        assert_eq!(attempts_with(kernel, &stored).await > 1, is_sent);
    }
}

#[tokio::test(start_paused = true)]
async fn only_missing_or_outdated_tunnel_is_announced() {
    for (stored, is_announced) in [
        (map(2, [1]), true),
        (with_tunnel(map(2, [1]), 9000), true),
        (with_tunnel(map(2, [1]), TUNNEL_PORT), false),
        (map(1, [1]), false),
    ] {
        // The stream of the map makes one attempt. The others are announcements, each retried after its timeout.
        let announcements = attempts_with(FakeHostNetwork::default(), &stored).await - 1;
        assert_eq!(announcements.min(2), if is_announced { 2 } else { 0 }, "{stored:?}");
    }
}
