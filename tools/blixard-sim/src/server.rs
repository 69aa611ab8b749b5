//! A node that runs the server code: replicated state, forwarding to the leader, and gRPC.
//!
//! It is composed as in `blixardd`. Local clients write and read through it, whichever node leads. Their registers are
//! node names: a rename is not idempotent, and each one produces an event. Nodes that are also hosts run the leader
//! tasks and a builder.

mod channels;
mod outside;
mod renumbering;
mod unasked;
pub(crate) mod watcher;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use blixard_closure::FileSigner;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::fencing::state::timings::Profile;
use blixard_core::model::command::{Command, MembershipCommand, SecretCommand};
use blixard_core::model::{ClusterState, EVENTS_KEPT, Role, Roles};
use blixard_core::ports::Clock;
use blixard_core::ports::consensus::SharedConsensus;
use blixard_fakes::git::{FakeGit, FakeLogs};
use blixard_fakes::ingress::HungAcmeClient;
use blixard_fakes::webhook::FakeWebhook;
use blixard_model::{ClusterId, NodeAddress, NodeId, NodeName};
use blixard_pki::{ClusterKey, KeyFiles};
use blixard_raft::RaftNode;
use blixard_server::fencing::leader::LeaseRequests;
use blixard_server::leader;
use blixard_server::leader::duties::{self, DutyPorts};
use blixard_server::roots::{self, BuildsInFlight};
use blixard_server::{
    Builder, CallingNode, Forwarding, Keyring, LeaseManagerHandle, LocalUser, Server, StateStore, bootstrap,
    fencing, services,
};
use futures_util::{StreamExt as _, stream};
use outside::{NoConsoles, Outside};
use renumbering::Renumbering;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tonic::service::interceptor::InterceptedService;
use tonic::{Request, Status};
use unasked::Unasked;

use crate::machine::SimMachine;
use crate::net::End;
use crate::profile::{BrokenRule, Changes};
use crate::shared::{Phase, Shared};

pub(crate) use channels::Channels;

/// Few, so that clients contend for them.
const REGISTERS: u64 = 4;
/// ID of the first node whose name serves as a register.
const FIRST_REGISTER: u64 = 1000;
/// Clients per node. Profiles with a VM workload use one slower client instead.
const CLIENTS: u64 = 2;
/// Number of writes in a storm: more than the number of events that servers retain.
const STORM: u64 = EVENTS_KEPT as u64 + 100;
/// Number of concurrent writes in a storm.
const STORM_CONCURRENCY: usize = 64;
/// Client timeout.
const TIMEOUT: Duration = Duration::from_secs(3);

/// Builds a server from simulated parts.
pub(crate) fn compose(
    shared: &Shared,
    id: NodeId,
    node: &RaftNode,
    state_store: Arc<StateStore>,
) -> Option<(Server, LeaseRequests)> {
    let outside =
        Arc::new(Outside { rng: shared.rng.fork(), node: id, wall_clocks: shared.wall_clocks.clone() });
    let log: SharedConsensus = match shared.profile.broken {
        Some(BrokenRule::ForwardsAsNewCalls) => Arc::new(Renumbering::new(node.clone(), outside.clone())),
        _ => Arc::new(node.clone()),
    };
    let peers = Arc::new(Channels::new(shared.net.clone(), id));
    let machine = shared.machine(id);
    let clock: Arc<dyn Clock> = machine.as_ref().map_or(outside.clone(), SimMachine::clock);
    let (leases, lease_requests) = LeaseManagerHandle::new();
    if shared.profile.changes != Changes::Runners {
        keys(machine.as_ref()).save_cluster_key(&cluster_key()?).ok()?;
    }
    let server = Server {
        audit: blixard_server::AuditLog::disabled(),
        node: id,
        version: "simulated",
        state: state_store,
        consensus: Arc::new(Forwarding::new(log.clone(), peers.clone())),
        log,
        membership: Arc::new(node.clone()),
        peers,
        leases,
        duty_failures: blixard_server::DutyFailures::default(),
        old_servers: blixard_server::OldServers::default(),
        keyring: Arc::new(Keyring::open(keys(machine.as_ref())).ok()?),
        address: if machine.is_some() { Some(address(id)?) } else { None },
        disk: outside.clone(),
        clock,
        builder: match machine {
            Some(machine) => Some(builder(&machine, &outside)?),
            None => None,
        },
        entropy: outside,
    };
    Some((server, lease_requests))
}

/// Nodes without a simulated machine have no keys.
fn keys(machine: Option<&SimMachine>) -> KeyFiles {
    match machine {
        Some(machine) => KeyFiles::below(&machine.dir()),
        None => KeyFiles::below(Path::new("/nonexistent/blixard-sim")),
    }
}

fn builder(machine: &SimMachine, outside: &Outside) -> Option<Builder> {
    let (spool, evaluator, store) =
        (Arc::new(machine.nix()), Arc::new(machine.nix()), Arc::new(machine.nix()));
    let signer = Arc::new(FileSigner::open(&machine.dir(), outside).ok()?);
    let (git, logs) = (Arc::new(FakeGit::default()), Arc::new(FakeLogs::default()));
    Some(Builder { spool, evaluator, store, signer, git, logs })
}

/// Starts a server's background tasks, as `blixardd` does.
pub(crate) fn start_duties(
    (shared, node): (&Shared, &RaftNode),
    server: &Server,
    builds: BuildsInFlight,
    lease_requests: LeaseRequests,
    tasks: &mut JoinSet<()>,
) -> Option<()> {
    let timings = Some(Profile::Fast.timings());
    let log: SharedConsensus = match shared.profile.broken {
        Some(BrokenRule::GrantsUnasked) => Arc::new(Unasked(node.clone())),
        _ => Arc::clone(&server.log),
    };
    let granting = Server { log, ..server.clone() };
    tasks.spawn(leader::run(server.clone()));
    let ports = DutyPorts {
        builds: builds.clone(),
        hosts: Arc::new(NoConsoles),
        acme: Arc::new(HungAcmeClient::default()),
        webhook: Arc::new(FakeWebhook::default()),
        keep_generations: blixard_core::model::GENERATIONS_KEPT,
    };
    tasks.spawn(duties::run(server.clone(), duties::all(ports)));
    tasks.spawn(fencing::leader::run(granting, lease_requests, timings));
    let (name, announced) = (name(&node_name(server.node))?, server.clone());
    tasks.spawn(async move {
        let known = |state: &ClusterState| state.nodes.contains_key(&announced.node);
        while !announced.state.read(known) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        bootstrap::announce(announced, name, every_role(), None).await;
    });
    tasks.spawn(roots::run(server.clone(), builds));
    Some(())
}

pub(crate) fn every_role() -> Roles {
    [Role::Server, Role::Host, Role::Builder].into()
}

pub(crate) fn node_name(node: NodeId) -> String {
    format!("server-{node}")
}

/// The node's advertised address.
pub(crate) fn address(node: NodeId) -> Option<NodeAddress> {
    format!("{}:7000", node_name(node)).parse().ok()
}

/// Serves gRPC on incoming connections until dropped.
pub(crate) async fn serve(server: Server, builds: BuildsInFlight, ends: mpsc::UnboundedReceiver<End>) {
    let services = services(&server, builds, Arc::new(NoConsoles));
    let incoming = stream::unfold(ends, |mut ends| async {
        ends.recv().await.map(|end| (Ok::<_, io::Error>(end), ends))
    });
    let router = tonic::transport::Server::builder()
        .add_service(services.peer)
        .add_service(services.cluster)
        .add_service(services.host)
        .add_service(services.join)
        .add_service(services.deploy)
        .add_service(services.placement)
        .add_service(services.deployment)
        .add_service(services.secret)
        .add_service(InterceptedService::new(services.secret_peer, as_local_root))
        .add_service(services.operation)
        .add_service(InterceptedService::new(services.operation_peer, as_local_root))
        .add_service(services.vm);
    // Returns when the node leaves the network.
    drop(router.serve_with_incoming(incoming).await);
}

/// Simulated nodes have no certificates, so each host fetches secrets from its own server, and reports there.
#[expect(clippy::unnecessary_wraps, reason = "an interceptor returns a result")]
fn as_local_root(mut request: Request<()>) -> Result<Request<()>, Status> {
    request.extensions_mut().remove::<CallingNode>();
    request.extensions_mut().insert(LocalUser(0));
    Ok(request)
}

/// Every machine starts with this key, so that ciphertexts are the same in each run.
fn cluster_key() -> Option<ClusterKey> {
    ClusterKey::from_hex(&"11".repeat(32)).ok()
}

fn name(text: &str) -> Option<NodeName> {
    text.parse().ok()
}

/// Initializes the state of a new cluster.
pub(crate) async fn prepare(shared: Shared, server: Server) {
    let mut commands = vec![Command::InitCluster {
        cluster: ClusterId([1; 16]),
        machine_version: SUPPORTED_VERSIONS.newest,
    }];
    for node in shared.founders() {
        let Some(name) = name(&node_name(node)) else { continue };
        if !shared.profile.program.hosts() {
            commands.push(Command::RegisterNode { node, name, roles: [Role::Server].into() });
            continue;
        }
        commands.push(Command::RegisterNode { node, name, roles: every_role() });
        if let Some(address) = address(node) {
            commands.push(Command::Membership(MembershipCommand::SetAddress { node, address }));
        }
    }
    if shared.profile.changes != Changes::Runners
        && let Some(key) = cluster_key()
    {
        commands.push(Command::Secret(SecretCommand::AdoptKey { fingerprint: key.fingerprint() }));
    }
    let proposer = server.proposer();
    for command in commands {
        while proposer.propose(proposer.fresh_request(), command.clone()).await.is_err() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

/// Returns whether the cluster is ready for clients.
pub(crate) fn is_prepared(state: &ClusterState, servers: usize) -> bool {
    state.nodes.len() >= servers
        && state.nodes.values().all(|node| node.address.is_none() || node.session.is_some())
}

/// Starts one node's clients.
pub(crate) fn start_clients(shared: &Shared, server: &Server, tasks: &mut JoinSet<()>) {
    // Registers use up node IDs, so the ID of a joining machine would be unpredictable.
    if shared.profile.spare > 0 {
        return;
    }
    let (clients, pause) =
        if shared.profile.program.hosts() { (1, (150, 900)) } else { (CLIENTS, (20, 150)) };
    for _ in 0..clients {
        tasks.spawn(client(shared.clone(), server.clone(), pause));
    }
}

/// Writes and reads through this server, whichever node leads, until the quiet phase.
async fn client(shared: Shared, server: Server, (least, most): (u64, u64)) {
    let rng = shared.rng.fork();
    while shared.phase() != Phase::Quiet {
        tokio::time::sleep(rng.millis(least, most)).await;
        if shared.phase() == Phase::Forming {
            continue;
        }
        if shared.take_storm() {
            storm(&server, &shared).await;
        }
        let register = rng.below(REGISTERS);
        let begun = shared.history.now();
        let read = match rng.below(10) {
            0..=5 => {
                write(&shared, &server, register).await;
                continue;
            }
            6..=7 => tokio::time::timeout(TIMEOUT, server.consensus.linearize()).await,
            _ => tokio::time::timeout(TIMEOUT, server.consensus.linearize_by_lease()).await,
        };
        if matches!(read, Ok(Ok(_))) {
            let found = server.state.read(|state| register_of(state, register));
            shared.history.read(register, found, begun);
        }
    }
}

async fn write(shared: &Shared, server: &Server, register: u64) {
    let value = shared.fresh_value();
    let Some(name) = name(&format!("v{value}")) else { return };
    let node = NodeId(FIRST_REGISTER + register);
    let command = Command::RegisterNode { node, name, roles: [Role::Builder].into() };
    let begun = shared.history.begin(register, value);
    let proposer = server.proposer();
    let proposed = tokio::time::timeout(TIMEOUT, proposer.propose(proposer.fresh_request(), command));
    if let Ok(Ok(_)) = proposed.await {
        shared.history.acknowledge(&begun);
    }
}

fn register_of(state: &ClusterState, register: u64) -> Option<u64> {
    value_in(state.nodes.get(&NodeId(FIRST_REGISTER + register))?.name.as_str())
}

/// Returns the register value that a node name encodes, if any.
pub(crate) fn value_in(name: &str) -> Option<u64> {
    name.strip_prefix('v')?.parse().ok()
}

/// Writes many values that are never read, so that servers drop their older events.
async fn storm(server: &Server, shared: &Shared) {
    let write = |nth: u64| async move {
        let Some(name) = name(&format!("w{}", shared.fresh_value())) else { return };
        let node = NodeId(FIRST_REGISTER + REGISTERS + nth % REGISTERS);
        let command = Command::RegisterNode { node, name, roles: [Role::Builder].into() };
        let proposer = server.proposer();
        // Writes that time out do not matter.
        drop(tokio::time::timeout(TIMEOUT, proposer.propose(proposer.fresh_request(), command)).await);
    };
    stream::iter(0..STORM).for_each_concurrent(STORM_CONCURRENCY, write).await;
}
