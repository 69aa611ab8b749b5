//! A lease manager on a scripted log. Tests control quorum rounds, leadership and the outcome of proposals.

mod clock;

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use async_trait::async_trait;
use blixard_convert::{decode_envelope, encode_envelope, encode_outcome};
use blixard_core::model::Role;
use blixard_core::model::command::{Command, Envelope, Outcome};
use blixard_core::model::rejection::Rejection;
use blixard_core::ports::consensus::{Applied, Consensus, ProposeError, RaftStatus, ReplicatedMachine};
use blixard_core::ports::members::{MemberProgress, Membership, MembershipError, StorageUse};
use blixard_core::ports::{BoxStream, Clock, Entropy};
use blixard_core::time::UnixMillis;
use blixard_model::{DaemonId, Definition, Epoch, LogPosition, NodeId, RequestId, VmId};
use blixard_pki::KeyFiles;
use futures_util::FutureExt;
use parking_lot::Mutex;
use tokio::task::JoinSet;

use self::clock::TestClock;
use super::*;
use crate::tests::{FixedChannel, deployment, facts, init_cluster, register};
use crate::{Disk, Keyring, StateStore};

/// The server that runs the lease manager.
pub(crate) const HERE: NodeId = NodeId(1);
/// A host that has not reported holding a lease, and is therefore never declared lost.
pub(crate) const OPEN: u64 = 2;
/// The host that most tests use. All of its grants have had a deadline.
pub(crate) const HOST: u64 = 3;

/// Time step in milliseconds. It divides every tick and delay of the lease manager.
const STEP: u64 = 50;

/// A lease manager and its fakes.
pub(crate) struct Bench {
    pub(crate) server: Server,
    pub(crate) log: Arc<Log>,
    /// Stands in for the forwarding log.
    pub(crate) elsewhere: Arc<Log>,
    pub(crate) clock: Arc<TestClock>,
    pub(crate) members: Arc<Members>,
    _manager: JoinSet<()>,
    _keys: tempfile::TempDir,
}

/// A heartbeat that was sent to the lease manager.
pub(crate) struct PendingGrant(BoxFuture<'static, Answer>);

impl Bench {
    /// A cluster with two hosts, whose server leads term 1 and is granting leases.
    pub(crate) async fn leading() -> Self {
        let bench = Self::elected(None);
        bench.log.end_round(Ok(())).await;
        bench
    }

    /// Like `leading`, before the first round has ended.
    pub(crate) fn elected(timings: Option<LeaseTimings>) -> Self {
        let state_store = Arc::new(StateStore::default());
        let log = Log::new(&state_store);
        let elsewhere = Log::new(&Arc::new(StateStore::default()));
        log.append(init_cluster());
        let registered = [(1, Role::Server), (OPEN, Role::Host), (HOST, Role::Host)];
        for (node, role) in registered {
            log.append(register(node, role));
            let node = NodeId(node);
            let boot = "boot".to_owned();
            log.append(Command::OpenSession { node, daemon: daemon(node.0), boot, facts: Box::new(facts()) });
        }
        let (leases, asks) = LeaseManagerHandle::new();
        let clock = Arc::new(TestClock::new());
        let members = Arc::<Members>::default();
        let keys = tempfile::tempdir().unwrap();
        let server = Server {
            audit: crate::AuditLog::disabled(),
            node: HERE,
            version: "test",
            state: state_store,
            consensus: elsewhere.clone(),
            log: log.clone(),
            membership: members.clone(),
            peers: Arc::new(FixedChannel::unreachable()),
            leases,
            duty_failures: crate::DutyFailures::default(),
            old_servers: crate::OldServers::default(),
            keyring: Arc::new(Keyring::open(KeyFiles::below(keys.path())).unwrap()),
            address: None,
            disk: Arc::new(FullDisk),
            clock: clock.clone(),
            entropy: Arc::new(Counter::default()),
            builder: None,
        };
        let mut manager = JoinSet::new();
        manager.spawn(run(server.clone(), asks, timings));
        Self { server, log, elsewhere, clock, members, _manager: manager, _keys: keys }
    }

    /// Deploys the VM `web` and places it on `host`, which never reports on it.
    pub(crate) fn deployed_on(&self, host: u64) -> VmId {
        let vm = self.deployed("web", 64);
        self.log.append(Command::Place { vm: vm.clone(), node: NodeId(host), epoch: Epoch(1) });
        let placed = self.server.state.read(|state| state.vms[&vm].run.host());
        assert_eq!(placed, Some(NodeId(host)));
        vm
    }

    /// Deploys a VM without placing it.
    pub(crate) fn deployed(&self, name: &str, memory_mib: u64) -> VmId {
        self.deployed_with(name, Definition::minimal(1, memory_mib))
    }

    /// Deploys a VM with this spec without placing it.
    pub(crate) fn deployed_with(&self, name: &str, spec: Definition) -> VmId {
        self.deployed_routed(name, spec, [].into())
    }

    pub(crate) fn deployed_routed(
        &self,
        name: &str,
        spec: Definition,
        routes: blixard_model::settings::Routes,
    ) -> VmId {
        let vm: VmId = name.parse().unwrap();
        let mut deploy = deployment(name, spec);
        if !routes.is_empty() {
            deploy.rollout.routes.insert(vm.clone(), routes);
        }
        self.log.append(Command::Deploy(deploy));
        vm
    }

    /// Sends a heartbeat from `node`, received now.
    pub(crate) async fn ask(&self, node: u64) -> PendingGrant {
        self.ask_with(heartbeat(node)).await
    }

    pub(crate) async fn ask_with(&self, heartbeat: Heartbeat) -> PendingGrant {
        let handle = self.server.leases.clone();
        let received = self.clock.boot();
        let mut asked = PendingGrant(Box::pin(async move { handle.ask(heartbeat, received).await }));
        assert!(asked.0.as_mut().now_or_never().is_none(), "got a response before the lease manager ran");
        settle().await;
        asked
    }

    /// Sends a heartbeat and ends the round that serves it.
    pub(crate) async fn granted(&self, node: u64) -> Answer {
        let asked = self.ask(node).await;
        self.log.end_round(Ok(())).await;
        asked.answer().await.expect("a response after the round")
    }

    /// Advances time in steps. Once a round of this term has succeeded, so do those that check the quorum meanwhile.
    pub(crate) async fn pass(&self, ms: u64) {
        for _ in 0..ms / STEP {
            let begun = self.log.rounds_begun();
            self.pass_without_quorum(STEP).await;
            let is_confirmed = self.log.inner(|inner| inner.confirmed == Some(inner.raft_status.term));
            if is_confirmed && self.log.rounds_begun() > begun {
                self.log.end_round(Ok(())).await;
            }
        }
    }

    /// Advances time in steps, while no round ends.
    pub(crate) async fn pass_without_quorum(&self, ms: u64) {
        for _ in 0..ms / STEP {
            tokio::time::advance(Duration::from_millis(STEP)).await;
            settle().await;
        }
    }
}

impl PendingGrant {
    /// The response, if it has arrived.
    pub(crate) async fn answer(mut self) -> Option<Answer> {
        settle().await;
        self.0.as_mut().now_or_never()
    }

    pub(crate) async fn waits(&mut self) -> bool {
        settle().await;
        self.0.as_mut().now_or_never().is_none()
    }
}

/// Lets all tasks run without advancing time.
pub(crate) async fn settle() {
    for _ in 0..50 {
        tokio::task::yield_now().await;
    }
}

pub(crate) fn daemon(node: u64) -> DaemonId {
    DaemonId(u128::from(node).to_be_bytes())
}

pub(crate) fn heartbeat(node: u64) -> Heartbeat {
    Heartbeat {
        node: NodeId(node),
        boot: "boot".to_owned(),
        daemon: daemon(node),
        n: 1,
        running: Vec::new(),
        holds: None,
        fenced_by: None,
        stopping: false,
        voids_earlier: false,
    }
}

/// The scripted result of a proposal. By default a proposal is applied.
pub(crate) enum ProposalResult {
    /// Applied when the test releases it.
    Held(oneshot::Receiver<()>),
    /// Not appended.
    Failed(ProposeError),
    /// Appended with this outcome, and not applied to the state.
    Outcome(Result<Outcome, Rejection>),
}

/// A single-server log that initially leads term 1.
pub(crate) struct Log {
    pub(crate) state_store: Arc<StateStore>,
    inner: Mutex<Inner>,
}

struct Inner {
    raft_status: RaftStatus,
    elections: tokio::sync::watch::Sender<RaftStatus>,
    index: u64,
    rounds: VecDeque<oneshot::Sender<Result<(), LinearizeError>>>,
    rounds_begun: usize,
    /// The term in which a round last succeeded.
    confirmed: Option<u64>,
    results: VecDeque<ProposalResult>,
    proposed: Vec<(RequestId, Command)>,
}

impl Log {
    fn new(state_store: &Arc<StateStore>) -> Arc<Self> {
        let voters = vec![NodeId(1), NodeId(7)];
        let raft_status =
            RaftStatus { node: HERE, term: 1, leader: Some(HERE), voters, ..RaftStatus::default() };
        let inner = Inner {
            elections: tokio::sync::watch::Sender::default(),
            raft_status,
            index: 0,
            rounds: VecDeque::new(),
            rounds_begun: 0,
            confirmed: None,
            results: VecDeque::new(),
            proposed: Vec::new(),
        };
        Arc::new(Self { state_store: Arc::clone(state_store), inner: Mutex::new(inner) })
    }

    fn inner<T>(&self, with: impl FnOnce(&mut Inner) -> T) -> T {
        with(&mut self.inner.lock())
    }

    /// Commits and applies a command as if another node had proposed it.
    pub(crate) fn append(&self, command: Command) {
        let request = RequestId(self.inner(|inner| u128::from(inner.index) | 1 << 100).to_be_bytes());
        let envelope = Envelope { request, at: UnixMillis(1), by: None, command };
        self.commit(&encode_envelope(&envelope).unwrap());
    }

    fn commit(&self, bytes: &[u8]) -> Applied {
        let position = self.inner(|inner| {
            inner.index += 1;
            LogPosition { term: inner.raft_status.term, index: inner.index }
        });
        Applied { outcome: self.state_store.apply(position, bytes).unwrap(), position }
    }

    /// Sets the leader and the term.
    pub(crate) async fn led_by(&self, leader: Option<u64>, term: u64) {
        self.inner(|inner| (inner.raft_status.leader, inner.raft_status.term) = (leader.map(NodeId), term));
        self.inner(|inner| inner.elections.send_replace(inner.raft_status.clone()));
        settle().await;
    }

    pub(crate) fn voted_by(&self, voters: &[u64]) {
        self.inner(|inner| inner.raft_status.voters = voters.iter().copied().map(NodeId).collect());
    }

    /// Ends the oldest pending round.
    pub(crate) async fn end_round(&self, outcome: Result<(), LinearizeError>) {
        settle().await;
        let round = self.inner(|inner| inner.rounds.pop_front()).expect("a pending round");
        if outcome.is_ok() {
            self.inner(|inner| inner.confirmed = Some(inner.raft_status.term));
        }
        round.send(outcome).expect("a task waiting for the round");
        settle().await;
    }

    pub(crate) fn rounds_begun(&self) -> usize {
        self.inner(|inner| inner.rounds_begun)
    }

    pub(crate) fn next_result(&self, scripted: ProposalResult) {
        self.inner(|inner| inner.results.push_back(scripted));
    }

    /// Holds the next proposal until the returned sender releases it.
    pub(crate) fn hold_next(&self) -> oneshot::Sender<()> {
        let (release, held) = oneshot::channel();
        self.next_result(ProposalResult::Held(held));
        release
    }

    pub(crate) fn proposed(&self) -> Vec<(RequestId, Command)> {
        self.inner(|inner| inner.proposed.clone())
    }

    /// The proposed commands, without their request IDs.
    pub(crate) fn commands(&self) -> Vec<Command> {
        self.proposed().into_iter().map(|(_, command)| command).collect()
    }
}

#[async_trait]
impl Consensus for Log {
    async fn propose(&self, bytes: Vec<u8>) -> Result<Applied, ProposeError> {
        let Envelope { request, command, .. } = decode_envelope(&bytes).unwrap();
        let scripted = self.inner(|inner| {
            inner.proposed.push((request, command));
            inner.results.pop_front()
        });
        match scripted {
            None => {}
            Some(ProposalResult::Held(until)) => until.await.unwrap(),
            Some(ProposalResult::Failed(error)) => return Err(error),
            Some(ProposalResult::Outcome(outcome)) => {
                let outcome = encode_outcome(&outcome).unwrap();
                return Ok(Applied { outcome, position: LogPosition { term: 1, index: 1 } });
            }
        }
        Ok(self.commit(&bytes))
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        let (end, ended) = oneshot::channel();
        let index = self.inner(|inner| {
            inner.rounds_begun += 1;
            inner.rounds.push_back(end);
            inner.index
        });
        ended.await.unwrap().map(|()| LogPosition { term: 1, index })
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        panic!("a Raft leader lease must not replace a quorum round");
    }

    fn raft_status(&self) -> RaftStatus {
        self.inner(|inner| inner.raft_status.clone())
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(tokio_stream::wrappers::WatchStream::from_changes(
            self.inner(|inner| inner.elections.subscribe()),
        ))
    }
}

#[derive(Default)]
struct Counter(AtomicU64);

impl Entropy for Counter {
    fn id(&self) -> [u8; 16] {
        u128::from(self.0.fetch_add(1, Ordering::Relaxed)).to_be_bytes()
    }
}

/// Records the targets of leadership transfers.
#[derive(Default)]
pub(crate) struct Members(Mutex<Vec<NodeId>>);

impl Members {
    pub(crate) fn handed_to(&self) -> Vec<NodeId> {
        self.0.lock().clone()
    }
}

#[async_trait]
impl Membership for Members {
    async fn form(&self) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn add_learner(&self, _: NodeId, _: String, _: String) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn caught_up(&self, _: NodeId, _: u64) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn set_voters(&self, _: std::collections::BTreeSet<NodeId>) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn remove(&self, _: NodeId) -> Result<(), MembershipError> {
        Ok(())
    }

    async fn transfer_leadership(&self, to: NodeId) -> Result<(), MembershipError> {
        self.0.lock().push(to);
        Ok(())
    }

    fn progress(&self) -> Option<Vec<MemberProgress>> {
        None
    }

    async fn storage(&self) -> Result<StorageUse, std::io::Error> {
        Ok(StorageUse::default())
    }
}

struct FullDisk;

impl Disk for FullDisk {
    fn free_bytes(&self) -> u64 {
        0
    }
}
