//! The network map streams of simulated hosts. They count the received messages, and apply nothing.
//!
//! The program prints `ready` once every host has the whole map. For each line on standard input it then prints, as
//! JSON, the messages that each host has received since the previous such line.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use blixard_api::v1::host_service_client::HostServiceClient;
use blixard_api::v1::{NetworkMapChange, WatchNetworkRequest};
use clap::Args;
use parking_lot::Mutex;
use prost::Message as _;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::Serialize;
use tokio::task::JoinSet;
use tonic::{Request, Streaming};

use crate::idle::{FIRST_HOST, NODE};

#[derive(Args)]
pub(crate) struct Arguments {
    /// Address of the leader
    endpoint: String,
    /// Number of hosts
    #[arg(long)]
    hosts: u64,
}

/// One message of a stream.
#[derive(Serialize)]
struct Received {
    whole: bool,
    /// The hosts and VMs that it adds, changes or removes.
    entries: usize,
    /// Its size as protobuf, without the framing of gRPC and HTTP/2.
    bytes: usize,
    /// The VM, if the message lists exactly one and that VM is healthy.
    healthy: Option<String>,
}

impl Received {
    fn of(change: &NetworkMapChange) -> Self {
        let nodes = change.nodes.len() + change.removed_nodes.len();
        let healthy = match change.vms.as_slice() {
            [vm] if vm.healthy => Some(vm.vm.clone()),
            _ => None,
        };
        let entries = nodes + change.vms.len() + change.removed_vms.len();
        Self { whole: change.whole, entries, bytes: change.encoded_len(), healthy }
    }
}

type Log = Arc<Mutex<Vec<Received>>>;

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    // Each host has its own connection, so that the leader makes as many system calls as in a real cluster.
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    let (mut opening, mut following, mut logs) = (JoinSet::new(), JoinSet::new(), Vec::new());
    for node in FIRST_HOST..FIRST_HOST + arguments.hosts {
        let channel = tonic::transport::Endpoint::from_shared(String::from(&arguments.endpoint))?
            .tcp_nodelay(true)
            .connect()
            .await
            .context("cannot reach the leader")?;
        let mut request = Request::new(WatchNetworkRequest {});
        request.metadata_mut().insert(NODE, node.to_string().parse()?);
        opening.spawn(async move {
            let mut stream = HostServiceClient::new(channel).watch_network(request).await?.into_inner();
            let whole = stream.message().await?.context("the stream ended before the map")?;
            anyhow::Ok((Received::of(&whole), stream))
        });
    }
    while let Some(opened) = opening.join_next().await {
        let (whole, stream) = opened??;
        let log = Arc::new(Mutex::new(vec![whole]));
        following.spawn(follow(stream, Arc::clone(&log)));
        logs.push(log);
    }
    println!("ready");
    while crate::next_request().await? {
        ensure!(following.try_join_next().is_none(), "a stream of the network map has ended");
        let take = |log: &Log| std::mem::take(&mut *log.lock());
        println!("{}", serde_json::to_string(&logs.iter().map(take).collect::<Vec<_>>())?);
    }
    Ok(())
}

async fn follow(mut stream: Streaming<NetworkMapChange>, log: Log) {
    while let Ok(Some(change)) = stream.message().await {
        log.lock().push(Received::of(&change));
    }
}
