//! Tests retries and timeouts against a scripted log, with paused time.

use std::collections::VecDeque;

use async_trait::async_trait;
use blixard_core::ports::members::Change;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio_stream::wrappers::WatchStream;

use super::*;
use crate::tests::FixedChannel;

type Script = Mutex<VecDeque<Result<Applied, ProposeError>>>;

/// A log with scripted responses. Proposals hang once the script is used up.
struct Log {
    leader: watch::Sender<Option<NodeId>>,
    answers: Script,
}

impl Log {
    fn new(leader: Option<u64>, answers: Vec<Result<Applied, ProposeError>>) -> Arc<Self> {
        Arc::new(Self { leader: watch::Sender::new(leader.map(NodeId)), answers: Mutex::new(answers.into()) })
    }

    fn left(&self) -> usize {
        self.answers.lock().len()
    }
}

#[async_trait]
impl Consensus for Log {
    async fn propose(&self, _: Vec<u8>) -> Result<Applied, ProposeError> {
        let next = self.answers.lock().pop_front();
        match next {
            Some(answer) => answer,
            None => std::future::pending().await,
        }
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        Err(LinearizeError::NoQuorum)
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.linearize().await
    }

    fn raft_status(&self) -> RaftStatus {
        raft_status(*self.leader.borrow())
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(WatchStream::new(self.leader.subscribe()).map(raft_status))
    }
}

fn raft_status(leader: Option<NodeId>) -> RaftStatus {
    RaftStatus { node: NodeId(1), leader, change: Change::Settled, ..RaftStatus::default() }
}

/// Peers whose connections hang.
struct PoweredOff;

#[async_trait]
impl PeerChannels for PoweredOff {
    async fn channel(&self, _: NodeId) -> Result<Channel, Status> {
        std::future::pending().await
    }
}

async fn propose(log: &Arc<Log>) -> Result<Applied, ProposeError> {
    Forwarding::new(log.clone(), Arc::new(FixedChannel::unreachable())).propose(b"command".to_vec()).await
}

#[tokio::test(start_paused = true)]
async fn proposal_is_retried_until_outcome_is_known() {
    let lost = || Err(ProposeError::OutcomeUnknown);
    let deposed = || Err(ProposeError::NotLeader { leader: None });
    let applied = Applied { outcome: b"outcome".to_vec(), position: LogPosition { term: 2, index: 7 } };
    let log = Log::new(Some(1), vec![lost(), deposed(), lost(), Ok(applied.clone()), lost()]);
    assert_eq!(propose(&log).await, Ok(applied));
    assert_eq!(log.left(), 1, "no retry after success");
}

#[tokio::test(start_paused = true)]
async fn rejected_proposal_is_not_retried() {
    let too_large = ProposeError::TooLarge { size: 2, limit: 1 };
    let log = Log::new(Some(1), vec![Err(too_large.clone()), Err(ProposeError::NoQuorum)]);
    assert_eq!(propose(&log).await, Err(too_large));
    assert_eq!(log.left(), 1);
}

#[tokio::test(start_paused = true)]
async fn writes_and_reads_fail_without_quorum() {
    // No leader; a leader that has not noticed losing its quorum; an unreachable leader.
    for leader in [None, Some(1), Some(2)] {
        let log = Log::new(leader, Vec::new());
        assert_eq!(propose(&log).await, Err(ProposeError::NoQuorum), "{leader:?}");
        let read = Forwarding::new(log.clone(), Arc::new(FixedChannel::unreachable())).linearize().await;
        assert_eq!(read, Err(LinearizeError::NoQuorum), "{leader:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn write_to_dead_leader_goes_to_successor() {
    let applied = Applied { outcome: b"outcome".to_vec(), position: LogPosition { term: 2, index: 7 } };
    let log = Log::new(Some(2), vec![Ok(applied.clone())]);
    let forwarding = Forwarding::new(log.clone(), Arc::new(PoweredOff));
    let mut write = forwarding.propose(b"command".to_vec());
    assert!(futures_util::poll!(&mut write).is_pending());
    log.leader.send_replace(Some(NodeId(1)));
    assert_eq!(write.await, Ok(applied));
}
