//! A node with the `server` role, which holds the Raft log and serves the API.

use std::sync::Arc;

use blixard_closure::{ClosureServer, FileSigner};
use blixard_core::cluster::directory::Directory;
use blixard_core::model::Role;
use blixard_core::ports::ingress::AcmeClient;
use blixard_core::ports::webhook::Webhook;
use blixard_linux::systemd::Systemd;
use blixard_model::NodeId;
use blixard_network::{Curl, Lego};
use blixard_nix::{LogFiles, NixCli};
use blixard_pki::KeyFiles;
use blixard_raft::{NodeStopped, RaftNode};
use blixard_server::leader::duties::{self, DutyPorts};
use blixard_server::leader::{self};
use blixard_server::roots::{self, BuildsInFlight};
use blixard_server::{
    AuditLog, Builder, Forwarding, Keyring, LeaseManagerHandle, Listener, ReplacementCheck, Server, Services,
    StateStore, access_service, auto_gc, bootstrap, fencing, fetch_authority, run_certificate_renewal,
    services, store_service,
};
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::agent::{AgentDeps, agent};
use super::api::{self, PeerTls};
use super::live_join::LocalApi;
use super::metrics::NodeMetrics;
use super::programs::{self, launcher};
use super::shutdown::Shutdown;
use super::{Next, RunError, background, log, member, remote_api, replaced, standard_services};
use crate::binary_cache::BinaryCache;
use crate::cluster_backup::{self, LastBackup};
use crate::config::Config;
use crate::identity::{FIRST_NODE, IdentityError, NodeFile, node_name};
use crate::net::cluster::{self, ClusterAccess, MeshChannels, StateGate};
use crate::net::servers::NodeDirectoryCache;
use crate::net::socket::listen;
use crate::notify;
use crate::system::{DataDisk, KernelEntropy, SystemClock};
use crate::transport::mesh::Mesh;

/// Runs the node until shutdown.
pub(super) async fn run(
    config: &Config,
    member: Option<NodeFile>,
    stop_signal: impl Future<Output = ()>,
) -> Result<Next, RunError> {
    if NodeDirectoryCache::is_below(&config.storage.data_dir) {
        return Err(IdentityError::JoinedAsHost.into());
    }
    let (tls, tls_of_mesh) = watch::channel(None);
    let state_store = Arc::new(StateStore::default());
    let mesh = Mesh::new(tls_of_mesh, member::addresses(config, member.as_ref(), &state_store))
        .with_keepalive(config.fencing.keepalive());
    let raft = log::open(config, member.as_ref(), &state_store, &mesh).await?;
    let node = member.as_ref().map_or(FIRST_NODE, |member| member.node);
    let check = ReplacementCheck {
        node,
        state: Arc::clone(&state_store),
        peers: Arc::new(MeshChannels(mesh.clone())),
        files: KeyFiles::below(&config.storage.data_dir),
    };
    if let Some(notice) = check.at_start(raft.is_only_voter().await?).await? {
        raft.shutdown().await;
        return replaced::run(config, &check, &notice, stop_signal).await.map(|()| Next::Exit);
    }
    let local_api = LocalApi::new(config, member.is_none().then(|| Arc::clone(&state_store)));
    let gate = Arc::new(StateGate::new(Arc::clone(&state_store), &check.files, member.as_ref())?);
    let opened = Opened { raft: &raft, state_store, node, mesh, tls: PeerTls { sender: tls, gate } };
    let shutdown = Shutdown::default();
    let ended = tokio::select! {
        ended = serve(config, opened, Arc::clone(&local_api), &shutdown) => ended.map(|()| Next::Exit),
        () = shutdown.after(stop_signal) => Ok(Next::Exit),
        () = local_api.restart_requested() => Ok(Next::Restart),
        _ = check.watch(&raft) => Ok(Next::Restart),
    };
    tracing::info!("shutting down; VMs keep running");
    raft.shutdown().await;
    ended
}

/// The Raft log and the peer connections, which are opened before the server's tasks start.
struct Opened<'a> {
    raft: &'a RaftNode,
    state_store: Arc<StateStore>,
    node: NodeId,
    mesh: Mesh,
    tls: PeerTls,
}

/// A new server can take over only with the CA key, so it does not look ready before it has that.
async fn with_authority<T>(server: Server, has_joined: bool, serve: impl Future<Output = T>) -> T {
    if has_joined {
        blixard_server::await_authority(server).await;
    }
    serve.await
}

/// Runs all tasks of a server. The daemon stops when the first one ends.
async fn serve(
    config: &Config,
    opened: Opened<'_>,
    local_api: Arc<LocalApi>,
    shutdown: &Shutdown,
) -> Result<(), RunError> {
    let systemd = Arc::new(Systemd::connect().await?);
    let nix = programs::nix(config, &systemd);
    let (leases, lease_requests) = LeaseManagerHandle::new();
    let signer = Arc::new(FileSigner::open(&config.storage.data_dir, &KernelEntropy)?);
    let server = make_server(config, &opened, &nix, &signer, leases)?;
    let Opened { raft, node, mesh, tls, .. } = opened;
    let (name, roles) = (node_name(config.node.name.clone())?, config.node.roles.clone());
    // A single-node cluster is initialised before the API is served. A larger cluster is not, because that could block
    // on other servers.
    if log::is_alone(raft, node) {
        bootstrap::found_cluster(&server, &name, &roles).await?;
        bootstrap::announce_key(&server).await?;
    }
    let access =
        ClusterAccess { node, socket: config.api.socket.clone(), log: Arc::clone(&server.log), mesh };
    let builds = BuildsInFlight::default();
    let hosts = Arc::new(access.clone());
    let acme: Arc<dyn AcmeClient> = Arc::new(Lego(launcher(config, &systemd)));
    let webhook: Arc<dyn Webhook> = Arc::new(Curl(launcher(config, &systemd)));
    let services = Services {
        network: blixard_server::network_service(&server, hosts.clone(), Some(Arc::clone(&acme))),
        access: access_service(&server, config.token_address()),
        ..services(&server, builds.clone(), hosts.clone())
    };
    let mut parts: JoinSet<Result<(), RunError>> = JoinSet::new();
    let (listener, socket_access) = listen(&config.api.socket, &config.api.group)?;
    let mut metrics = NodeMetrics::new(config, &name, &server.keyring, &systemd);
    let serve = config.transfer.serve();
    let closures = ClosureServer::new(nix.clone(), Arc::clone(&server.clock), serve, cluster::caller);
    let restic = programs::restic(config, &systemd);
    let proxy = metrics.add_proxy(programs::proxy(config, &systemd).await);
    let host = config.node.roles.contains(&Role::Host).then(|| {
        let (mesh, clock, downloads) = (access.mesh, Arc::clone(&server.clock), closures.downloads());
        let (servers, nix, restic) = (hosts.clone(), nix.clone(), restic.clone());
        let uploads = closures.pace();
        let deps = AgentDeps { node, servers, mesh, systemd, nix, clock, downloads, uploads, restic, proxy };
        agent(config, deps)
    });
    let host = host.transpose()?.map(|host| metrics.add_host(host));
    let apis = api::Apis {
        gate: metrics.add_server(&server, hosts.clone()),
        standard: standard_services::create(Arc::clone(&server.consensus))?,
        services,
        stores: store_service(&server, nix.clone()),
        notifications: blixard_server::notification_service(&server, Arc::clone(&webhook)),
        host: metrics.host_apis(host.clone()),
        last_backup: LastBackup::below(&config.storage.data_dir),
    };
    let keep_generations = config.storage.keep_generations;
    let mut all = duties::all(DutyPorts { builds: builds.clone(), hosts, acme, webhook, keep_generations });
    all.push(cluster_backup::schedule::duty(apis.backups(&server), restic));
    parts.spawn(run_until_stopped(duties::run(server.clone(), all)));
    let state_store = Arc::clone(&server.state);
    parts.spawn(background(metrics.run(node, Arc::new(move || state_store.read(Directory::of)))));
    let for_users = apis.for_direct_users(&server, local_api);
    if let Some(address) = &config.api.listen {
        let guarded = apis.gate.guard(Listener::Api, for_users.clone());
        let certificate = config.storage.data_dir.join(remote_api::CERTIFICATE_FILE);
        let listener = remote_api::listen(address).await?;
        parts.spawn(remote_api::serve(server.clone(), guarded, listener, certificate));
    }
    if let Some(address) = config.web.listen {
        let guarded = apis.gate.guard(Listener::Api, for_users.clone());
        parts.spawn(background(remote_api::serve_dashboard(address, config.web.url.clone(), guarded)));
    }
    let local = api::local(apis.clone(), for_users, listener, socket_access);
    parts.spawn(with_authority(server.clone(), !log::is_alone(raft, node), local));
    let listen_on = config.cluster.listen.clone();
    parts.spawn(api::cluster(server.clone(), apis, closures, raft.clone(), listen_on, tls));
    if let Some(cache) = BinaryCache::of(config, name.as_str(), nix.clone(), signer) {
        parts.spawn(background(cache.serve()));
    }
    if let Some(host) = host {
        parts.spawn(background(host.network.clone().run(Arc::clone(&host.servers))));
        parts.spawn(shutdown.clone().run_agent(host));
    } else {
        let report = blixard_server::report_addresses(server.clone(), blixard_network::own_addresses);
        parts.spawn(background(report));
    }
    parts.spawn(shutdown.clone().guard_quorum(server.clone()));
    let lease_manager = fencing::leader::run(server.clone(), lease_requests, config.fencing.timings());
    parts.spawn(run_until_stopped(lease_manager));
    spawn_tasks(&mut parts, &server);
    parts.spawn(background(auto_gc::run(nix.clone(), nix.clone(), config.storage.gc_below_bytes())));
    parts.spawn(background(bootstrap::announce(server.clone(), name, roles, config.cluster.hold_version)));
    // The task that removes unneeded GC roots returns immediately on a node that is not a builder, which must not stop
    // the daemon.
    parts.spawn(background(roots::run(server, builds)));
    notify::ready();
    tracing::info!(socket = %config.api.socket.display(), "blixardd is ready");
    match parts.join_next().await {
        Some(ended) => ended?,
        None => Ok(()),
    }
}

/// Starts the tasks that depend only on the server.
fn spawn_tasks(parts: &mut JoinSet<Result<(), RunError>>, server: &Server) {
    parts.spawn(run_until_stopped(leader::run(server.clone())));
    parts.spawn(run_until_stopped(blixard_server::follow_cluster_key(server.clone())));
    parts.spawn(run_until_stopped(blixard_server::follow_audit(server.clone())));
    parts.spawn(run_until_stopped(stopped(Arc::clone(&server.log))));
    parts.spawn(background(run_certificate_renewal(server.clone())));
    parts.spawn(background(fetch_authority(server.clone())));

    parts.spawn(background(blixard_server::check_evaluations(server.clone())));
}

fn make_server(
    config: &Config,
    opened: &Opened<'_>,
    nix: &Arc<NixCli>,
    signer: &Arc<FileSigner>,
    leases: LeaseManagerHandle,
) -> Result<Server, RunError> {
    let &Opened { raft, node, .. } = opened;
    let peers = Arc::new(MeshChannels(opened.mesh.clone()));
    let (spool, evaluator, store) = (nix.clone(), nix.clone(), nix.clone());
    let (git, logs) =
        (Arc::new(nix.git()), Arc::new(LogFiles(config.storage.data_dir.join("failed-builds"))));
    let builder = Builder { spool, evaluator, store, signer: signer.clone(), git, logs };
    let log: Arc<RaftNode> = Arc::new(raft.clone());
    let data_dir = &config.storage.data_dir;
    let dir = data_dir.join("audit");
    Ok(Server {
        audit: AuditLog::open(&dir, node).map_err(|source| RunError::Audit { dir, source })?,
        node,
        version: env!("CARGO_PKG_VERSION"),
        state: Arc::clone(&opened.state_store),
        consensus: Arc::new(Forwarding::new(log.clone(), peers.clone())),
        log: log.clone(),
        membership: log,
        peers,
        leases,
        duty_failures: blixard_server::DutyFailures::default(),
        old_servers: blixard_server::OldServers::default(),
        keyring: Arc::new(Keyring::open(KeyFiles::below(data_dir))?),
        address: config.cluster.address().cloned(),
        disk: Arc::new(DataDisk(data_dir.clone())),
        clock: Arc::new(SystemClock),
        entropy: Arc::new(KernelEntropy),
        builder: config.node.roles.contains(&Role::Builder).then_some(builder),
    })
}

/// Runs a task that ends only when the Raft node stops.
async fn run_until_stopped(duties: impl Future<Output = ()>) -> Result<(), RunError> {
    duties.await;
    Err(NodeStopped { reason: "see `journalctl -u blixardd` for the cause".to_owned() }.into())
}

/// Returns once the Raft node has stopped.
async fn stopped(log: blixard_core::ports::consensus::SharedConsensus) {
    use futures_util::StreamExt as _;
    let mut raft_statuses = log.raft_statuses();
    while let Some(raft_status) = raft_statuses.next().await {
        if let Some(reason) = raft_status.stopped {
            tracing::error!(reason, "the Raft node stopped");
        }
    }
}
