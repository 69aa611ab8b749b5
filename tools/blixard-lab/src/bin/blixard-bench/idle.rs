//! Measures what an idle cluster with many hosts costs its leader.
//!
//! This is a real server, with Raft on disk, leases and placement, behind plain gRPC. A caller states its node ID in a
//! header instead of a certificate. The figures are the kernel's accounting for this process. The hosts run in another
//! process ([`crate::attend`]).

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::Context as _;
use async_trait::async_trait;
use blixard_api::v1::console_service_client::ConsoleServiceClient;
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::command::{Command, Deploy, DeployRollout, TakeOver, VmDefinition};
use blixard_core::model::{ClusterState, Role};
use blixard_core::ports::consensus::Consensus as _;
use blixard_core::ports::{Clock, Entropy};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_model::{ClosureRef, ClusterId, Definition, DeploymentId, NodeId, Sha256Hash, StorePath};
use blixard_pki::KeyFiles;
use blixard_raft::{Place, RaftNode, RaftOptions};
use blixard_server::roots::BuildsInFlight;
use blixard_server::{
    CallingNode, ConsoleAccess, Disk, Keyring, LeaseManagerHandle, PeerChannels, Server, StateStore, fencing,
    leader, services,
};
use clap::Args;
use serde::Serialize;
use tokio::net::TcpListener;
use tonic::transport::Channel;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Status};

/// The header that names the calling node.
pub(crate) const NODE: &str = "x-bench-node";

/// The server's node ID. It runs no VMs.
const HERE: NodeId = NodeId(1);
/// Node ID of the first host.
pub(crate) const FIRST_HOST: u64 = 2;
/// VMs per deploy command.
const PER_COMMAND: u64 = 50;
const PAUSE: Duration = Duration::from_millis(200);
/// Time for the work from the last placement to finish.
const SETTLED_AFTER: Duration = Duration::from_secs(5);

#[derive(Args)]
pub(crate) struct Arguments {
    /// Directory for the log
    #[arg(long)]
    dir: PathBuf,
    /// Address to listen on for hosts
    #[arg(long)]
    listen: SocketAddr,
    /// Number of hosts
    #[arg(long)]
    hosts: u64,
    /// Number of VMs
    #[arg(long)]
    vms: u64,
    /// Measurement duration, in seconds
    #[arg(long, default_value_t = 20)]
    seconds: u32,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Figures {
    /// CPU time per second, in milliseconds.
    cpu_ms: f64,
    /// The same, before any VM is deployed.
    cpu_ms_without_vms: f64,
    /// Memory, in MiB.
    memory_mib: f64,
    /// Log entries appended during the measurement.
    entries: u64,
    /// Start and end of deploying and placing the VMs, as Unix time in milliseconds.
    placing: (u64, u64),
}

pub(crate) async fn run(arguments: Arguments) -> anyhow::Result<()> {
    let figures = lead(&arguments).await?;
    println!("{}", serde_json::to_string(&figures)?);
    Ok(())
}

/// Runs the leader until the measurement has finished.
async fn lead(arguments: &Arguments) -> anyhow::Result<Figures> {
    let listener = TcpListener::bind(arguments.listen).await.context("cannot listen for hosts")?;
    let state_store = Arc::new(StateStore::default());
    let mut options = RaftOptions::new(HERE, &arguments.dir);
    options.place = Place::OwnThread;
    let node = RaftNode::open(options, state_store.clone()).await?;
    node.initialize_single().await?;
    while !node.raft_status().leads() {
        tokio::time::sleep(PAUSE).await;
    }
    let (lease_manager, lease_requests) = LeaseManagerHandle::new();
    let server = server(&node, state_store, lease_manager, &arguments.dir)?;
    prepare(&server, arguments.hosts).await?;
    let made = services(&server, BuildsInFlight::default(), Arc::new(Outside));
    let host = tonic::service::interceptor::InterceptedService::new(made.host, named);
    let serving = tonic::transport::Server::builder()
        .add_service(host)
        .serve_with_incoming(TcpIncoming::from(listener).with_nodelay(Some(true)));
    // Each runs as its own task, as in the daemon.
    let mut duties = tokio::task::JoinSet::new();
    duties.spawn(fencing::leader::run(server.clone(), lease_requests, None));
    duties.spawn(leader::run(server.clone()));
    tokio::select! {
        served = serving => {
            served.context("the server failed")?;
            anyhow::bail!("the server stopped")
        }
        _ = duties.join_next() => anyhow::bail!("a leader task stopped"),
        result = measure(&server, arguments) => result,
    }
}

/// Takes the caller's identity from a header. In production it comes from the certificate.
fn named(mut request: Request<()>) -> Result<Request<()>, Status> {
    let node = request.metadata().get(NODE).and_then(|node| node.to_str().ok()?.parse().ok());
    let node = node.ok_or_else(|| Status::unauthenticated("the node header is missing"))?;
    request.extensions_mut().insert(CallingNode(NodeId(node)));
    Ok(request)
}

fn server(
    node: &RaftNode,
    state_store: Arc<StateStore>,
    leases: LeaseManagerHandle,
    dir: &Path,
) -> anyhow::Result<Server> {
    let log = Arc::new(node.clone());
    let outside = Arc::new(Outside);
    Ok(Server {
        audit: blixard_server::AuditLog::disabled(),
        node: HERE,
        version: "bench",
        state: state_store,
        consensus: log.clone(),
        log: log.clone(),
        membership: log,
        peers: outside.clone(),
        leases,
        duty_failures: blixard_server::DutyFailures::default(),
        old_servers: blixard_server::OldServers::default(),
        keyring: Arc::new(Keyring::open(KeyFiles::below(dir)).context("cannot open the keyring")?),
        address: None,
        disk: outside.clone(),
        clock: outside.clone(),
        entropy: outside,
        builder: None,
    })
}

async fn prepare(server: &Server, hosts: u64) -> anyhow::Result<()> {
    let init =
        Command::InitCluster { cluster: ClusterId([1; 16]), machine_version: SUPPORTED_VERSIONS.newest };
    propose(server, init).await?;
    for number in HERE.0..FIRST_HOST + hosts {
        let role = if number == HERE.0 { Role::Server } else { Role::Host };
        let (node, name) = (NodeId(number), format!("n{number}").parse()?);
        propose(server, Command::RegisterNode { node, name, roles: [role].into() }).await?;
    }
    Ok(())
}

async fn propose(server: &Server, command: Command) -> anyhow::Result<()> {
    let proposer = server.proposer();
    proposer.propose(proposer.fresh_request(), command).await.map(drop).context("a command was rejected")
}

/// Waits until all hosts have a session and a lease.
async fn await_hosts(server: &Server, hosts: u64) {
    let attend = |state: &ClusterState| {
        let attending = state.nodes.values().filter(|node| node.session.is_some()).count() as u64;
        attending == hosts && state.unfenced().next().is_none()
    };
    until(server, attend).await;
}

/// Deploys `count` VMs, named `app-0` and so on, and waits until they are placed.
async fn deploy(server: &Server, count: u64) -> anyhow::Result<()> {
    for first in (0..count).step_by(usize::try_from(PER_COMMAND)?) {
        let last = (first + PER_COMMAND).min(count);
        let vms = (first..last).map(definition).collect::<anyhow::Result<_>>()?;
        let deploy = Deploy {
            deployment: DeploymentId([7; 16]),
            source: "git+https://example.org/machines".parse()?,
            named: None,
            take_over: TakeOver::Refuse,
            vms,
            builder: None,
            base_revision: None,
            rollout: DeployRollout::default(),
        };
        propose(server, Command::Deploy(deploy)).await?;
    }
    until(server, |state| state.vms.values().all(|vm| vm.run.host().is_some())).await;
    Ok(())
}

async fn measure(server: &Server, arguments: &Arguments) -> anyhow::Result<Figures> {
    await_hosts(server, arguments.hosts).await;
    let (cpu_ms_without_vms, _) = measure_idle(server, arguments.seconds).await?;
    let begun = server.clock.wall().0;
    deploy(server, arguments.vms).await?;
    let placing = (begun, server.clock.wall().0);
    let (cpu_ms, entries) = measure_idle(server, arguments.seconds).await?;
    Ok(Figures { cpu_ms, cpu_ms_without_vms, memory_mib: memory_mib()?, entries, placing })
}

/// Returns the idle CPU time per second in milliseconds, and the number of entries appended.
async fn measure_idle(server: &Server, seconds: u32) -> anyhow::Result<(f64, u64)> {
    let last = || server.log.raft_status().last_log.map_or(0, |position| position.index);
    tokio::time::sleep(SETTLED_AFTER).await;
    let (entries, before) = (last(), cpu_ms()?);
    tokio::time::sleep(Duration::from_secs(u64::from(seconds))).await;
    Ok(((cpu_ms()? - before) / f64::from(seconds), last() - entries))
}

async fn until(server: &Server, holds: impl Fn(&ClusterState) -> bool) {
    while !server.state.read(&holds) {
        tokio::time::sleep(PAUSE).await;
    }
}

fn definition(number: u64) -> anyhow::Result<VmDefinition> {
    let root: StorePath = format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-app-{number}").parse()?;
    let hash = Sha256Hash::of(root.to_string().as_bytes());
    let closure =
        ClosureRef { root: root.clone(), nar_hash: hash, closure_digest: hash, path_count: 1, nar_size: 1 };
    let vm = format!("app-{number}").parse()?;
    let spec = Definition::minimal(1, 256);
    Ok(VmDefinition { vm, drv: root, system: "x86_64-linux".to_owned(), closure, spec })
}

/// Returns this process's CPU time. `/proc/self/stat` counts it in hundredths of a second.
fn cpu_ms() -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let fields = stat.rsplit(')').next().context("no process name in /proc/self/stat")?.split_whitespace();
    let ticks = fields.skip(11).take(2).map(str::parse::<u32>).sum::<Result<u32, _>>()?;
    Ok(f64::from(ticks) * 10.0)
}

fn memory_mib() -> anyhow::Result<f64> {
    let status = std::fs::read_to_string("/proc/self/status")?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).context("no VmRSS")?;
    let kib: u32 = line.trim().trim_end_matches(" kB").parse()?;
    Ok(f64::from(kib) / 1024.0)
}

/// The real clock, with stubs for the server's other ports.
struct Outside;

fn millis_since_boot() -> u64 {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds: f64 = uptime.split(' ').next().and_then(|text| text.parse().ok()).unwrap_or_default();
    u64::try_from(Duration::from_secs_f64(seconds).as_millis()).unwrap_or(u64::MAX)
}

impl Clock for Outside {
    fn wall(&self) -> UnixMillis {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        UnixMillis(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }

    fn boot(&self) -> BootMillis {
        BootMillis(millis_since_boot())
    }

    fn raw(&self) -> RawMillis {
        RawMillis(millis_since_boot())
    }
}

impl Entropy for Outside {
    fn id(&self) -> [u8; 16] {
        use std::sync::atomic::{AtomicU64, Ordering};
        static DRAWN: AtomicU64 = AtomicU64::new(1);
        u128::from(DRAWN.fetch_add(1, Ordering::Relaxed)).to_be_bytes()
    }
}

impl Disk for Outside {
    fn free_bytes(&self) -> u64 {
        1 << 40
    }
}

#[async_trait]
impl PeerChannels for Outside {
    async fn channel(&self, _: NodeId) -> Result<Channel, Status> {
        Err(Status::unavailable("the benchmark has no peers"))
    }
}

#[async_trait]
impl ConsoleAccess for Outside {
    async fn of(&self, _: NodeId) -> Result<ConsoleServiceClient<Channel>, Status> {
        Err(Status::unavailable("the benchmark has no consoles"))
    }
}
