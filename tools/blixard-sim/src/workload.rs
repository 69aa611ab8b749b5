//! The workload: a separate machine that deploys, stops, starts and moves VMs through random servers.
//!
//! At the end it requests that every VM runs. An unanswered call is retried with the same request ID on a random
//! server.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use blixard_api::v1::cluster_service_client::ClusterServiceClient;
use blixard_api::v1::deploy_event::Event;
use blixard_api::v1::deploy_service_client::DeployServiceClient;
use blixard_api::v1::deployment_service_client::DeploymentServiceClient;
use blixard_api::v1::operation_service_client::OperationServiceClient;
use blixard_api::v1::secret_service_client::SecretServiceClient;
use blixard_api::v1::vm_service_client::VmServiceClient;
use blixard_api::v1::{
    Admission, CreateTokenRequest, DeleteVmRequest, DeployRequest, Desired, FlakeSource, InitRequest,
    MoveVmRequest, MoveVolumesRequest, RemoveNodeRequest, RestartVmRequest, ScaleRequest,
    SetAdmissionRequest, SetDesiredRequest, SetFailoverRequest, SetSecretRequest,
};
use blixard_fakes::nix::{FakeFlake, FakeVm};
use blixard_model::{NodeId, VmId};
use blixard_pki::JoinToken;
use bytes::Bytes;
use parking_lot::Mutex;
use tonic::{Code, Status};

use crate::budget;
use crate::profile::{BrokenRule, Changes};
use crate::rng::SeededRng;
use crate::server::Channels;
use crate::shared::{Phase, Shared};

/// The workload machine's ID, which is higher than those of all nodes and watchers.
pub(crate) const WORKLOAD: NodeId = NodeId(201);
/// Number of VMs.
pub(crate) const VMS: u64 = 4;
/// Timeout for one call to one server.
const TIMEOUT: Duration = Duration::from_millis(2500);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Lifetime of a join token.
const TOKEN_MS: u64 = 3_600_000;
/// How long a request is retried during the fault phase.
const RETRY_PERIOD: Duration = Duration::from_secs(6);

/// The workload's progress. Clones share the same state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    begins: AtomicBool,
    deployed: AtomicBool,
    done: AtomicBool,
    granted: AtomicU64,
    token: Mutex<Option<JoinToken>>,
    last: Mutex<String>,
}

impl Progress {
    /// Starts the workload, once the cluster is formed.
    pub(crate) fn begin(&self) {
        self.0.begins.store(true, Ordering::Relaxed);
    }

    /// Returns whether the first deployment was accepted.
    pub(crate) fn has_deployed(&self) -> bool {
        self.0.deployed.load(Ordering::Relaxed)
    }

    /// Returns whether all final requests were accepted.
    pub(crate) fn is_done(&self) -> bool {
        self.0.done.load(Ordering::Relaxed)
    }

    /// Returns the join token, once it exists.
    pub(crate) fn token(&self) -> Option<JoinToken> {
        self.0.token.lock().clone()
    }

    /// Returns the number of accepted requests.
    pub(crate) fn granted(&self) -> u64 {
        self.0.granted.load(Ordering::Relaxed)
    }

    /// Returns the most recent error.
    pub(crate) fn last_refusal(&self) -> String {
        self.0.last.lock().clone()
    }
}

/// A user request.
#[derive(Debug, Clone, PartialEq, Eq)]
enum UserRequest {
    /// Deploy new versions of these VMs.
    Deploy(Vec<u64>),
    /// Deploy the group's latest runner with a new label.
    Relabel,
    SetSecret,
    Scale(u64),
    Restart(u64),
    Stop(u64),
    Run(u64),
    Delete(u64),
    Move(u64, NodeId, Option<bool>),
    DrainWithVolumes(NodeId),
    Drain(NodeId),
    Open(NodeId),
    /// Remove a server permanently.
    Remove(NodeId),
    /// Create a join token.
    Token,
    PauseFailover,
    ResumeFailover,
}

fn name(vm: u64) -> String {
    format!("vm-{vm}")
}

/// Returns the address of a VM's health check.
pub(crate) fn address_of(vm: &VmId) -> String {
    format!("10.0.0.{}:80", vm.name().to_string().trim_start_matches("vm-").trim_end_matches("--surge"))
}

struct Workload {
    removal_seed: u64,
    /// The version of the group's latest runner.
    runner: AtomicU64,
    shared: Shared,
    channels: Channels,
    rng: SeededRng,
}

/// Runs the workload until its simulated host stops.
pub(crate) async fn run(shared: Shared, me: NodeId) -> turmoil::Result {
    let (channels, rng) = (Channels::new(shared.net.clone(), me), shared.rng.fork());
    let workload = Workload {
        removal_seed: rng.number(),
        runner: AtomicU64::new(0),
        shared: shared.clone(),
        channels,
        rng,
    };
    while !shared.workload.0.begins.load(Ordering::Relaxed) {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    if shared.profile.spare > 0 {
        workload.retry_until_accepted(&UserRequest::Token).await;
    }
    if shared.profile.changes != Changes::Runners {
        workload.retry_until_accepted(&UserRequest::SetSecret).await;
    }
    workload.retry_until_accepted(&UserRequest::Deploy((1..=VMS).collect())).await;
    if shared.profile.broken == Some(BrokenRule::IgnoresResume) {
        for request in [UserRequest::PauseFailover, UserRequest::ResumeFailover] {
            workload.retry_until_accepted(&request).await;
        }
    }
    shared.workload.0.deployed.store(true, Ordering::Relaxed);
    while shared.phase() < Phase::Healed {
        tokio::time::sleep(workload.rng.millis(200, if shared.profile.has_moves { 900 } else { 2500 })).await;
        if shared.phase() == Phase::Chaos
            && let Some(action) = workload.draw()
        {
            let outcome = tokio::time::timeout(RETRY_PERIOD, workload.ask(&action)).await;
            let outcome = match outcome {
                Ok(Ok(())) => "granted".to_owned(),
                Ok(Err(refusal)) => format!("refused: {}", refusal.message()),
                Err(_) => "no response".to_owned(),
            };
            shared.event(&format!("workload: {action:?}: {outcome}"));
        }
    }
    // Open the other nodes first, so that the VMs of the removed server have somewhere to go.
    let leaving = workload.leaving();
    for node in shared.remaining().into_iter().filter(|&node| Some(node) != leaving) {
        workload.retry_until_accepted(&UserRequest::Open(node)).await;
    }
    if shared.profile.has_planned_outages() {
        workload.retry_until_accepted(&UserRequest::ResumeFailover).await;
    }
    workload.renew().await;
    workload.retry_until_accepted(&UserRequest::Deploy((1..=VMS).collect())).await;
    for vm in (1..=VMS).filter(|&vm| !workload.is_group(vm)) {
        workload.retry_until_accepted(&UserRequest::Run(vm)).await;
    }
    shared.event("workload: all VMs are set to run");
    shared.workload.0.done.store(true, Ordering::Relaxed);
    std::future::pending().await
}

impl Workload {
    fn draw(&self) -> Option<UserRequest> {
        let (vm, node) = (1 + self.rng.below(VMS), self.rng.pick(&self.shared.remaining())?);
        if let Some(leaving) = self.leaving()
            && self.shared.event_history.joined() == self.shared.profile.nodes
            && self.rng.chance(300)
        {
            return Some(if self.rng.chance(500) {
                UserRequest::Drain(leaving)
            } else {
                UserRequest::Remove(leaving)
            });
        }
        // No host is lost during a pause, which would hide a broken rule.
        let profile = &self.shared.profile;
        if profile.has_planned_outages() && profile.broken.is_none() && self.rng.chance(400) {
            return Some(if self.rng.chance(350) {
                UserRequest::PauseFailover
            } else {
                UserRequest::ResumeFailover
            });
        }
        if profile.has_moves && self.rng.chance(750) {
            return Some(match self.rng.below(8) {
                0 => UserRequest::DrainWithVolumes(node),
                1 => UserRequest::Open(node),
                2 => UserRequest::Move(vm, node, Some(false)),
                _ => UserRequest::Move(vm, node, None),
            });
        }
        if profile.changes != Changes::Runners && self.rng.chance(350) {
            let scale = UserRequest::Scale(self.rng.below(5));
            return Some(match self.rng.below(4) {
                0 => UserRequest::Relabel,
                1 => scale,
                _ => UserRequest::SetSecret,
            });
        }
        Some(match self.rng.below(100) {
            0..=29 => UserRequest::Deploy((1..=VMS).filter(|_| self.rng.chance(500)).collect()),
            // A user may stop any number of replicas, so the group gets only requests that share its budget.
            30..=54 if self.is_group(vm) => UserRequest::Deploy(vec![vm]),
            55..=76 if self.is_group(vm) => UserRequest::Drain(node),
            30..=44 => UserRequest::Restart(vm),
            45..=54 => UserRequest::Stop(vm),
            55..=69 => UserRequest::Run(vm),
            70..=76 => UserRequest::Delete(vm),
            77..=84 => UserRequest::Drain(node),
            _ => UserRequest::Open(node),
        })
    }

    fn is_group(&self, vm: u64) -> bool {
        self.shared.profile.has_replicas && vm == budget::GROUP
    }

    /// Removes a server once the new machine has joined.
    async fn renew(&self) {
        let Some(leaving) = self.leaving() else { return };
        while self.shared.event_history.joined() < self.shared.profile.nodes {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        // The removal may have been requested earlier, and can complete at any time.
        while !self.shared.event_history.removed().contains(&leaving) {
            for action in [UserRequest::Drain(leaving), UserRequest::Remove(leaving)] {
                if let Err(refusal) = self.ask(&action).await {
                    self.record_error(&action, refusal.message());
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Returns the server to remove, if the profile removes one.
    fn leaving(&self) -> Option<NodeId> {
        let servers = self.shared.founders();
        let which = usize::try_from(self.removal_seed % servers.len().max(1) as u64).ok()?;
        if self.shared.profile.spare > 0 { servers.get(which).copied() } else { None }
    }

    /// Retries until the request is accepted.
    async fn retry_until_accepted(&self, action: &UserRequest) {
        while let Err(refusal) = self.ask(action).await {
            self.record_error(action, refusal.message());
            tokio::time::sleep(self.rng.millis(50, 300)).await;
        }
    }

    fn record_error(&self, action: &UserRequest, what: &str) {
        let mut last = self.shared.workload.0.last.lock();
        *last = format!("{action:?}: {what}");
    }

    /// Retries until a server gives a final response.
    async fn ask(&self, action: &UserRequest) -> Result<(), Status> {
        let request = self.request_id();
        let source = match action {
            UserRequest::Deploy(vms) => Some(self.flake(vms, false)),
            UserRequest::Relabel => Some(self.flake(&[budget::GROUP], true)),
            _ => None,
        };
        loop {
            let Some(server) = self.rng.pick(&self.shared.remaining()) else { return Ok(()) };
            let call = tokio::time::timeout(TIMEOUT, self.call(server, action, &request, source.as_ref()));
            match call.await {
                Ok(Ok(())) => {
                    self.shared.workload.0.granted.fetch_add(1, Ordering::Relaxed);
                    return Ok(());
                }
                Ok(Err(status)) if is_final(&status) => return Err(status),
                Ok(Err(status)) => self.record_error(action, &format!("server {server}: {status}")),
                Err(_) => self.record_error(action, &format!("server {server} did not respond")),
            }
            tokio::time::sleep(self.rng.millis(20, 200)).await;
        }
    }

    fn request_id(&self) -> Bytes {
        let halves = [self.rng.number(), self.rng.number()];
        halves.iter().flat_map(|half| half.to_be_bytes()).collect()
    }

    /// Adds a flake to every server's store, as if it had been uploaded.
    fn flake(&self, vms: &[u64], keeps_runner: bool) -> FlakeSource {
        let version = self.shared.fresh_value();
        let runner = if keeps_runner { self.runner.load(Ordering::Relaxed) } else { version };
        if vms.contains(&budget::GROUP) {
            self.runner.store(runner, Ordering::Relaxed);
        }
        let flake = vms.iter().map(|vm| {
            let mut spec = serde_json::json!({
                "schema": 1,
                "resources": { "vcpus": 1, "memoryMib": 512 },
                "labels": { "version": version.to_string() },
                "health": {
                    "activeForMs": 200,
                    "checks": [{ "kind": "tcp", "address": format!("10.0.0.{vm}:80") }],
                },
            });
            crate::outages::adapt_spec(&self.shared.profile, *vm, &mut spec);
            budget::adapt_spec(&self.shared.profile, *vm, &mut spec);
            crate::records::adapt_spec(&self.shared.profile, *vm, &mut spec);
            FakeVm::version(&name(*vm), &runner.to_string(), spec)
        });
        let flake = FakeFlake::Vms(flake.collect());
        let mut source =
            FlakeSource { id: "git+https://example.org/machines".to_owned(), ..FlakeSource::default() };
        for machine in self.shared.sim_machines.values() {
            let locked = machine.nix().add_flake(&format!("source-{version}"), flake.clone());
            (source.path, source.nar_hash) = (locked.path.to_string(), locked.nar_hash.to_string());
        }
        source
    }

    async fn call(
        &self,
        server: NodeId,
        action: &UserRequest,
        request: &Bytes,
        source: Option<&FlakeSource>,
    ) -> Result<(), Status> {
        let (channel, request_id) = (self.channels.to(server), request.clone());
        let mut vms = VmServiceClient::new(channel.clone());
        let mut cluster = ClusterServiceClient::new(channel.clone());
        let desired = |vm: &u64, desired: Desired| SetDesiredRequest {
            request_id: request.clone(),
            vm: name(*vm),
            desired: desired.into(),
            ..SetDesiredRequest::default()
        };
        let eligibility = |node: &NodeId, eligibility: Admission, max_parallel| SetAdmissionRequest {
            request_id: request.clone(),
            node: node.to_string(),
            admission: eligibility.into(),
            max_parallel,
            ..SetAdmissionRequest::default()
        };
        match action {
            UserRequest::Deploy(_) | UserRequest::Relabel => {
                return self.deploy(server, request_id, source.cloned()).await;
            }
            UserRequest::SetSecret => {
                let body = SetSecretRequest {
                    request_id,
                    secret: budget::SECRET.to_owned(),
                    value: request.clone(),
                    confirm: false,
                };
                drop(SecretServiceClient::new(channel).set(body).await?);
            }
            UserRequest::Scale(count) => {
                let replicas = u32::try_from(*count).unwrap_or_default();
                let body = ScaleRequest { request_id, group: name(budget::GROUP), replicas };
                drop(DeploymentServiceClient::new(channel).scale(body).await?);
            }
            UserRequest::Restart(vm) => {
                let body = RestartVmRequest { request_id, vm: name(*vm), ..RestartVmRequest::default() };
                drop(vms.restart(body).await?);
            }
            UserRequest::Stop(vm) => drop(vms.set_desired(desired(vm, Desired::Stopped)).await?),
            UserRequest::Run(vm) => drop(vms.set_desired(desired(vm, Desired::Running)).await?),
            UserRequest::Delete(vm) => {
                let body = DeleteVmRequest { request_id, vm: name(*vm), ..DeleteVmRequest::default() };
                drop(vms.delete(body).await?);
            }
            UserRequest::Remove(node) => {
                let body = RemoveNodeRequest { request_id, node: node.to_string(), wait_ms: 0 };
                drop(cluster.remove_node(body).await?);
            }
            UserRequest::PauseFailover | UserRequest::ResumeFailover => {
                let paused = *action == UserRequest::PauseFailover;
                drop(cluster.set_failover(SetFailoverRequest { request_id, paused }).await?);
            }
            UserRequest::Move(vm, node, live) => {
                let body = MoveVmRequest {
                    request_id,
                    vm: name(*vm),
                    node: node.to_string(),
                    live: *live,
                    dry_run: false,
                    leave_shares: false,
                };
                drop(OperationServiceClient::new(channel).r#move(body).await?);
            }
            UserRequest::DrainWithVolumes(node) => {
                let body = MoveVolumesRequest {
                    request_id,
                    node: node.to_string(),
                    max_parallel: 2,
                    ..Default::default()
                };
                drop(OperationServiceClient::new(channel).move_volumes(body).await?);
            }
            UserRequest::Token => return self.make_token(request_id).await,
            UserRequest::Drain(node) => {
                drop(cluster.set_admission(eligibility(node, Admission::Draining, 2)).await?);
            }
            UserRequest::Open(node) => {
                drop(cluster.set_admission(eligibility(node, Admission::Open, 0)).await?);
            }
        }
        Ok(())
    }

    /// Creates the token on the first server, which then holds the CA key. No other node can admit servers.
    async fn make_token(&self, request_id: Bytes) -> Result<(), Status> {
        let there = Channels::new(self.shared.net.clone(), NodeId(1));
        let mut first = ClusterServiceClient::new(there.to(NodeId(1)));
        first.init(InitRequest {}).await?;
        let body = CreateTokenRequest { request_id, ttl_ms: TOKEN_MS, ..CreateTokenRequest::default() };
        let token = first.create_token(body).await?.into_inner().token;
        let token = token.parse().map_err(|error| Status::internal(format!("{error}")))?;
        *self.shared.workload.0.token.lock() = Some(token);
        Ok(())
    }

    /// Returns once the deployment is accepted. It then continues on its own.
    async fn deploy(
        &self,
        server: NodeId,
        request_id: Bytes,
        source: Option<FlakeSource>,
    ) -> Result<(), Status> {
        let mut client = DeployServiceClient::new(self.channels.to(server));
        let body = DeployRequest { request_id, source, ..DeployRequest::default() };
        let mut events = client.deploy(body).await?.into_inner();
        while let Some(event) = events.message().await? {
            if matches!(event.event, Some(Event::Accepted(_))) {
                return Ok(());
            }
        }
        Err(Status::unavailable("the deployment stream ended before it was accepted"))
    }
}

/// Returns whether a retry would be pointless.
fn is_final(status: &Status) -> bool {
    let codes = [Code::InvalidArgument, Code::NotFound, Code::AlreadyExists, Code::FailedPrecondition];
    codes.contains(&status.code())
}
