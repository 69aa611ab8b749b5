//! The real server and host agents in this process, with fakes for Nix and systemd, so that VMs can be deployed.
//!
//! Raft, the gate, volumes, snapshots and the network of `n1` are real. The default socket is root's, and the socket
//! `alice.sock` belongs to the Unix account `alice`.

pub(crate) mod flakes;
mod haproxy;
mod host;
mod programs;
mod storage;
#[path = "../../src/system.rs"]
mod system;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use blixard_closure::FileSigner;
use blixard_core::cluster::state::version::StateMachineVersion;
use blixard_core::fencing::state::timings::Profile;
use blixard_core::model::command::{Command, MembershipCommand, Outcome};
use blixard_core::model::{Role, Roles};
use blixard_core::ports::Clock as _;
use blixard_core::ports::consensus::{Consensus as _, SharedConsensus};
use blixard_fakes::git::FakeGit;
use blixard_fakes::nix::FakeNix;
use blixard_fakes::units::FakeProgram;
use blixard_fakes::webhook::FakeWebhook;
use blixard_launcher::Launcher;
use blixard_model::unit::RunUnitName;
use blixard_model::{ClusterId, NodeId, Sha256Hash, VmId};
use blixard_network::Lego;
use blixard_nix::LogFiles;
use blixard_pki::KeyFiles;
use blixard_raft::{RaftNode, RaftOptions};
use blixard_server::leader::duties::{self, DutyPorts};
use blixard_server::leader::{self};
use blixard_server::roots::{self, BuildsInFlight};
use blixard_server::{
    AuditLog, Builder, CallingNode, Forwarding, Gate, Keyring, LeaseManagerHandle, Listener, LocalLogin,
    LocalUser, PeerCertificate, PeerChannels, ProposeFailure, Server, Services, StateStore, bootstrap,
    fencing,
};
use futures_util::StreamExt as _;
use system::{DataDisk, KernelEntropy, SystemClock};
use tokio::net::UnixListener;
use tonic::service::{InterceptorLayer, Routes};
use tonic::transport::Channel;
use tonic::{Extensions, Request, Status};

use crate::HOME;
use host::{FakeHost, Sockets};

const FIRST: NodeId = NodeId(1);
const FIRST_ROLES: [Role; 3] = [Role::Server, Role::Host, Role::Builder];

pub(crate) struct FakeNode {
    server: Server,
    gate: Gate,
    routes: Routes,
    nix: FakeNix,
    git: Arc<FakeGit>,
    webhook: Arc<FakeWebhook>,
    hosts: BTreeMap<NodeId, FakeHost>,
}

struct NoPeers;

#[async_trait]
impl PeerChannels for NoPeers {
    async fn channel(&self, node: NodeId) -> Result<Channel, Status> {
        Err(Status::unavailable(format!("node {node} does not listen")))
    }
}

impl FakeNode {
    pub(crate) async fn start(hold_version: Option<StateMachineVersion>) -> Self {
        let (dir, state, nix) =
            (Path::new(HOME).join("data"), Arc::new(StateStore::default()), FakeNix::new());
        std::fs::create_dir(&dir).unwrap();
        let raft = Arc::new(RaftNode::open(RaftOptions::new(FIRST, &dir), state.clone()).await.unwrap());
        raft.initialize_single().await.unwrap();
        raft.raft_statuses().any(|status| std::future::ready(status.leads())).await;
        let log: SharedConsensus = raft.clone();
        let (leases, lease_requests) = LeaseManagerHandle::new();
        let (git, webhook) = (Arc::new(FakeGit::default()), Arc::new(FakeWebhook::default()));
        let builder = Builder {
            git: git.clone(),
            logs: Arc::new(LogFiles(dir.join("failed-builds"))),
            spool: Arc::new(nix.clone()),
            evaluator: Arc::new(flakes::Evaluator(nix.clone())),
            store: Arc::new(nix.clone()),
            signer: Arc::new(FileSigner::open(&dir, &KernelEntropy).unwrap()),
        };
        let server = Server {
            node: FIRST,
            version: env!("CARGO_PKG_VERSION"),
            state,
            consensus: Arc::new(Forwarding::new(log.clone(), Arc::new(NoPeers))),
            log,
            membership: raft,
            peers: Arc::new(NoPeers),
            leases,
            audit: AuditLog::open(&dir.join("audit"), FIRST).unwrap(),
            duty_failures: blixard_server::DutyFailures::default(),
            old_servers: blixard_server::OldServers::default(),
            keyring: Arc::new(Keyring::open(KeyFiles::below(&dir)).unwrap()),
            address: None,
            disk: Arc::new(DataDisk(dir)),
            clock: Arc::new(SystemClock),
            entropy: Arc::new(KernelEntropy),
            builder: Some(builder),
        };
        let name = "n1".parse().unwrap();
        let roles = Roles::from(FIRST_ROLES);
        // A hold applies only to an existing cluster.
        if let Some(machine_version) = hold_version {
            propose(&server, Command::InitCluster { cluster: ClusterId([1; 16]), machine_version })
                .await
                .unwrap();
        }
        bootstrap::found_cluster(&server, &name, &roles).await.unwrap();
        bootstrap::announce(server.clone(), name, roles, hold_version).await;
        // No lease may expire because the machine is busy.
        tokio::spawn(fencing::leader::run(server.clone(), lease_requests, Some(Profile::Relaxed.timings())));
        let (gate, routes) = (Gate::new(server.clone()), start_services(&server, webhook.clone()));
        let mut node = Self { server, gate, routes, nix, git, webhook, hosts: BTreeMap::new() };
        let mut alice = Extensions::new();
        alice.insert(LocalUser(1000));
        alice.insert(LocalLogin("alice".to_owned()));
        node.serve("alice.sock".into(), Listener::Socket, alice, node.routes.clone());
        node.start_host(FIRST).await;
        node
    }

    /// Serves `routes` to a caller that `identity` describes.
    fn serve(&self, path: PathBuf, listener: Listener, identity: Extensions, routes: Routes) {
        let identify = move |mut request: Request<()>| {
            request.extensions_mut().extend(identity.clone());
            Ok(request)
        };
        let connections = blixardd::transport::socket_listener::incoming(UnixListener::bind(path).unwrap());
        let server = blixardd::transport::http2::socket_server().layer(InterceptorLayer::new(identify));
        tokio::spawn(server.serve_with_incoming(self.gate.guard(listener, routes), connections));
    }

    fn serve_moves(&self, from: NodeId, to: NodeId, target: &FakeHost) {
        let mut identity = Extensions::new();
        identity.insert(CallingNode(from));
        self.serve(host::peer_socket(from, to), Listener::Nodes, identity, target.move_routes());
    }

    async fn start_host(&mut self, node: NodeId) {
        if !self.hosts.contains_key(&node) {
            let (mut identity, mut listener) = (Extensions::new(), Listener::Socket);
            if node == FIRST {
                identity.insert(LocalUser(0));
            } else {
                let (name, roles) = (format!("n{node}").parse().unwrap(), [Role::Host].into());
                propose(&self.server, Command::RegisterNode { node, name, roles }).await.unwrap();
                identity.insert(CallingNode(node));
                let certify = Command::Membership(MembershipCommand::CertifyNode { node, shown: None });
                if let Ok(Outcome::Certified { serial, .. }) = propose(&self.server, certify).await {
                    identity.insert(PeerCertificate(serial));
                }
                listener = Listener::Nodes;
            }
            let host = FakeHost::new(node, &self.nix);
            self.serve(host::socket(node), listener, identity, host.add_services(self.routes.clone()));
            for (other, other_host) in &self.hosts {
                self.serve_moves(node, *other, other_host);
                self.serve_moves(*other, node, &host);
            }
            self.hosts.insert(node, host);
        }
        self.hosts.get_mut(&node).unwrap().start_agent();
        let (state, mut changes) = (&self.server.state, self.server.state.changes());
        while state.read(|state| state.nodes[&node].session.is_none()) {
            changes.changed().await.unwrap();
        }
    }

    /// The commands for VMs act on `n1`.
    pub(crate) async fn control(&mut self, words: &[&str]) -> String {
        let first = &self.hosts[&FIRST];
        let node = |name: &str| NodeId(name.trim_start_matches('n').parse().unwrap());
        let vm = |name: &str| name.parse::<VmId>().unwrap();
        match *words {
            ["start-host", name] => self.start_host(node(name)).await,
            ["stop-host", name] => self.hosts.get_mut(&node(name)).unwrap().stop_agent().await,
            ["guests", "run"] => first.set_program(FakeProgram::Runs),
            ["guests", "fail"] => first.set_program(FakeProgram::Fails),
            ["guests", "complete"] => first.set_program(FakeProgram::Completes),
            ["fill-disk", name] => first.hypervisor.set_disk_full(&vm(name), true),
            ["free-disk", name] => first.hypervisor.set_disk_full(&vm(name), false),
            ["print", name, ref text @ ..] => {
                first.journal.print(&RunUnitName::of(&vm(name)), SystemClock.wall(), &text.join(" "));
            }
            ["console", name] => first.serve_console(&vm(name)),
            [verb @ ("push" | "force-push"), digit, ref json @ ..] => {
                let source = flakes::commit(&self.nix, &json.join(" "));
                self.git.push(digit.parse().unwrap(), source, verb != "push");
            }
            // Only a host that starts after this has a certificate, and can report about operations.
            ["authority"] => {
                let adopt = MembershipCommand::AdoptAuthority { fingerprint: Sha256Hash::of(b"authority") };
                propose(&self.server, Command::Membership(adopt)).await.unwrap();
            }
            ["end-hold"] => {
                bootstrap::announce(self.server.clone(), "n1".parse().unwrap(), FIRST_ROLES.into(), None)
                    .await;
            }
            ["messages"] => return self.webhook.take().concat(),
            ["units", name] => return self.hosts[&node(name)].running().await,
            _ => panic!("unknown control: {words:?}"),
        }
        String::new()
    }
}

async fn propose(server: &Server, command: Command) -> Result<Outcome, ProposeFailure> {
    let proposer = server.proposer();
    proposer.propose(proposer.fresh_request(), command).await
}

/// Starts the server's tasks, and returns its services.
fn start_services(server: &Server, webhook: Arc<FakeWebhook>) -> Routes {
    let (builds, hosts) = (BuildsInFlight::default(), Arc::new(Sockets(FIRST)));
    let acme = Arc::new(Lego(Launcher::new(Arc::new(programs::MountNamespaces))));
    tokio::spawn(leader::run(server.clone()));
    let ports = DutyPorts {
        builds: builds.clone(),
        hosts: hosts.clone(),
        acme: acme.clone(),
        webhook: webhook.clone(),
        keep_generations: 10,
    };
    tokio::spawn(duties::run(server.clone(), duties::all(ports)));
    tokio::spawn(blixard_server::follow_cluster_key(server.clone()));
    tokio::spawn(blixard_server::follow_audit(server.clone()));
    tokio::spawn(roots::run(server.clone(), builds.clone()));
    let network = blixard_server::network_service(server, hosts.clone(), Some(acme));
    let services = Services { network, ..blixard_server::services(server, builds, hosts) };
    Routes::new(services.access)
        .add_service(services.audit)
        .add_service(services.build)
        .add_service(services.gitops)
        .add_service(blixard_server::notification_service(server, webhook))
        .add_service(services.cluster)
        .add_service(services.deploy)
        .add_service(services.deployment)
        .add_service(services.guest)
        .add_service(services.host)
        .add_service(services.monitoring)
        .add_service(services.network)
        .add_service(services.operation)
        .add_service(services.operation_peer)
        .add_service(services.placement)
        .add_service(services.secret)
        .add_service(services.secret_peer)
        .add_service(services.snapshot)
        .add_service(services.volume_file)
        .add_service(services.task)
        .add_service(services.vm)
        .add_service(services.volume)
        .add_service(services.volume_backup)
}
