//! Derives a node's `RaftStatus` from openraft's metrics.
//!
//! openraft publishes its metrics after every message, including heartbeats. One task on its runtime filters them, so
//! that subscribers on other threads wake only when the status changes.

use std::sync::Arc;

use blixard_core::ports::changes::{ChangeNotifier, Changes};
use blixard_core::ports::consensus::RaftStatus;
use blixard_core::ports::members::{Change, Member, MemberRole};
use blixard_model::NodeId;
use futures_util::stream::{self, BoxStream};
use openraft::RaftMetrics;
use openraft::alias::WatchReceiverOf;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::Mutex;

use crate::log::Tail;
use crate::stop::StopCause;
use crate::types::{StoredMembership, TypeConfig, position};

pub(crate) type Metrics = RaftMetrics<TypeConfig>;

/// The data that a node's Raft status is computed from.
#[derive(Clone)]
pub(crate) struct StatusSource {
    pub(crate) metrics: WatchReceiverOf<TypeConfig, Metrics>,
    /// The in-memory end of the Raft log. It supplies the term of the last entry, which openraft's metrics lack.
    pub(crate) tail: Arc<Tail>,
    pub(crate) stop: StopCause,
    /// Caches the member list, which changes far less often than the other metrics.
    members: Arc<Mutex<Known>>,
    /// The status that no subscriber needs to be woken for. `None` if a subscriber has read another one since.
    notified: Arc<Mutex<Option<RaftStatus>>>,
    changes: Changes,
}

/// The last seen Raft membership, cached with the member list derived from it.
#[derive(Debug, Default)]
struct Known(Option<(Arc<StoredMembership>, Arc<[Member]>)>);

impl StatusSource {
    /// Returns the source, and the task that wakes its subscribers. The task ends when the node stops.
    pub(crate) fn new(
        metrics: WatchReceiverOf<TypeConfig, Metrics>,
        tail: Arc<Tail>,
        stop: StopCause,
    ) -> (Self, impl Future<Output = ()> + Send + 'static) {
        let notifier = ChangeNotifier::default();
        let changes = notifier.listen();
        let source = Self { metrics, tail, stop, members: Arc::default(), notified: Arc::default(), changes };
        (source.clone(), source.notify(notifier))
    }

    async fn notify(mut self, notifier: ChangeNotifier) {
        while self.metrics.changed().await.is_ok() {
            let mut notified = self.notified.lock();
            let now = Some(self.now());
            if *notified != now {
                *notified = now;
                notifier.notify_and_release(notified);
            }
        }
    }

    /// The node's current Raft status.
    pub(crate) fn now(&self) -> RaftStatus {
        self.raft_status(&self.metrics.borrow_watched())
    }

    /// Streams the current status and every change. Ends after the status that reports a stop.
    pub(crate) fn stream(self) -> BoxStream<'static, RaftStatus> {
        Box::pin(stream::unfold((self, None::<RaftStatus>), |(mut source, before)| async move {
            if before.as_ref().is_some_and(|before| before.stopped.is_some()) {
                return None;
            }
            let next = source.next(before.as_ref()).await?;
            Some((next.clone(), (source, Some(next))))
        }))
    }

    /// Waits until the node's Raft status differs from `before`.
    async fn next(&mut self, before: Option<&RaftStatus>) -> Option<RaftStatus> {
        let mut is_final = false;
        loop {
            self.changes.mark_unchanged();
            let now = self.read_as_subscriber();
            if before != Some(&now) {
                return Some(now);
            }
            if is_final {
                return None;
            }
            // The notifying task may be dropped with its runtime before it has seen the last status.
            is_final = self.changes.changed().await.is_err();
        }
    }

    /// A subscriber can read a brief status that the notifying task misses. It must still be woken when that status ends.
    fn read_as_subscriber(&self) -> RaftStatus {
        let mut notified = self.notified.lock();
        let now = self.now();
        notified.take_if(|notified| *notified != now);
        now
    }

    /// The members, ordered by node ID.
    pub(crate) fn members(&self, metrics: &Metrics) -> Arc<[Member]> {
        let mut known = self.members.lock();
        if let Known(Some((membership, members))) = &*known
            && Arc::ptr_eq(membership, &metrics.membership_config)
        {
            return Arc::clone(members);
        }
        let membership = &metrics.membership_config;
        let role = |node: u64| {
            let votes = membership.voter_ids().any(|voter| voter == node);
            if votes { MemberRole::Voter } else { MemberRole::Learner }
        };
        let member = |(node, peer): (&u64, &crate::types::Peer)| Member {
            node: NodeId(*node),
            name: peer.name.clone(),
            address: peer.address.clone(),
            role: role(*node),
        };
        let members: Arc<[Member]> = membership.nodes().map(member).collect();
        *known = Known(Some((Arc::clone(membership), Arc::clone(&members))));
        members
    }

    fn raft_status(&self, metrics: &Metrics) -> RaftStatus {
        let joint = metrics.membership_config.get_joint_config().len() > 1;
        RaftStatus {
            node: NodeId(metrics.id),
            term: metrics.current_term,
            leader: metrics.current_leader.map(NodeId),
            last_log: self.tail.ends().last.map(position),
            applied: metrics.last_applied.map(position),
            snapshot: metrics.snapshot.map(position),
            voters: metrics.membership_config.voter_ids().map(NodeId).collect(),
            members: self.members(metrics),
            change: if joint { Change::UnderWay } else { Change::Settled },
            stopped: metrics.running_state.as_ref().err().map(|fatal| self.stop.or(fatal)),
        }
    }
}
