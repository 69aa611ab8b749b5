//! Tests of the responses for `/metrics` and `/targets`.

use async_trait::async_trait;
use blixard_core::cluster::directory::{Directory, Listed};
use blixard_fakes::meter::FakeMeter;
use blixard_model::NodeId;
use serde_json::Value;
use tonic::codegen::http::{Request, request};

use super::*;
use crate::metrics::node::FileSystems;
use crate::metrics::{ApiMetrics, Samples};

struct Hung;

#[async_trait]
impl SampleSource for Hung {
    async fn collect(&self) -> Samples {
        std::future::pending().await
    }
}

/// The endpoint of `n1`, in a cluster whose nodes have these addresses. An empty address is none.
fn endpoint(listen: &str, addresses: &[&str]) -> Endpoint {
    let listed = |(id, address): (u64, &&str)| {
        let (name, address) = (format!("n{id}").parse().unwrap(), address.parse().ok());
        (NodeId(id), Listed { name, address, roles: [].into(), certificates: [].into() })
    };
    let directory = Directory { nodes: (1..).zip(addresses).map(listed).collect(), ..Directory::default() };
    let nodes = Arc::new(move || directory.clone());
    let mut sources = Sources::new("n1".parse().unwrap());
    ApiMetrics::register(&mut sources.registry);
    let directories = vec![("state", "/missing".to_owned()), ("store", "/".to_owned())];
    sources.local =
        vec![Arc::new(Hung), Arc::new(FileSystems { meter: Arc::new(FakeMeter::default()), directories })];
    Endpoint::new(sources, Targets { here: NodeId(1), listen: listen.parse().unwrap(), nodes }, None)
}

async fn send(endpoint: &Endpoint, request: request::Builder) -> Response<String> {
    endpoint.respond(&request.header(HOST, "asked:80").body(()).unwrap().into_parts().0).await
}

async fn targets(listen: &str, addresses: &[&str]) -> Vec<Value> {
    let response = send(&endpoint(listen, addresses), Request::get("/targets")).await;
    assert_eq!(response.headers()[CONTENT_TYPE], "application/json");
    let groups: Vec<Value> = serde_json::from_str(response.body()).unwrap();
    assert_eq!(groups[0]["labels"]["instance"], "n1");
    groups.iter().map(|group| group["targets"][0].clone()).collect()
}

#[tokio::test(start_paused = true)]
async fn hung_source_does_not_hide_the_others() {
    let text = send(&endpoint("[::]:9440", &[]), Request::get("/metrics")).await.into_body();
    assert!(
        text.contains(r#"blixard_node_filesystem_available_bytes{node="n1",directory="store"} 1000"#),
        "{text}"
    );
    assert!(text.contains("# TYPE blixard_api_refusals_total counter\n"), "{text}");
}

#[tokio::test(start_paused = true)]
async fn both_paths_require_the_token() {
    let endpoint = Endpoint { token: "s3cret".parse().ok(), ..endpoint("[::]:9440", &[""]) };
    for path in ["/metrics", "/targets"] {
        assert_eq!(send(&endpoint, Request::get(path)).await.status(), 401);
        for (header, status) in
            [("Bearer s3cret", 200), ("Bearer s3cre", 401), ("Bearer ", 401), ("Digest s3cret", 401)]
        {
            let response = send(&endpoint, Request::get(path).header(AUTHORIZATION, header)).await;
            assert_eq!(response.status(), status, "{path} {header}");
        }
    }
}

#[tokio::test]
async fn other_paths_and_methods_are_rejected() {
    let endpoint = endpoint("[::]:9440", &[""]);
    assert_eq!(send(&endpoint, Request::get("/")).await.status(), 404);
    assert_eq!(send(&endpoint, Request::post("/targets")).await.status(), 405);
}

#[tokio::test]
async fn targets_use_cluster_hosts_with_metrics_port() {
    let listed = targets("[::]:9440", &["10.0.0.1:7440", "[fd00::2]:7440", ""]).await;
    assert_eq!(listed, ["10.0.0.1:9440", "[fd00::2]:9440", "n3:9440"]);
}

#[tokio::test]
async fn own_target_is_reachable() {
    assert_eq!(targets("0.0.0.0:9440", &[""]).await, ["asked:80"]);
    assert_eq!(targets("127.0.0.1:9440", &["10.0.0.1:7440"]).await, ["asked:80"]);
    assert_eq!(targets("10.9.0.1:9440", &["10.0.0.1:7440"]).await, ["10.9.0.1:9440"]);
}

#[tokio::test]
async fn unknown_nodes_are_an_error_instead_of_an_empty_list() {
    assert_eq!(send(&endpoint("[::]:9440", &[]), Request::get("/targets")).await.status(), 503);
}
