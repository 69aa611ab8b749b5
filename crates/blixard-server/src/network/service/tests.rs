//! Tests the network map's streams and the checks of `Enable`. Time is paused.

use blixard_api::hint::hint_of;
use blixard_api::v1::NetworkMapChange;
use blixard_convert::decode_map_change;
use blixard_core::network::map::MapChange;
use futures_util::{FutureExt as _, StreamExt as _};
use tonic::Code;

use super::feed::{CHANGES_QUEUED, MapFeed};
use super::*;
use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN, settle};
use crate::service::ResponseStream;
use crate::tests::NoHosts;

fn announce(bench: &Bench, node: u64, port: u16) {
    let key = format!("{node:A>42}A=");
    bench.log.append(Command::Network(NetworkCommand::AnnounceTunnel { node: NodeId(node), key, port }));
}

async fn next(stream: &mut ResponseStream<NetworkMapChange>) -> MapChange {
    decode_map_change(stream.next().await.unwrap().unwrap()).unwrap()
}

async fn wait_for_publication() {
    for _ in 0..30 {
        tokio::time::advance(Duration::from_millis(1)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn watchers_get_whole_map_then_only_change() {
    let bench = Bench::elected(None);
    let feed = MapFeed::default();
    let mut streams = [feed.watch(&bench.server), feed.watch(&bench.server)];
    let mut map = bench.server.state.read(NetworkMap::of);
    for stream in &mut streams {
        assert_eq!(next(stream).await, map.whole());
    }

    announce(&bench, HOST, 7441);
    settle().await;
    announce(&bench, HOST, 7442);

    let change = next(&mut streams[0]).await;
    assert_eq!(next(&mut streams[1]).await, change);
    assert!(!change.whole);
    assert_eq!(change.nodes.keys().collect::<Vec<_>>(), [&NodeId(HOST)]);
    map.apply(&change);
    assert_eq!(map, bench.server.state.read(NetworkMap::of), "both commands arrive as one change");
    assert_eq!(next(&mut feed.watch(&bench.server)).await, map.whole());
}

#[tokio::test(start_paused = true)]
async fn large_cluster_gets_its_first_change_at_once_and_the_next_later() {
    let bench = Bench::elected(None);
    let feed = MapFeed::default();
    let mut streams: Vec<_> = (0..30).map(|_| feed.watch(&bench.server)).collect();
    for stream in &mut streams {
        next(stream).await;
    }
    for (port, delays) in [(7441, 0..50), (7442, 250..350)] {
        let announced = tokio::time::Instant::now();
        announce(&bench, HOST, port);
        streams[0].next().await.unwrap().unwrap();
        assert!(delays.contains(&announced.elapsed().as_millis()), "{:?}", announced.elapsed());
    }
}

#[tokio::test(start_paused = true)]
async fn unrelated_command_sends_nothing() {
    let bench = Bench::elected(None);
    let mut stream = MapFeed::default().watch(&bench.server);
    next(&mut stream).await;
    bench.deployed("without-network", 64);
    wait_for_publication().await;
    assert!(stream.next().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn lagging_watcher_gets_whole_map_again() {
    let bench = Bench::elected(None);
    let mut stream = MapFeed::default().watch(&bench.server);
    next(&mut stream).await;
    for port in (20_000..).take(CHANGES_QUEUED + 1) {
        announce(&bench, HOST, port);
        wait_for_publication().await;
    }
    assert_eq!(next(&mut stream).await, bench.server.state.read(NetworkMap::of).whole());
    assert!(stream.next().now_or_never().is_none());
}

#[tokio::test(start_paused = true)]
async fn stream_ends_with_leadership() {
    let bench = Bench::elected(None);
    let feed = MapFeed::default();
    let mut stream = feed.watch(&bench.server);
    next(&mut stream).await;
    bench.log.led_by(Some(7), 2).await;
    announce(&bench, HOST, 7441);
    assert_eq!(stream.next().await.unwrap().unwrap_err().code(), Code::Unavailable);

    bench.log.led_by(Some(1), 3).await;
    assert!(next(&mut feed.watch(&bench.server)).await.whole);
}

#[tokio::test(start_paused = true)]
async fn tracker_stops_with_last_stream() {
    let bench = Bench::elected(None);
    let feed = MapFeed::default();
    let first = feed.watch(&bench.server);
    let second = feed.watch(&bench.server);
    drop(first);
    assert!(feed.is_running());
    drop(second);
    assert!(!feed.is_running());
}

fn host_with(routes: &[&str]) -> [Inspection; 1] {
    let routes = routes.iter().map(|&route| route.to_owned()).collect();
    let result = Ok(InspectNetworkResponse { routes, ..InspectNetworkResponse::default() });
    [Inspection { host: "n2".to_owned(), result }]
}

#[test]
fn overlap_refusal_names_host_route_and_free_range() {
    let hosts = host_with(&["192.168.1.0/24", "10.213.4.0/24", "10.214.0.0/15"]);
    let refused = check_overlap(AddressRange::DEFAULT, &hosts).unwrap_err();
    assert_eq!(refused.code(), Code::FailedPrecondition);
    assert_eq!(refused.message(), "the range 10.213.0.0/16 overlaps the route 10.213.4.0/24 of host n2");
    assert!(hint_of(&refused).unwrap().contains("--range 10.216.0.0/16`"));

    let refused = check_overlap(AddressRange::DEFAULT, &host_with(&["10.0.0.0/8"])).unwrap_err();
    assert!(hint_of(&refused).unwrap().contains("--range 172.16.0.0/16`"));
}

#[test]
fn split_default_route_is_no_overlap() {
    check_overlap(AddressRange::DEFAULT, &host_with(&["0.0.0.0/1", "128.0.0.0/1"])).unwrap();
}

fn api(bench: &Bench) -> NetworkApi {
    NetworkApi { server: bench.server.clone(), hosts: Arc::new(NoHosts), acme: None }
}

#[tokio::test(start_paused = true)]
async fn enable_lists_unchecked_hosts() {
    let bench = Bench::leading().await;
    let mut api = api(&bench);
    api.server.consensus = bench.log.clone();
    let request = EnableNetworkRequest { request_id: vec![9; 16].into(), range: "10.99.0.0/24".to_owned() };

    let (response, ()) = tokio::join!(api.enable(Request::new(request)), bench.log.end_round(Ok(())));

    let response = response.unwrap().into_inner();
    assert!(response.changed);
    assert_eq!(response.unchecked_hosts, ["n2", "n3"]);
    assert_eq!(bench.server.state.read(|state| state.network.range), "10.99.0.0/24".parse().ok());
}

#[tokio::test(start_paused = true)]
async fn check_reports_hosts_that_do_not_respond() {
    let bench = Bench::elected(None);
    let response = api(&bench).check(Request::new(CheckNetworkRequest {})).await.unwrap().into_inner();
    let problems: Vec<_> =
        response.hosts.into_iter().flat_map(|host| host.result.unwrap().problems).collect();
    assert!(problems.len() == 2 && problems[1].ends_with("Run `blixard doctor` on n3."), "{problems:?}");
}

#[tokio::test(start_paused = true)]
async fn status_counts_tunnel_addresses() {
    let bench = Bench::elected(None);
    announce(&bench, OPEN, 7441);
    let status = status_view(&bench.server.state.read(NetworkMap::of));
    assert_eq!((status.addresses_used, status.addresses_total), (1, 65_533));
    assert_eq!(status.hosts.iter().map(|host| host.port).collect::<Vec<_>>(), [7441, 0]);
}

/// Gives the VM `web` three domains: with a DNS challenge, an HTTP challenge and a supplied certificate.
fn with_domains(bench: &Bench) {
    use blixard_core::access::state::Policy;
    use blixard_core::model::command::{AccessCommand, SecretCommand};

    let policy = r#"{"ingress": {"acme": {"email": "a@b.test", "acceptTerms": true},
        "certificates": {"dns.test": {"dnsProvider": "slow"}, "own.test": {"secret": "pem"}}}}"#;
    let policy = Box::new(Policy::parse(policy).unwrap());
    bench.log.append(Command::Access(AccessCommand::ApplyPolicy { policy }));
    let key = blixard_pki::ClusterKey::generate().unwrap();
    bench.server.keyring.files().save_cluster_key(&key).unwrap();
    bench.log.append(Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() }));
    let domains = ["dns.test", "http.test", "own.test"].map(|name| name.parse().unwrap()).into();
    let routes =
        [("http".to_owned(), blixard_model::settings::Route { domains, ..Default::default() })].into();
    bench.deployed_routed("web", blixard_model::Definition::minimal(1, 64), routes);
}

#[tokio::test(start_paused = true)]
async fn hung_dns_order_delays_no_other_domain_and_no_challenge_goes_out_without_a_proxy() {
    let bench = Bench::leading().await;
    with_domains(&bench);
    let server = Server { consensus: bench.log.clone(), ..bench.server.clone() };
    let client = Arc::new(blixard_fakes::ingress::HungAcmeClient::default());
    let duties = crate::ingress::leader::duties(&(Arc::new(NoHosts) as _), &(client.clone() as _));
    let duty = crate::leader::duties::run(server, duties);
    let _ = tokio::time::timeout(Duration::from_secs(1), duty).await;

    assert_eq!(client.ordered(), ["dns.test".parse().unwrap()]);
    let errors: Vec<_> = bench
        .server
        .state
        .read(|state| state.ingress.certificates.values().map(|record| record.error.clone()).collect());
    let [None, Some(http), Some(supplied)] = errors.as_slice() else { panic!("{errors:?}") };
    assert!(
        http.starts_with("no ingress host serves port 80") && supplied.contains("secret set default/pem"),
        "{errors:?}"
    );
}

#[tokio::test(start_paused = true)]
async fn only_a_listed_node_gets_certificates() {
    let bench = Bench::elected(None);
    let names = ["a.test".to_owned()];
    let refused = ingress::certificates_for(&bench.server, NodeId(HOST), &names).await.unwrap_err();
    assert_eq!(refused.code(), Code::PermissionDenied);
    assert!(ingress::certificates_for(&bench.server, bench.server.node, &names).await.unwrap().is_empty());
}
