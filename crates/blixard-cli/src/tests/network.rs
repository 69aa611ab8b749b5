//! The network commands with hosts that fail or do not respond, and the ingress's requests.

use blixard_api::v1;
use blixard_api::v1::network_service_server::NetworkService;
use serde_json::json;
use tonic::{Request, Response};

use super::daemon::{Daemon, Reply, Script};

const RANGE: &str = "10.213.0.0/16";

/// The network service of a cluster with the hosts n1 and n2.
#[derive(Clone, Copy)]
pub(super) enum Network {
    Off,
    PortClosed,
    /// It has 40 hosts, of which the last eight do not answer.
    Large,
}

fn domain() -> v1::IngressDomain {
    v1::IngressDomain {
        domain: "a.test".to_owned(),
        url: "https://a.test".to_owned(),
        vm: "shop/web".to_owned(),
        replicas: 2,
        healthy_replicas: 1,
        source: v1::CertificateSource::Http01.into(),
        expires_at_ms: 1_800_000_000_000,
        ..v1::IngressDomain::default()
    }
}

#[tonic::async_trait]
impl NetworkService for Network {
    async fn list_domains(&self, _: Request<v1::ListDomainsRequest>) -> Reply<v1::ListDomainsResponse> {
        let failed = v1::IngressDomain {
            domain: "b.test".to_owned(),
            url: "https://b.test".to_owned(),
            expires_at_ms: 0,
            error: "refused \u{1b}[2J".to_owned(),
            allow_clients: vec!["10.0.0.0/8".to_owned()],
            ..domain()
        };
        let problems = vec!["n2: HAProxy is not installed: install it".to_owned()];
        Ok(Response::new(v1::ListDomainsResponse {
            domains: vec![domain(), failed],
            hosts: vec!["n2".to_owned()],
            problems,
        }))
    }

    async fn list_requests(
        &self,
        request: Request<v1::ListRequestsRequest>,
    ) -> Reply<v1::ListRequestsResponse> {
        let request = request.into_inner();
        let served = v1::IngressRequest {
            at_ms: super::NOW_MS,
            node: "n2".to_owned(),
            client: "192.0.2.9".to_owned(),
            method: "GET".to_owned(),
            host: request.domain,
            path: "/\u{1b}[2J".to_owned(),
            status: 200,
            bytes: 345,
            duration_ms: 12,
            replica: "web-0".to_owned(),
            cause: String::new(),
        };
        let failed = v1::IngressRequest {
            path: "/cart".to_owned(),
            status: 503,
            replica: String::new(),
            cause: "no replica is healthy".to_owned(),
            ..served.clone()
        };
        let requests = [served, failed].into_iter().take(request.limit as usize).collect();
        let warnings = vec!["n1 does not respond".to_owned()];
        Ok(Response::new(v1::ListRequestsResponse { requests, warnings, ..Default::default() }))
    }

    async fn renew_certificate(
        &self,
        _: Request<v1::RenewCertificateRequest>,
    ) -> Reply<v1::RenewCertificateResponse> {
        Ok(Response::new(v1::RenewCertificateResponse { ended: false, domain: Some(domain()) }))
    }

    async fn enable(&self, request: Request<v1::EnableNetworkRequest>) -> Reply<v1::EnableNetworkResponse> {
        let (range, unchecked_hosts) = (request.into_inner().range, vec!["n2".to_owned()]);
        Ok(Response::new(v1::EnableNetworkResponse { range, changed: true, unchecked_hosts }))
    }

    async fn status(&self, _: Request<v1::NetworkStatusRequest>) -> Reply<v1::NetworkStatusResponse> {
        Ok(Response::new(v1::NetworkStatusResponse::default()))
    }

    async fn check(&self, _: Request<v1::CheckNetworkRequest>) -> Reply<v1::CheckNetworkResponse> {
        let problem = match self {
            Self::Off => return Ok(Response::new(v1::CheckNetworkResponse::default())),
            Self::Large => return Ok(Response::new(large_check())),
            Self::PortClosed => "UDP port 7441 is closed.",
        };
        let host = |node: &str, peer: &str, problem: &str| {
            let (peer, problem) = (peer.to_owned(), problem.to_owned());
            let peers = vec![v1::PeerProbe { node: peer, problem, round_trip_us: 1050, mtu: 1420 }];
            let result = v1::InspectNetworkResponse { peers, active: true, ..Default::default() };
            v1::HostNetworkCheck { node: node.to_owned(), result: Some(result) }
        };
        let hosts = vec![host("n1", "n2", problem), host("n2", "n1", "")];
        Ok(Response::new(v1::CheckNetworkResponse { range: RANGE.to_owned(), hosts }))
    }
}

fn large_check() -> v1::CheckNetworkResponse {
    let probe = |number: u64| v1::PeerProbe {
        node: format!("n{number}"),
        problem: if number > 32 { format!("10.0.0.{number}:7441 does not answer") } else { String::new() },
        round_trip_us: 100 * number,
        mtu: 1420,
    };
    let host = |number: u64| {
        let peers = (1..=40).filter(|peer| *peer != number).map(probe).collect();
        let result = v1::InspectNetworkResponse { peers, active: true, ..Default::default() };
        v1::HostNetworkCheck { node: format!("n{number}"), result: Some(result) }
    };
    v1::CheckNetworkResponse { range: RANGE.to_owned(), hosts: (1..=32).map(host).collect() }
}

#[tokio::test]
async fn check_of_many_hosts_is_a_summary() {
    insta::assert_snapshot!(daemon(Network::Large).blixard("network check").await, @"
    ok      32 hosts: ready
    ok      992 probes: round trip 0.10 ms to 3.20 ms, MTU 1420
    failed  n1 -> n33: 10.0.0.33:7441 does not answer
            and 255 more like it, from 32 hosts (n1, n10, n11, …) to 8 hosts (n33, n34, n35, …)
    --- stderr
    error: found 256 problems
    --- exit 8
    ");
    assert_eq!(daemon(Network::Large).blixard("network check -o wide").await.out.lines().count(), 32 * 40);
}

fn daemon(network: Network) -> Daemon {
    Daemon::start(Script { network: Some(network), ..Script::default() })
}

#[tokio::test]
async fn enable_warns_about_unchecked_hosts() {
    insta::assert_snapshot!(daemon(Network::Off).blixard("cluster network enable --range 10.99.0.0/16").await, @"
    network enabled with range 10.99.0.0/16
    --- stderr
    warning: cannot read the routes of n2, so the range may overlap them; run `blixard network check`
    running VMs get an address at their next `blixard vm restart`
    --- exit 0
    ");
}

#[tokio::test]
async fn check_fails_on_problem() {
    insta::assert_snapshot!(daemon(Network::PortClosed).blixard("network check").await, @"
    ok      n1: ready
    failed  n1 -> n2: UDP port 7441 is closed.
    ok      n2: ready
    ok      n2 -> n1: round trip 1.05 ms, MTU 1420
    --- stderr
    error: found 1 problem
    --- exit 8
    ");
}

#[tokio::test]
async fn ingress_list_shows_errors_whole() {
    insta::assert_snapshot!(daemon(Network::PortClosed).blixard("ingress list").await, @"
    URL              VM         HEALTHY   CLIENTS   CERTIFICATE   EXPIRES
    https://a.test   shop/web   1/2       all       http-01       2027-01-15T08:00:00Z
    https://b.test   shop/web   1/2       listed    http-01       -

    b.test: refused
    --- stderr
    warning: n2: HAProxy is not installed: install it
    --- exit 0
    ");
}

#[tokio::test]
async fn ingress_logs_give_causes_and_no_escape_sequences() {
    let daemon = daemon(Network::PortClosed);
    insta::assert_snapshot!(daemon.blixard("ingress logs a.test").await, @"
    2025-11-24T00:00:00Z 192.0.2.9 GET a.test/ 200 12ms web-0
    2025-11-24T00:00:00Z 192.0.2.9 GET a.test/cart 503 12ms - (no replica is healthy)
    --- stderr
    warning: n1 does not respond
    --- exit 0
    ");
}

#[tokio::test]
async fn ingress_logs_print_one_json_object_for_each_request() {
    let daemon = daemon(Network::PortClosed);
    let expected = json!({
        "atMs": super::NOW_MS, "node": "n2", "client": "192.0.2.9", "method": "GET", "host": "a.test",
        "path": "/\u{1b}[2J", "status": 200, "bytes": 345, "durationMs": 12, "replica": "web-0", "cause": null,
    });
    assert_eq!(daemon.blixard("ingress logs a.test -n 1 --json").await.json(), expected);
}

#[tokio::test]
async fn missing_network_is_refused_with_fix() {
    let daemon = daemon(Network::Off);
    assert_eq!(daemon.blixard("cluster network status --json").await.json()["enabled"], false);
    let ran = daemon.blixard("network check").await;
    assert!(ran.code == 6 && ran.err.contains("blixard cluster network enable"), "{ran}");
}

#[tokio::test]
async fn renew_fails_while_the_order_has_not_ended() {
    assert_eq!(daemon(Network::Off).blixard("ingress renew a.test").await.code, 8);
}
