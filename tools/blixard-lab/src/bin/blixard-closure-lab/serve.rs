//! Serves closures over plain TCP.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use blixard_api::v1::block_service_server::BlockServiceServer;
use blixard_api::v1::closure_service_server::ClosureServiceServer;
use blixard_closure::{ClosureServer, ServeLimits};
use blixard_model::NodeId;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Server;
use tonic::transport::server::TcpConnectInfo;

use crate::lie::{Liar, Lie};
use crate::store::{MachineClock, peak_memory_kib, store};

#[derive(Debug, Args)]
pub(crate) struct ServeArguments {
    /// Address to listen on.
    #[arg(long)]
    listen: SocketAddr,
    /// Rate limit, in bytes per second.
    #[arg(long)]
    rate: Option<u64>,
    /// The corruption to apply.
    #[arg(long, value_enum)]
    lie: Option<Lie>,
}

/// Without certificates, a caller's IPv4 address is its node ID.
pub(crate) fn caller(extensions: &tonic::Extensions) -> Option<NodeId> {
    let IpAddr::V4(address) = extensions.get::<TcpConnectInfo>()?.remote_addr()?.ip() else { return None };
    Some(NodeId(address.to_bits().into()))
}

/// Serves until SIGTERM, then prints the peak memory use.
pub(crate) async fn run(arguments: ServeArguments) -> anyhow::Result<()> {
    let limits = ServeLimits { bytes_per_s: arguments.rate, ..ServeLimits::default() };
    let honest = ClosureServer::new(store(), Arc::new(MachineClock), limits, caller);
    let mut terminate = signal(SignalKind::terminate())?;
    let end = async move {
        terminate.recv().await;
    };
    let mut server = Server::builder();
    let router = match arguments.lie {
        None => server.add_service(honest.block_service()).add_service(honest.service()),
        Some(Lie::NoBlocks) => server.add_service(honest.service()),
        Some(lie) => {
            let liar = Arc::new(Liar { honest, lie });
            server
                .add_service(BlockServiceServer::from_arc(Arc::clone(&liar)))
                .add_service(ClosureServiceServer::from_arc(liar))
        }
    };
    tokio::select! {
        served = router.serve(arguments.listen) => served?,
        () = end => {}
    }
    println!("peak {} KiB", peak_memory_kib()?);
    Ok(())
}
