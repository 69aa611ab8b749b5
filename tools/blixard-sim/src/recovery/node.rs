//! The program of a server in a recovery. It starts and rejoins as `blixardd` does, but without TLS.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use blixard_api::v1::join_service_client::JoinServiceClient;
use blixard_api::v1::{JoinRequest, Rejoin};
use blixard_convert::roles_to;
use blixard_core::model::command::{Command, MembershipCommand};
use blixard_core::model::{ClusterState, Role};
use blixard_core::ports::consensus::Consensus as _;
use blixard_core::ports::members::Membership as _;
use blixard_model::{Incarnation, NodeId};
use blixard_pki::TokenSecret;
use blixard_raft::RaftNode;
use blixard_server::roots::BuildsInFlight;
use blixard_server::{Keyring, ReplacementCheck, Server, StateStore};
use futures_util::{StreamExt as _, stream};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{CLUSTER, FOUNDER, SURVIVOR, World};
use crate::invariants::Violation;
use crate::profile::BrokenRule;
use crate::server::{self, Channels};
use crate::shared::{Machine, Phase, Status};
use crate::{net, node};

/// The founder's entries from before the other nodes. They fill several messages.
const EARLY_WRITES: u64 = 700;
const TIMEOUT: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

pub(super) async fn run(world: World, id: NodeId) -> turmoil::Result {
    if let Err(error) = start(&world, id).await {
        world.shared.invariants.violate(Violation::Stopped { node: id, reason: format!("{error:#}") });
    }
    std::future::pending().await
}

async fn start(world: &World, id: NodeId) -> anyhow::Result<()> {
    let shared = &world.shared;
    let files = world.files(id);
    let peers = Arc::new(Channels::new(world.open_net.clone(), id));
    if world.progress().rejoining.contains(&id) {
        rejoin(world, id, &peers).await?;
    }
    let state = Arc::new(StateStore::with_digest_interval(u64::MAX));
    let mut options = node::options(shared, id);
    if shared.profile.broken != Some(BrokenRule::CampaignsBeforeAdmission) {
        options.admitted_at = files.admission()?;
    }
    let raft = RaftNode::open_on(options, state.clone(), shared.disk(id).log()).await?;
    let is_only_voter = raft.is_only_voter().await?;
    if is_only_voter {
        raft.recovered().await?;
    }
    let check = ReplacementCheck { node: id, state: Arc::clone(&state), peers, files: files.clone() };
    let asks = shared.profile.broken != Some(BrokenRule::LeadsWithoutAsking);
    if !asks || check.at_start(is_only_voter).await?.is_none() {
        let (server, _leases) =
            server::compose(shared, id, &raft, state).context("cannot compose a server")?;
        let server =
            Server { consensus: Arc::clone(&server.log), keyring: Arc::new(Keyring::open(files)?), ..server };
        tokio::select! {
            served = serve(world, &raft, &server) => served?,
            _ = check.watch(&raft), if asks => {}
        }
    }
    shared.event(&format!("node {id} learns that it was replaced"));
    shared.set_status(id, Status::Down);
    raft.shutdown().await;
    Ok(())
}

async fn serve(world: &World, raft: &RaftNode, server: &Server) -> anyhow::Result<()> {
    let shared = &world.shared;
    let id = server.node;
    let (orders, _) = mpsc::unbounded_channel();
    shared.set_status(
        id,
        Status::Up { node: raft.clone(), machine: Machine::Server(Arc::clone(&server.state)), orders },
    );
    let (ends, served) = mpsc::unbounded_channel();
    let is_founding = id == FOUNDER && !world.progress().is_recovered;
    let lead = async {
        if is_founding {
            found(world, raft, server).await?;
        }
        tokio::join!(manage_members(world, raft, server), write(world, server));
        anyhow::Ok(())
    };
    tokio::select! {
        () = net::serve(shared.net.clone(), id, Arc::new(raft.clone()), ends.clone()) => Ok(()),
        () = net::serve(world.open_net.clone(), id, Arc::new(raft.clone()), ends) => Ok(()),
        () = server::serve(server.clone(), BuildsInFlight::default(), served) => Ok(()),
        () = check_leadership(world, raft) => Ok(()),
        led = lead => led,
    }
}

async fn found(world: &World, raft: &RaftNode, server: &Server) -> anyhow::Result<()> {
    raft.form().await?;
    server::prepare(world.shared.clone(), server.clone()).await;
    let fingerprint = world.files(FOUNDER).root()?.context("no CA")?.fingerprint();
    server.proposer().submit(Command::Membership(MembershipCommand::AdoptAuthority { fingerprint })).await?;
    stream::iter(0..EARLY_WRITES)
        .for_each_concurrent(64, |_| async { _ = write_once(world, server).await })
        .await;
    Ok(())
}

/// The leader issues the tokens, and brings the Raft group to the profile's number of voters.
async fn manage_members(world: &World, raft: &RaftNode, server: &Server) {
    loop {
        sleep(RETRY_DELAY).await;
        let status = raft.raft_status();
        let members = world.members();
        if !status.leads() || !members.contains(&server.node) {
            continue;
        }
        let rejoining = world.progress().rejoining.clone();
        for node in rejoining.difference(&members) {
            let token = secret(*node).hash();
            let name = server::node_name(*node).parse().ok();
            let create =
                MembershipCommand::CreateToken { token, roles: [Role::Server].into(), ttl_ms: 60_000, name };
            drop(timeout(TIMEOUT, server.proposer().submit(Command::Membership(create))).await);
        }
        for node in members.iter().filter(|node| status.members.iter().all(|member| member.node != **node)) {
            drop(
                timeout(TIMEOUT, raft.add_learner(*node, format!("node {node}"), format!("at {node}"))).await,
            );
        }
        let progress = raft.progress().unwrap_or_default();
        let others = progress
            .iter()
            .filter(|other| other.member.node != server.node && other.matched.is_some() && other.lag < 100);
        let ready = std::iter::once(server.node).chain(others.map(|other| other.member.node));
        let voters: BTreeSet<_> =
            ready.take(usize::try_from(world.shared.profile.voters).unwrap_or(1)).collect();
        if voters.len() > status.voters.len() {
            drop(timeout(TIMEOUT, raft.set_voters(voters)).await);
        }
    }
}

async fn write_once(world: &World, server: &Server) -> Option<()> {
    let name = format!("v{}", world.shared.fresh_value()).parse().ok()?;
    let command = Command::RegisterNode { node: NodeId(1000), name, roles: [Role::Builder].into() };
    timeout(TIMEOUT, server.proposer().submit(command)).await.ok()?.ok().map(drop)
}

/// After the recovery, only the new incarnation may acknowledge a write.
async fn write(world: &World, server: &Server) {
    let shared = &world.shared;
    let rng = world.shared.rng.fork();
    loop {
        sleep(rng.millis(20, 150)).await;
        if shared.phase() == Phase::Quiet
            || write_once(world, server).await.is_none()
            || !world.progress().is_recovered
        {
            continue;
        }
        *world.progress().writes.entry(server.node).or_default() += 1;
        if server.state.read(ClusterState::incarnation) == Incarnation(1) {
            shared.invariants.violate(Violation::SecondCluster { node: server.node });
        }
    }
}

/// A node that has rejoined may lead only with the log up to its admission.
async fn check_leadership(world: &World, raft: &RaftNode) {
    let mut statuses = raft.raft_statuses();
    while let Some(status) = statuses.next().await {
        if status.leads()
            && status.last_log.map_or(0, |last| last.index)
                < world.files(status.node).admission().unwrap_or(0)
        {
            world.shared.invariants.violate(Violation::LeadsBeforeAdmission { node: status.node });
        }
    }
}

fn secret(node: NodeId) -> TokenSecret {
    TokenSecret([u8::try_from(node.0).unwrap_or_default(); 32])
}

async fn rejoin(world: &World, id: NodeId, channels: &Channels) -> anyhow::Result<()> {
    let files = world.files(id);
    let authority = files.authority()?.context("no CA")?;
    std::fs::remove_dir_all(files.dir())?;
    files.save_authority(&authority)?;
    let key = files.next_key()?;
    let request = JoinRequest {
        rejoin: Some(Rejoin { cluster_id: CLUSTER.0.to_vec().into(), node: id.0, ..Rejoin::default() }),
        secret: secret(id).0.to_vec().into(),
        signing_request: key.signing_request()?.0.into(),
        name: server::node_name(id),
        roles: roles_to(&[Role::Server].into()),
        address: server::address(id).map(|address| address.to_string()),
    };
    let servers: Vec<NodeId> = world.members().into_iter().collect();
    let response = loop {
        sleep(RETRY_DELAY).await;
        let server = world.shared.rng.pick(&servers).unwrap_or(SURVIVOR);
        if let Ok(Ok(response)) =
            timeout(TIMEOUT, JoinServiceClient::new(channels.make(server)).join(request.clone())).await
        {
            break response.into_inner();
        }
    };
    files.save_credentials(&key, &response.certificate)?;
    files.save_admission(response.admitted_at)?;
    world.progress().admitted.insert(id);
    world.shared.event(&format!("node {id} has rejoined"));
    Ok(())
}
