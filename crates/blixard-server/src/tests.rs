//! Fixtures that the tests of several subjects share.

use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_core::access::state::{Grants, TenantRole};
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::command::{Command, Deploy, DeployRollout, TakeOver, VmDefinition};
use blixard_core::model::{HostPolicy, NodeFacts, Role};
use blixard_model::{ClosureRef, ClusterId, Definition, DeploymentId, NodeId, Sha256Hash, StorePath};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::service::Routes;
use tonic::transport::{Channel, Endpoint, Server};

use crate::{ConsoleAccess, PeerChannels};

pub(crate) fn init_cluster() -> Command {
    Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: SUPPORTED_VERSIONS.newest }
}

/// Registers a node with the name `nID`.
pub(crate) fn register(id: u64, role: Role) -> Command {
    Command::RegisterNode { node: NodeId(id), name: format!("n{id}").parse().unwrap(), roles: [role].into() }
}

pub(crate) fn facts() -> NodeFacts {
    NodeFacts {
        cpus: 4,
        memory_mib: 1000,
        system: "x86_64-linux".to_owned(),
        kvm: false,
        kernel: "6.12".to_owned(),
        version: "0.1.0".to_owned(),
        disk_mib: None,
        hypervisors: [].into(),
        shared: [].into(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
        nix_version: String::new(),
        policy: HostPolicy::default(),
    }
}

/// An unsigned deployment of one VM.
pub(crate) fn deployment(name: &str, spec: Definition) -> Deploy {
    let root: StorePath = "/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-web".parse().unwrap();
    let hash = Sha256Hash([0; 32]);
    let closure =
        ClosureRef { root: root.clone(), nar_hash: hash, closure_digest: hash, path_count: 1, nar_size: 1 };
    let system = "x86_64-linux".to_owned();
    Deploy {
        deployment: DeploymentId([7; 16]),
        source: "path:/infra".parse().unwrap(),
        named: None,
        take_over: TakeOver::Refuse,
        vms: vec![VmDefinition { vm: name.parse().unwrap(), drv: root, system, closure, spec }],
        builder: None,
        base_revision: None,
        rollout: DeployRollout::default(),
    }
}

/// The grants of a user with one role.
pub(crate) fn grants(tenant: &str, role: TenantRole) -> Grants {
    Grants { roles: [(tenant.parse().unwrap(), role)].into(), ..Grants::default() }
}

/// The task of a gRPC server, which ends when this is dropped.
pub(crate) type Serving = JoinSet<Result<(), tonic::transport::Error>>;

/// Serves `routes` on a free port of the loopback interface.
pub(crate) async fn serve(routes: Routes) -> (Channel, Serving) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let mut serving = JoinSet::new();
    serving.spawn(Server::builder().add_routes(routes).serve_with_incoming(TcpListenerStream::new(listener)));
    (endpoint.connect_lazy(), serving)
}

/// Hosts whose consoles never respond, and that have no other service.
pub(crate) struct NoHosts;

#[async_trait]
impl ConsoleAccess for NoHosts {
    async fn of(&self, _: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        std::future::pending().await
    }
}

/// Returns the same result for every connection attempt.
pub(crate) struct FixedChannel(pub(crate) Result<Channel, Status>);

impl FixedChannel {
    pub(crate) fn unreachable() -> Self {
        Self(Err(Status::unavailable("unreachable")))
    }
}

#[async_trait]
impl PeerChannels for FixedChannel {
    async fn channel(&self, _: NodeId) -> Result<Channel, Status> {
        self.0.clone()
    }
}

#[async_trait]
impl ConsoleAccess for FixedChannel {
    async fn of(&self, _: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        self.0.clone().map(ConsoleServiceClient::new)
    }
}
