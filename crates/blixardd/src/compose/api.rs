//! A server's API listeners: the local socket, and TLS for nodes and unauthenticated peers.

use std::path::PathBuf;
use std::sync::Arc;

use blixard_api::v1::backup_service_server::BackupServiceServer;
use blixard_api::v1::console_service_server::ConsoleServiceServer;
use blixard_api::v1::join_service_server::{JoinService, JoinServiceServer};
use blixard_api::v1::local_service_server::LocalServiceServer;
use blixard_closure::ClosureServer;
use blixard_host::console::{self, ConsoleApi};
use blixard_host::{Host, guest, import};
use blixard_linux::systemd::Journalctl;
use blixard_model::NodeAddress;
use blixard_raft::RaftNode;
use blixard_server::{Gate, Listener, NotificationService, Server, Services, StoreService};
use tonic::service::interceptor::InterceptedService;
use tonic::service::{Interceptor, InterceptorLayer, Routes};
use tonic::transport::server::Router;

use super::RunError;
use super::live_join::LocalApi;
use super::metrics::UsageService;
use crate::cluster_backup::{BackupApi, LastBackup};
use crate::net::cluster::{self, StateGate, Tls, calling_node, servers_only};
use crate::net::socket::{SocketAccess, admit_root};
use crate::transport::socket_listener::incoming;

/// Maximum size in bytes of a message from an unauthenticated peer. A join request holds only a token, a key and a few
/// names.
const UNAUTHENTICATED_MESSAGE_MAX: usize = 16 << 10;

/// The services about this node's own VMs. On a node that is not a host, they have none.
#[derive(Clone)]
pub(super) struct HostApis {
    pub(super) agent: Option<Host>,
    pub(super) state_dir: PathBuf,
    pub(super) usage: UsageService,
}

impl HostApis {
    /// Adds the services that only servers call, for the callers that `admit` accepts.
    fn add_internal(
        &self,
        routes: Routes,
        admit: impl Interceptor + Clone + Send + Sync + 'static,
    ) -> Routes {
        let (guests, network, operations) =
            self.agent.clone().map_or_default(|host| (host.guests, host.network, host.operations));
        routes
            .add_service(InterceptedService::new(operations.service(), admit.clone()))
            .add_service(InterceptedService::new(operations.file_service(), admit.clone()))
            .add_service(InterceptedService::new(guest::service(guests), admit.clone()))
            .add_service(InterceptedService::new(network.service(), admit.clone()))
            .add_service(InterceptedService::new(self.usage.clone(), admit))
    }

    fn consoles(&self) -> ConsoleServiceServer<ConsoleApi> {
        console::service(Arc::new(Journalctl::new("journalctl")), &self.state_dir)
    }

    /// Adds the services that every node offers to the others.
    pub(super) fn add_for_nodes(
        &self,
        routes: Routes,
        closures: ClosureServer,
        servers_only: impl Interceptor + Clone + Send + Sync + 'static,
    ) -> Routes {
        let operations = self.agent.as_ref().map_or_default(|host| host.operations.clone());
        self.add_internal(routes, servers_only.clone())
            .add_service(InterceptedService::new(self.consoles(), servers_only))
            .add_service(operations.move_service())
            .add_service(closures.block_service())
            .add_service(closures.service())
    }
}

/// The parts that the listeners share.
#[derive(Clone)]
pub(super) struct Apis {
    pub(super) gate: Gate,
    /// Health and reflection.
    pub(super) standard: Routes,
    pub(super) services: Services,
    pub(super) stores: StoreService,
    pub(super) notifications: NotificationService,
    pub(super) host: HostApis,
    pub(super) last_backup: LastBackup,
}

impl Apis {
    /// The services for users that every listener has.
    fn for_users(&self) -> Routes {
        let Self { standard, services, stores, notifications, .. } = self.clone();
        standard
            .add_service(services.vm)
            .add_service(services.guest)
            .add_service(services.network)
            .add_service(services.volume)
            .add_service(services.operation)
            .add_service(services.snapshot)
            .add_service(services.volume_file)
            .add_service(services.volume_backup)
            .add_service(services.placement)
            .add_service(services.deploy)
            .add_service(services.deployment)
            .add_service(services.build)
            .add_service(services.gitops)
            .add_service(notifications)
            .add_service(services.cluster)
            .add_service(services.secret)
            .add_service(services.task)
            .add_service(services.access)
            .add_service(services.audit)
            .add_service(services.monitoring)
            .add_service(stores)
    }

    pub(super) fn backups(&self, server: &Server) -> BackupApi {
        BackupApi { server: server.clone(), last_backup: self.last_backup.clone() }
    }

    /// Also the services for users that act on this node itself, which other nodes do not forward.
    pub(super) fn for_direct_users(&self, server: &Server, local_api: Arc<LocalApi>) -> Routes {
        self.for_users()
            .add_service(BackupServiceServer::new(self.backups(server)))
            .add_service(LocalServiceServer::from_arc(local_api))
            .add_service(import::service(self.host.agent.clone()))
    }
}

/// Serves the API to root and the members of `api.group` on the local Unix socket.
pub(super) async fn local(
    Apis { gate, services, host, .. }: Apis,
    for_users: Routes,
    listener: tokio::net::UnixListener,
    access: SocketAccess,
) -> Result<(), RunError> {
    let routes = host
        .add_internal(for_users, admit_root)
        .add_service(host.consoles())
        .add_service(InterceptedService::new(services.host, admit_root))
        .add_service(services.operation_peer)
        .add_service(services.secret_peer);
    crate::transport::http2::socket_server()
        .layer(InterceptorLayer::new(move |request| access.admit(request)))
        .serve_with_incoming(gate.guard(Listener::Socket, routes), incoming(listener))
        .await?;
    Ok(())
}

/// Decides which nodes may connect, and publishes the TLS configuration.
pub(super) struct PeerTls {
    pub(super) sender: Tls,
    pub(super) gate: Arc<StateGate>,
}

/// Serves the gRPC API to other nodes, once this node has a TLS certificate.
pub(super) async fn cluster(
    server: Server,
    apis: Apis,
    closures: ClosureServer,
    raft: RaftNode,
    listen: Option<NodeAddress>,
    tls: PeerTls,
) -> Result<(), RunError> {
    let (incoming, accept) =
        cluster::listen(&server.keyring, tls.gate, &tls.sender, listen, async {}).await?;
    let for_users = apis.for_users();
    let Apis { gate, services, host, .. } = apis;
    let servers_only = servers_only(Arc::clone(&server.state));
    let raft = blixard_raft::grpc::service(Arc::new(raft));
    let routes = host
        .add_for_nodes(for_users, closures, servers_only.clone())
        .add_service(services.host)
        .add_service(services.peer)
        .add_service(services.secret_peer)
        .add_service(services.audit_peer)
        .add_service(services.gitops_peer)
        .add_service(services.operation_peer)
        .add_service(InterceptedService::new(raft, servers_only));
    let members = blixard_raft::grpc::configure_server(tonic::transport::Server::builder())
        .layer(InterceptorLayer::new(calling_node))
        .serve_with_incoming(gate.guard(Listener::Nodes, routes), incoming.members);
    let unauthenticated = for_unauthenticated(services.join).serve_with_incoming(incoming.unauthenticated);
    tokio::select! {
        served = members => served?,
        served = unauthenticated => served?,
        () = accept => {}
    }
    Ok(())
}

/// Builds the server for join requests. Anyone who can reach the port may call this service, so the memory per
/// connection is tightly limited.
pub(super) fn for_unauthenticated<J: JoinService>(join: JoinServiceServer<J>) -> Router {
    tonic::transport::Server::builder()
        .max_concurrent_streams(1)
        .add_service(join.max_decoding_message_size(UNAUTHENTICATED_MESSAGE_MAX))
}

#[cfg(test)]
mod tests {
    use blixard_api::v1::join_service_client::JoinServiceClient;
    use blixard_api::v1::{JoinRequest, JoinResponse, RecoveriesRequest, RecoveriesResponse};
    use tokio::net::TcpListener;
    use tokio::task::JoinSet;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::transport::Endpoint;
    use tonic::{Code, Request, Response, Status};

    use super::*;

    struct Joins;

    #[tonic::async_trait]
    impl JoinService for Joins {
        async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
            Ok(Response::new(JoinResponse::default()))
        }

        async fn recoveries(
            &self,
            _: Request<RecoveriesRequest>,
        ) -> Result<Response<RecoveriesResponse>, Status> {
            Ok(Response::new(RecoveriesResponse::default()))
        }
    }

    #[tokio::test]
    async fn oversized_join_request_is_rejected() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let mut serving = JoinSet::new();
        let served = for_unauthenticated(JoinServiceServer::new(Joins));
        serving.spawn(served.serve_with_incoming(TcpListenerStream::new(listener)));
        let mut client = JoinServiceClient::new(Endpoint::from_shared(address).unwrap().connect_lazy());
        for (bytes, refused) in [(1 << 10, None), (UNAUTHENTICATED_MESSAGE_MAX, Some(Code::OutOfRange))] {
            let request = JoinRequest { signing_request: vec![0; bytes].into(), ..JoinRequest::default() };
            assert_eq!(client.join(request).await.err().map(|refusal| refusal.code()), refused, "{bytes}");
        }
    }
}
