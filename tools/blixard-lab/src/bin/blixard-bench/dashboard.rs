//! The leader of a simulated cluster, with the dashboard in front of its gate.
//!
//! It prints `listening`. Once all VMs are healthy, it prints the dashboard's origin and a viewer's token. For each line
//! on standard input it then calls `VmService.List` through the same gate, and prints the time in milliseconds.

use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use blixard_api::v1::ListVmsRequest;
use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_core::access::state::Policy;
use blixard_core::model::command::{AccessCommand, Command};
use blixard_model::Definition;
use blixard_pki::{AccessToken, ApiTls, TokenSecret};
use blixard_server::roots::BuildsInFlight;
use blixard_server::{Gate, Listener, Server, services};
use blixard_web::{Api, Dashboard, Login};
use tokio::net::TcpListener;
use tokio::time::timeout;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint};

use crate::idle::{self, Cluster, Outside, propose};

const SETUP_TIMEOUT: Duration = Duration::from_mins(3);
const POLICY: &str =
    r#"{ "tenants": { "default": {} }, "users": { "ops": { "roles": { "default": "viewer" } } } }"#;
const TOKEN_TTL_MS: u64 = 3_600_000;

pub(crate) async fn run(cluster: Cluster) -> anyhow::Result<()> {
    idle::lead(&cluster, async |server| {
        println!("listening");
        timeout(SETUP_TIMEOUT, populate(server, &cluster))
            .await
            .context("the VMs did not become healthy")??;
        Box::pin(serve(server, &cluster)).await
    })
    .await
}

async fn populate(server: &Server, cluster: &Cluster) -> anyhow::Result<()> {
    idle::await_hosts(server, cluster.hosts).await;
    idle::deploy(server, cluster.vms, &Definition::minimal(1, 256)).await?;
    idle::until(server, |state| state.vms.iter().all(|(id, vm)| state.serves(id, vm))).await;
    propose(server, Command::Access(AccessCommand::ApplyPolicy { policy: Box::new(Policy::parse(POLICY)?) }))
        .await
}

async fn serve(server: &Server, cluster: &Cluster) -> anyhow::Result<()> {
    let (grpc, http) = (TcpListener::bind("127.0.0.1:0").await?, TcpListener::bind("127.0.0.1:0").await?);
    let (address, origin) = (grpc.local_addr()?.to_string(), format!("http://{}", http.local_addr()?));
    let token = AccessToken {
        secret: TokenSecret([9; 32]),
        pin: ApiTls::new([7; 32])?.pin(),
        addresses: vec![address.parse()?],
    };
    let create = AccessCommand::CreateToken {
        hash: token.hash(),
        user: "ops".parse()?,
        ttl_ms: TOKEN_TTL_MS,
        note: String::new(),
    };
    propose(server, Command::Access(create)).await?;

    let all = services(server, BuildsInFlight::default(), Arc::new(Outside));
    let routes = Routes::new(all.monitoring)
        .add_service(all.access)
        .add_service(all.vm)
        .add_service(all.deployment)
        .add_service(all.cluster);
    let gated = Gate::new(server.clone()).guard(Listener::Api, routes.prepare());
    let incoming = TcpIncoming::from(grpc).with_nodelay(Some(true));
    let channel = Endpoint::from_shared(format!("http://{address}"))?.connect_lazy();
    let dashboard = Dashboard::new(Api::new(channel.clone()), Login::Token, origin.parse()?);
    println!("{origin}\n{token}");
    tokio::select! {
        served = tonic::transport::Server::builder().serve_with_incoming(gated, incoming) => bail!("the API stopped: {served:?}"),
        () = dashboard.serve(http) => bail!("the dashboard stopped"),
        result = time_lists(channel, &token, cluster.vms) => result,
    }
}

async fn time_lists(channel: Channel, token: &AccessToken, vms: u64) -> anyhow::Result<()> {
    let mut client = VmServiceClient::new(channel).max_decoding_message_size(usize::MAX);
    while crate::next_request().await? {
        let mut request = tonic::Request::new(ListVmsRequest::default());
        request.metadata_mut().insert("authorization", format!("Bearer {token}").parse()?);
        let begun = Instant::now();
        let listed = client.list(request).await?.into_inner().vms;
        ensure!(listed.len() as u64 == vms, "the list has {} of {vms} VMs", listed.len());
        println!("{}", begun.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(())
}
