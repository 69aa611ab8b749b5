//! A host without the `server` role. It holds no Raft log, runs its assigned VMs, and forwards API calls to a server.

use std::sync::Arc;

use blixard_api::v1::join_service_server::JoinServiceServer;
use blixard_api::v1::local_service_server::LocalServiceServer;
use blixard_api::v1::{
    access_service_server, audit_service_server, build_service_server, cluster_service_server,
    deploy_service_server, deployment_service_server, gitops_service_server, guest_service_server,
    monitoring_service_server, network_service_server, notification_service_server, operation_service_server,
    placement_service_server, secret_service_server, snapshot_service_server, store_service_server,
    task_service_server, vm_service_server, volume_backup_service_server, volume_file_service_server,
    volume_service_server,
};
use blixard_closure::{ClosureServer, FileSigner};
use blixard_core::ports::Clock;
use blixard_host::{Host, import};
use blixard_linux::systemd::Systemd;
use blixard_model::NodeAddress;
use blixard_pki::KeyFiles;
use blixard_server::{CallingNode, Keyring, NoticeRelay, auto_gc, host_store_service};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::service::{Interceptor, InterceptorLayer, Routes};
use tonic::{Request, Status};
use tonic_health::pb::health_server::HealthServer;
use tonic_reflection::server::{v1, v1alpha};

use super::agent::{AgentDeps, agent};
use super::api::for_unauthenticated;
use super::live_join::LocalApi;
use super::metrics::NodeMetrics;
use super::shutdown::Shutdown;
use super::{RunError, background, log, programs};
use crate::binary_cache::BinaryCache;
use crate::config::Config;
use crate::identity::{IdentityError, NodeFile, node_name};
use crate::net::cluster::{self, Tls, calling_node};
use crate::net::servers::{AdminsOnly, Forwarded, Here, NodeDirectoryCache, Servers};
use crate::net::socket::{SocketAccess, listen};
use crate::notify;
use crate::system::{KernelEntropy, SystemClock};
use crate::transport::mesh::Mesh;
use crate::transport::socket_listener::incoming;

/// Runs the node until shutdown.
pub(super) async fn run(
    config: &Config,
    member: NodeFile,
    stop_signal: impl Future<Output = ()>,
) -> Result<(), RunError> {
    if log::is_below(&config.storage.data_dir) {
        return Err(IdentityError::JoinedAsServer.into());
    }
    if config.cluster.listen.is_none() {
        tracing::warn!(
            "`cluster.listen` is not set: other nodes cannot fetch closures from this host, and `vm logs` \
             does not work for its VMs"
        );
    }
    let shutdown = Shutdown::default();
    let ended = tokio::select! {
        ended = serve(config, member, &shutdown) => ended,
        () = shutdown.after(stop_signal) => Ok(()),
    };
    tracing::info!("shutting down; VMs keep running");
    ended
}

/// Runs all tasks of a host that is not a server. The daemon stops when the first one ends.
async fn serve(config: &Config, member: NodeFile, shutdown: &Shutdown) -> Result<(), RunError> {
    let (data_dir, node) = (&config.storage.data_dir, member.node);
    let (tls, tls_of_mesh) = watch::channel(None);
    let node_directory = NodeDirectoryCache::open(data_dir, &member)?;
    let (addresses, elsewhere) = (node_directory.clone(), config.cluster.peers.clone());
    let mesh = Mesh::new(tls_of_mesh, Arc::new(move |node| addresses.address(node, &elsewhere)))
        .with_keepalive(config.fencing.keepalive());
    let servers = Servers::new(node, node_directory.clone(), mesh.clone());
    let keyring = Arc::new(Keyring::open(KeyFiles::below(data_dir))?);
    let clock: Arc<dyn Clock> = Arc::new(SystemClock);
    let systemd = Arc::new(Systemd::connect().await?);
    let nix = programs::nix(config, &systemd);
    let mut parts: JoinSet<Result<(), RunError>> = JoinSet::new();
    let (listener, socket_access) = listen(&config.api.socket, &config.api.group)?;
    let name = node_name(config.node.name.clone())?;
    let mut metrics = NodeMetrics::new(config, &name, &keyring, &systemd);
    let closures = ClosureServer::new(nix.clone(), clock.clone(), config.transfer.serve(), cluster::caller);
    let nodes = node_directory.clone();
    let store = host_store_service(nix.clone(), move |node| nodes.is_server(node));
    let serving_keyring = Arc::clone(&keyring);
    let here = Here { name: name.clone(), address: config.cluster.address().cloned() };
    let (follower, mut has_tls) = (servers.clone(), tls.subscribe());
    parts.spawn(background(async move {
        // A first attempt without TLS would fail, and a new node admits no peer until it has the list of nodes.
        let _ = has_tls.wait_for(Option::is_some).await;
        follower.follow(here).await;
    }));
    parts.spawn(background(servers.clone().renew(keyring, Arc::clone(&clock))));
    let signer = Arc::new(FileSigner::open(data_dir, &KernelEntropy)?);
    if let Some(cache) = BinaryCache::of(config, name.as_str(), nix.clone(), signer) {
        parts.spawn(background(cache.serve()));
    }
    parts.spawn(background(auto_gc::run(nix.clone(), nix.clone(), config.storage.gc_below_bytes())));
    let downloads = closures.downloads();
    let uploads = closures.pace();
    let restic = programs::restic(config, &systemd);
    let proxy = metrics.add_proxy(programs::proxy(config, &systemd).await);
    let deps = {
        let servers = Arc::new(servers.clone());
        AgentDeps { node, servers, mesh, systemd, nix, clock, downloads, uploads, restic, proxy }
    };
    let host = metrics.add_host(agent(config, deps)?);
    let apis = metrics.host_apis(Some(host.clone()));
    let routes = apis.add_for_nodes(Routes::new(store), closures, servers_only(node_directory.clone()));
    let nodes = node_directory.clone();
    parts.spawn(background(metrics.run(node, Arc::new(move || nodes.directory()))));
    let address = config.cluster.listen.clone();
    parts.spawn(peers(serving_keyring, node_directory, routes, address, tls));
    parts.spawn(local(servers, LocalApi::new(config, None), host.clone(), listener, socket_access));
    parts.spawn(background(host.network.clone().run(Arc::clone(&host.servers))));
    parts.spawn(shutdown.clone().run_agent(host));
    notify::ready();
    tracing::info!(socket = %config.api.socket.display(), "blixardd is ready (host without the server role)");
    match parts.join_next().await {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

/// Forwards calls on the local socket to a server. Only disk imports and `LocalService` are served locally.
async fn local(
    servers: Servers,
    local_api: Arc<LocalApi>,
    host: Host,
    listener: tokio::net::UnixListener,
    socket_access: SocketAccess,
) -> Result<(), RunError> {
    let servers = &servers.reporting(host.stopped.subscribe());
    crate::transport::http2::socket_server()
        .layer(InterceptorLayer::new(move |request| socket_access.admit(request)))
        .add_service(Forwarded::<vm_service_server::VmServiceServer<()>>::to(servers))
        .add_service(Forwarded::<guest_service_server::GuestServiceServer<()>>::to(servers))
        .add_service(Forwarded::<network_service_server::NetworkServiceServer<()>>::to(servers))
        .add_service(Forwarded::<volume_service_server::VolumeServiceServer<()>>::to(servers))
        .add_service(Forwarded::<operation_service_server::OperationServiceServer<()>>::to(servers))
        .add_service(Forwarded::<snapshot_service_server::SnapshotServiceServer<()>>::to(servers))
        .add_service(Forwarded::<volume_file_service_server::VolumeFileServiceServer<()>>::to(servers))
        .add_service(Forwarded::<volume_backup_service_server::VolumeBackupServiceServer<()>>::to(servers))
        .add_service(Forwarded::<placement_service_server::PlacementServiceServer<()>>::to(servers))
        .add_service(Forwarded::<deploy_service_server::DeployServiceServer<()>>::to(servers))
        .add_service(Forwarded::<deployment_service_server::DeploymentServiceServer<()>>::to(servers))
        .add_service(Forwarded::<build_service_server::BuildServiceServer<()>>::to(servers))
        .add_service(Forwarded::<gitops_service_server::GitopsServiceServer<()>>::to(servers))
        .add_service(Forwarded::<notification_service_server::NotificationServiceServer<()>>::to(servers))
        .add_service(Forwarded::<cluster_service_server::ClusterServiceServer<()>>::to(servers))
        .add_service(Forwarded::<secret_service_server::SecretServiceServer<()>>::to(servers))
        .add_service(Forwarded::<task_service_server::TaskServiceServer<()>>::to(servers))
        .add_service(Forwarded::<store_service_server::StoreServiceServer<()>>::to(servers))
        .add_service(Forwarded::<access_service_server::AccessServiceServer<()>>::to(servers))
        .add_service(Forwarded::<audit_service_server::AuditServiceServer<()>>::to(servers))
        .add_service(Forwarded::<monitoring_service_server::MonitoringServiceServer<()>>::to(servers))
        .add_service(Forwarded::<HealthServer<()>>::to(servers))
        .add_service(Forwarded::<v1::ServerReflectionServer<()>>::to(servers))
        .add_service(Forwarded::<v1alpha::ServerReflectionServer<()>>::to(servers))
        .add_service(LocalServiceServer::from_arc(local_api))
        .add_service(AdminsOnly { servers: servers.clone(), service: import::service(Some(host)) })
        .serve_with_incoming(incoming(listener))
        .await?;
    Ok(())
}

/// Returns a request filter that admits only the nodes that the list names as servers.
fn servers_only(node_directory: NodeDirectoryCache) -> impl Interceptor + Clone + Send + Sync + 'static {
    move |request: Request<()>| match request.extensions().get() {
        Some(&CallingNode(node)) if node_directory.is_server(node) => Ok(request),
        _ => Err(Status::permission_denied("only servers may call this service")),
    }
}

/// Serves the gRPC API to other nodes, once the list of the cluster's nodes is available.
async fn peers(
    keyring: Arc<Keyring>,
    node_directory: NodeDirectoryCache,
    routes: Routes,
    listen: Option<NodeAddress>,
    tls: Tls,
) -> Result<(), RunError> {
    let gate = Arc::new(node_directory.clone());
    let (incoming, accept) =
        cluster::listen(&keyring, gate, &tls, listen, node_directory.await_list()).await?;
    let members = blixard_raft::grpc::configure_server(tonic::transport::Server::builder())
        .layer(InterceptorLayer::new(calling_node))
        .serve_with_incoming(routes, incoming.members);
    let relay = JoinServiceServer::new(NoticeRelay(keyring.files().clone()));
    let unauthenticated = for_unauthenticated(relay).serve_with_incoming(incoming.unauthenticated);
    tokio::select! {
        served = members => served?,
        served = unauthenticated => served?,
        () = accept => {}
    }
    Ok(())
}
