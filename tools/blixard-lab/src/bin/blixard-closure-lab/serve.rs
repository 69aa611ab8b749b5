//! Serves closures over plain TCP.

use std::net::SocketAddr;
use std::sync::Arc;

use blixard_closure::{ClosureServer, ServeLimits};
use blixard_proto::v1::closure_service_server::ClosureServiceServer;
use clap::Args;
use tokio::signal::unix::{SignalKind, signal};
use tonic::transport::Server;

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

/// Serves until SIGTERM, then prints the peak memory use.
pub(crate) async fn run(arguments: ServeArguments) -> anyhow::Result<()> {
    let limits = ServeLimits { bytes_per_s: arguments.rate, ..ServeLimits::default() };
    let honest = ClosureServer::new(store(), Arc::new(MachineClock), limits, |_| None);
    let mut terminate = signal(SignalKind::terminate())?;
    let end = async move {
        terminate.recv().await;
    };
    let server = Server::builder();
    let listen = arguments.listen;
    let served = async {
        match arguments.lie {
            None => serve(server, honest.service(), listen).await,
            Some(lie) => serve(server, ClosureServiceServer::new(Liar { honest, lie }), listen).await,
        }
    };
    tokio::select! {
        served = served => served?,
        () = end => {}
    }
    println!("peak {} KiB", peak_memory_kib()?);
    Ok(())
}

async fn serve<S>(
    mut server: Server,
    service: ClosureServiceServer<S>,
    listen: SocketAddr,
) -> Result<(), tonic::transport::Error>
where
    S: blixard_proto::v1::closure_service_server::ClosureService,
{
    server.add_service(service).serve(listen).await
}
