//! Tests reports against a log that is full or rejects them. Time is paused.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use async_trait::async_trait;
use blixard_convert::{decode_envelope, encode_outcome};
use blixard_core::cluster::state::version::SUPPORTED_VERSIONS;
use blixard_core::model::command::Outcome;
use blixard_core::model::{HostPolicy, NodeFacts, VmReport};
use blixard_core::ports::consensus::{Applied, Consensus, ProposeError, RaftStatus};
use blixard_core::ports::{BoxStream, Clock, Entropy};
use blixard_core::time::{BootMillis, RawMillis, UnixMillis};
use blixard_model::{DaemonId, Epoch, LogPosition, NodeId, RequestId};
use futures_util::stream;
use parking_lot::Mutex;

use super::*;
use crate::fencing::leader::tests::bench::{Bench, HOST, ProposalResult, daemon};

/// Returns scripted outcomes and records the request IDs.
struct Log {
    outcomes: Mutex<VecDeque<Result<Outcome, Rejection>>>,
    asked: Mutex<Vec<RequestId>>,
}

#[async_trait]
impl Consensus for Log {
    async fn propose(&self, command: Vec<u8>) -> Result<Applied, ProposeError> {
        self.asked.lock().push(decode_envelope(&command).unwrap().request);
        let outcome = self.outcomes.lock().pop_front();
        let position = LogPosition { term: 1, index: 1 };
        let applied = outcome.map(|outcome| Applied { outcome: encode_outcome(&outcome).unwrap(), position });
        applied.ok_or(ProposeError::NoQuorum)
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        Err(LinearizeError::NoQuorum)
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.linearize().await
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus::default()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(stream::pending())
    }
}

struct FixedClock;

/// Generates distinct IDs.
#[derive(Default)]
struct Counter(Mutex<u8>);

impl Clock for FixedClock {
    fn wall(&self) -> UnixMillis {
        UnixMillis(1)
    }

    fn boot(&self) -> BootMillis {
        BootMillis(1)
    }

    fn raw(&self) -> RawMillis {
        RawMillis(1)
    }
}

impl Entropy for Counter {
    fn id(&self) -> [u8; 16] {
        let mut next = self.0.lock();
        *next += 1;
        [*next - 1; 16]
    }
}

fn facts() -> NodeFacts {
    NodeFacts {
        cpus: 1,
        memory_mib: 1024,
        system: "x86_64-linux".to_owned(),
        kvm: false,
        kernel: String::new(),
        version: String::new(),
        disk_mib: None,
        hypervisors: BTreeSet::new(),
        nix_version: String::new(),
        policy: HostPolicy::default(),
        shared: BTreeMap::new(),
        machine_version: SUPPORTED_VERSIONS.newest,
        restart_lease_ms: 0,
        cpu: "cpu".to_owned(),
        has_ceph: false,
    }
}

/// The response to a report, and the request IDs that the log received.
async fn reported(
    outcomes: Vec<Result<Outcome, Rejection>>,
) -> (Result<ReportAnswer, tonic::Code>, Vec<RequestId>) {
    let log = Arc::new(Log { outcomes: Mutex::new(outcomes.into()), asked: Mutex::default() });
    let proposer = Proposer::new(log.clone(), Arc::new(FixedClock), Arc::new(Counter::default()));
    let (node, daemon) = (NodeId(1), DaemonId([7; 16]));
    let facts = facts();
    let hello = Hello { node, daemon, boot: "boot".to_owned(), facts };
    let report =
        HostReport { sequence: 5, vm: "web".parse().unwrap(), epoch: Epoch(3), report: VmReport::Stopped };
    let answer = propose_report(&proposer, &hello, report).await.map_err(|status| status.code());
    let asked = log.asked.lock().clone();
    (answer, asked)
}

#[tokio::test(start_paused = true)]
async fn report_retries_too_many_calls_with_same_id() {
    let full = || Err(Rejection::TooManyCalls);

    let (answer, asked) = reported(vec![full(), full(), full(), Ok(Outcome::Unchanged)]).await;

    assert_eq!(answer, Ok(ReportAnswer { sequence: 5, refusal: String::new() }));
    assert_eq!(asked, [RequestId([0; 16]); 4]);
}

#[tokio::test(start_paused = true)]
async fn rejected_report_is_not_retried() {
    let stale = Rejection::StaleSession { node: NodeId(1) };

    let (answer, asked) = reported(vec![Err(Rejection::TooManyCalls), Err(stale.clone())]).await;

    assert_eq!(answer, Ok(ReportAnswer { sequence: 5, refusal: stale.to_string() }));
    assert_eq!(asked.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn log_failure_ends_host_stream() {
    let (answer, asked) = reported(Vec::new()).await;

    assert_eq!((answer, asked.len()), (Err(tonic::Code::Unavailable), 1));
}

#[tokio::test(start_paused = true)]
async fn changed_facts_are_recorded_unless_log_fails() {
    let bench = Bench::elected(None);
    for (disk_mib, known) in [(7, 7), (8, 7)] {
        let facts = NodeFacts { disk_mib: Some(disk_mib), ..facts() };
        let hello = Hello { node: NodeId(HOST), daemon: daemon(HOST), boot: "boot".to_owned(), facts };
        renew_session(bench.server.proposer_here(), hello).await;
        let session = bench.server.state.read(|state| state.nodes[&NodeId(HOST)].session.clone());
        assert_eq!(session.unwrap().facts.disk_mib, Some(known));
        bench.log.next_result(ProposalResult::Unknown);
    }
}
