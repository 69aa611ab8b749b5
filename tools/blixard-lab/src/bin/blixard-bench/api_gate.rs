//! Measures the time that the gate adds to a read and to a write.
//!
//! Two single-node servers run in this process, each with Raft on disk and the production handlers behind TLS. One has
//! the gate, a policy and an audit log, and its caller sends a deployer's token. The other has none of these.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Instant;

use anyhow::{Context as _, bail, ensure};
use blixard_core::access::state::Policy;
use blixard_core::model::command::{AccessCommand, Command};
use blixard_model::Definition;
use blixard_pki::{AccessToken, ApiTls, TokenSecret};
use blixard_server::roots::BuildsInFlight;
use blixard_server::{AuditLog, Gate, Listener, Server, services};
use clap::Args;
use futures_util::{Stream, TryStreamExt as _};
use serde::Serialize;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio_rustls::server::TlsStream;
use tonic::Code;
use tonic::service::Routes;
use tonic::transport::Channel;
use tonic::transport::server::{Connected, TcpIncoming};

use crate::api_calls::Call;
use crate::api_client::{Bearer, bearer, connect};
use crate::idle::{self, Cluster, Outside, propose};

/// The rate limit is checked for every call, but never reached.
const POLICY: &str = r#"{
    "tenants": { "default": {} },
    "users": { "ci": { "roles": { "default": "deployer" } } },
    "rateLimit": { "perSecond": 100000, "burst": 100000 }
}"#;
const VM: &str = "default/app-0";
const TOKEN_TTL_MS: u64 = 3_600_000;

#[derive(Args)]
pub(crate) struct Arguments {
    /// Directory for the logs
    #[arg(long)]
    dir: PathBuf,
    /// Number of alternating rounds
    #[arg(long)]
    rounds: u32,
    /// Reads and writes per round and side
    #[arg(long)]
    calls: u32,
}

/// The mean time of a call in each round, in microseconds: with the gate, and without it.
#[derive(Serialize)]
struct Figures {
    reads: Vec<(f64, f64)>,
    writes: Vec<(f64, f64)>,
}

struct Client {
    channel: Channel,
    bearer: Bearer,
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let [first, second] = ["gated", "plain"].map(|name| Cluster::without_hosts(arguments.dir.join(name)));
    let figures = idle::lead(&first, async |gated| {
        Box::pin(idle::lead(&second, async |plain| compare(gated, plain, &arguments).await)).await
    });
    println!("{}", serde_json::to_string(&Box::pin(figures).await?)?);
    Ok(())
}

async fn compare(gated: &Server, plain: &Server, arguments: &Arguments) -> anyhow::Result<Figures> {
    let audit_dir = arguments.dir.join("audit");
    std::fs::create_dir_all(&audit_dir)?;
    let gated = Server { audit: AuditLog::open(&audit_dir, gated.node)?, ..gated.clone() };
    let mut serving = JoinSet::new();

    let (token, incoming) = listen().await?;
    let service = Gate::new(gated.clone()).guard(Listener::Api, routes(&gated).await?);
    serving.spawn(tonic::transport::Server::builder().serve_with_incoming(service, incoming));
    let policy = Box::new(Policy::parse(POLICY)?);
    propose(&gated, Command::Access(AccessCommand::ApplyPolicy { policy })).await?;
    let (hash, user) = (token.hash(), "ci".parse()?);
    let create = AccessCommand::CreateToken { hash, user, ttl_ms: TOKEN_TTL_MS, note: String::new() };
    propose(&gated, Command::Access(create)).await?;
    let with_gate = Client { channel: connect(&token).await?, bearer: bearer(&token)? };

    let (token, incoming) = listen().await?;
    serving.spawn(tonic::transport::Server::builder().serve_with_incoming(routes(plain).await?, incoming));
    let without_gate = Client { channel: connect(&token).await?, bearer: None };

    match Call::Read.send(with_gate.channel.clone(), &None, VM.to_owned()).await {
        Err(status) if status.code() == Code::Unauthenticated => {}
        other => bail!("the gate did not refuse a call without a token: {other:?}"),
    }
    let clients = [&with_gate, &without_gate];
    let reads = alternate(Call::Read, clients, arguments).await?;
    let writes = alternate(Call::Write, clients, arguments).await?;
    ensure!(total_size(&audit_dir)? > arguments.calls.into(), "the writes were not audited");
    Ok(Figures { reads, writes })
}

/// Defines the VM, and returns the routes of `VmService`.
async fn routes(server: &Server) -> anyhow::Result<Routes> {
    idle::define(server, 1, &Definition::minimal(1, 256)).await?;
    Ok(Routes::new(services(server, BuildsInFlight::default(), Arc::new(Outside)).vm).prepare())
}

async fn alternate(call: Call, clients: [&Client; 2], size: &Arguments) -> anyhow::Result<Vec<(f64, f64)>> {
    let [gated, plain] = clients;
    let mut pairs = Vec::new();
    for round in 0..=size.rounds {
        pairs.push(if round.is_multiple_of(2) {
            (mean_micros(call, gated, size.calls).await?, mean_micros(call, plain, size.calls).await?)
        } else {
            let baseline = mean_micros(call, plain, size.calls).await?;
            (mean_micros(call, gated, size.calls).await?, baseline)
        });
    }
    // The first round is a warm-up.
    Ok(pairs.split_off(1))
}

async fn mean_micros(call: Call, client: &Client, calls: u32) -> anyhow::Result<f64> {
    let begun = Instant::now();
    for _ in 0..calls {
        call.send(client.channel.clone(), &client.bearer, VM.to_owned()).await.context("a call failed")?;
    }
    Ok(begun.elapsed().as_secs_f64() * 1e6 / f64::from(calls))
}

fn total_size(dir: &Path) -> io::Result<u64> {
    std::fs::read_dir(dir)?.map(|entry| Ok(entry?.metadata()?.len())).sum()
}

/// Listens on a free loopback port. Returns a token with that address, and the accepted connections.
async fn listen() -> anyhow::Result<(AccessToken, impl Stream<Item = io::Result<Connection>> + Send)> {
    let tls = Arc::new(ApiTls::new([7; 32])?);
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let addresses = vec![listener.local_addr()?.to_string().parse()?];
    let token = AccessToken { secret: TokenSecret([9; 32]), pin: tls.pin(), addresses };
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true)).and_then(move |stream| {
        let tls = Arc::clone(&tls);
        async move { tls.accept(stream).await.map(Connection) }
    });
    Ok((token, incoming))
}

/// Implements [`Connected`], which tonic provides for TLS streams only with its own TLS support.
struct Connection(TlsStream<TcpStream>);

impl Connected for Connection {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Connection {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
