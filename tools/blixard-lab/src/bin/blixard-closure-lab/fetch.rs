//! Fetches a closure from peers that are given by address.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;

use anyhow::Context as _;
use async_trait::async_trait;
use blixard_closure::{
    ClosureServer, Downloads, FetchLimits, Fetcher, ImporterCommand, PeerAccess, ServeLimits,
};
use blixard_core::ports::closure::{ClosureFetcher as _, FetchProgress};
use blixard_core::store::gc_roots::RootName;
use blixard_model::{ClosureRef, NodeId};
use clap::Args;
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint, Server};

use crate::store::{MachineClock, peak_memory_kib, store};

/// The daemon's GC root directory.
const ROOTS: &str = "/nix/var/nix/gcroots/blixard";

#[derive(Debug, Args)]
pub(crate) struct FetchArguments {
    /// The closure's reference, as JSON.
    #[arg(long)]
    closure: String,
    /// Peer addresses, numbered from 1 in this order.
    #[arg(long = "peer", required = true)]
    peers: Vec<SocketAddr>,
    /// Rate limit, in bytes per second.
    #[arg(long)]
    rate: Option<u64>,
    /// Memory limit for data in flight, in MiB.
    #[arg(long)]
    memory_mib: Option<u64>,
    /// GC root to create after the fetch, under gcroots/blixard.
    #[arg(long)]
    root: Option<PathBuf>,
    /// Relay large files at this address. All hosts must use the same port.
    #[arg(long)]
    relay: Option<SocketAddr>,
    /// Print every progress update.
    #[arg(long)]
    progress: bool,
}

/// A relay exits only when the hosts that read from it have finished.
pub(crate) async fn run(arguments: FetchArguments) -> anyhow::Result<ExitCode> {
    let Some(address) = arguments.relay else { return fetch(arguments, None).await };
    let server =
        ClosureServer::new(store(), Arc::new(MachineClock), ServeLimits::default(), crate::serve::caller);
    let (fetching, ended) = oneshot::channel::<()>();
    let router = Server::builder().add_service(server.block_service());
    let (served, code) =
        tokio::join!(router.serve_with_shutdown(address, async { drop(ended.await) }), async {
            let _fetching = fetching;
            fetch(arguments, Some(server.downloads())).await
        });
    served?;
    code
}

/// Fetches the closure, adds the GC root and prints the result.
async fn fetch(arguments: FetchArguments, downloads: Option<Downloads>) -> anyhow::Result<ExitCode> {
    let closure: ClosureRef = serde_json::from_str(&arguments.closure)?;
    let peers: BTreeMap<NodeId, SocketAddr> = (1..).map(NodeId).zip(arguments.peers).collect();
    let nodes = peers.keys().copied().collect();
    let importer = ImporterCommand(vec![std::env::current_exe()?.into(), "import".into()]);
    let mut limits = FetchLimits { bytes_per_s: arguments.rate, ..FetchLimits::default() };
    if let Some(memory_mib) = arguments.memory_mib {
        limits.memory = memory_mib << 20;
    }
    let peers = Peers { addresses: peers, window: limits.window(), relay: arguments.relay };
    let fetcher =
        Fetcher::new(Arc::new(peers), store(), importer, Arc::new(MachineClock), limits).relaying(downloads);
    let show_progress = arguments.progress;
    let progress: FetchProgress = Arc::new(move |progress| {
        if show_progress {
            println!("{progress}");
        }
    });
    let path = closure.root.clone();
    match fetcher.fetch("lab".parse()?, closure, nodes, progress).await {
        Ok(held) => {
            if let Some(root) = arguments.root {
                // As in the daemon: a symlink alone does not protect a path from a collection that is already running.
                let name = root.strip_prefix(ROOTS).context("the root must be under gcroots/blixard")?;
                store().add_root(RootName(name.display().to_string()), path).await?;
            }
            drop(held);
            println!("fetched; peak {} KiB", peak_memory_kib()?);
            Ok(ExitCode::SUCCESS)
        }
        Err(error) => {
            println!("not fetched: {error}");
            Ok(ExitCode::FAILURE)
        }
    }
}

struct Peers {
    addresses: BTreeMap<NodeId, SocketAddr>,
    window: u32,
    relay: Option<SocketAddr>,
}

#[async_trait]
impl PeerAccess for Peers {
    async fn channel(&self, node: NodeId) -> Result<Channel, String> {
        let relay = || Some((Ipv4Addr::from_bits(node.0.try_into().ok()?), self.relay?.port()).into());
        let address = self.addresses.get(&node).copied().or_else(relay).ok_or("no such node")?;
        let endpoint =
            Endpoint::from_shared(format!("http://{address}")).map_err(|error| error.to_string())?;
        let endpoint =
            endpoint.initial_stream_window_size(self.window).initial_connection_window_size(self.window);
        endpoint.connect().await.map_err(|error| format!("cannot connect to {address}: {error}"))
    }
}
