//! Finds out whether a recovery on another machine has replaced this server, and remembers the servers that ask.
//!
//! A recovery cannot reach the servers that it cuts off. One that boots again may be a quorum of the old cluster, and
//! would start every VM a second time. So a server asks its peers when it starts, and later the peers that are silent.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::join_service_client::JoinServiceClient;
use blixard_api::v1::join_service_server::JoinService;
use blixard_api::v1::{self, JoinRequest, JoinResponse, RecoveriesRequest, RecoveriesResponse};
use blixard_core::model::{ClusterState, Presence, Role};
use blixard_core::ports::consensus::Consensus;
use blixard_core::ports::members::Membership;
use blixard_model::{Incarnation, NodeId, NodeName, chain};
use blixard_pki::{FileError, KeyFiles, RecoveryNotice};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};
use tonic::{Request, Response, Status};

use crate::forward::PeerChannels;
use crate::state_store::StateStore;

/// The start of a server that is the only voter takes this much longer while a peer is unreachable.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// How long a server counts as running after its last question.
const REPORTED_FOR: Duration = Duration::from_secs(30);
/// Servers come first, because a host can take over only with a backup.
const PEERS_MAX: usize = 64;

/// Asks other machines for the notices of their recoveries.
pub struct ReplacementCheck {
    pub node: NodeId,
    pub state: Arc<StateStore>,
    pub peers: Arc<dyn PeerChannels>,
    pub files: KeyFiles,
}

impl ReplacementCheck {
    /// The notice that has replaced this server, if it has one. The only voter asks its peers now, because nothing else
    /// keeps it from leading.
    pub async fn at_start(&self, is_only_voter: bool) -> Result<Option<RecoveryNotice>, FileError> {
        match self.stored()? {
            None if is_only_voter => self.ask(|_| true).await,
            stored => Ok(stored),
        }
    }

    /// Returns once this server is replaced. After the first round, it asks only the peers that are missing.
    pub async fn watch(&self, raft: &(impl Consensus + Membership)) -> RecoveryNotice {
        // A server without peers sleeps.
        self.state.until(|state| state.nodes.len() >= 2).await;
        let mut asked = self.ask(|_| true).await;
        loop {
            match asked {
                Ok(Some(notice)) => return notice,
                Ok(None) => {}
                Err(error) => {
                    tracing::warn!(error = chain(&error), "cannot check for a recovery on another server");
                }
            }
            sleep(ASK_INTERVAL).await;
            let missing = self.state.read(|state| missing_peers(state, raft));
            asked =
                if missing.is_empty() { Ok(None) } else { self.ask(|node| missing.contains(&node)).await };
        }
    }

    /// Keeps asking, so that the recovered cluster reports this server until it has rejoined.
    pub async fn remind(&self) -> ! {
        loop {
            drop(self.ask(|_| true).await);
            sleep(ASK_INTERVAL).await;
        }
    }

    fn stored(&self) -> Result<Option<RecoveryNotice>, FileError> {
        let incarnation = self.incarnation()?;
        Ok(self.files.replacement()?.filter(|notice| notice.incarnation > incarnation))
    }

    /// A node that has rejoined is in the new incarnation before its state is.
    fn incarnation(&self) -> Result<Incarnation, FileError> {
        let certified = self.files.credentials()?.map(|credentials| credentials.identity().serial);
        let applied = self.state.read(ClusterState::incarnation);
        Ok(certified.map_or(applied, |serial| applied.max(blixard_core::model::incarnation_of(serial))))
    }

    async fn ask(&self, is_asked: impl Fn(NodeId) -> bool) -> Result<Option<RecoveryNotice>, FileError> {
        let Some(authority) = self.files.authority()? else { return Ok(None) };
        let incarnation = self.incarnation()?;
        let (name, mut peers) = self.state.read(|state| {
            let others = state.nodes.iter().filter(|(id, _)| **id != self.node && is_asked(**id));
            let peers: Vec<_> = others.map(|(id, node)| (!node.roles.contains(&Role::Server), *id)).collect();
            (state.name_of(self.node), peers)
        });
        peers.sort_unstable();
        let request =
            RecoveriesRequest { name, incarnation: incarnation.0, is_replaced: self.stored()?.is_some() };
        peers.truncate(PEERS_MAX);
        let mut answers: FuturesUnordered<_> =
            peers.into_iter().map(|(_, peer)| self.notices_of(peer, request.clone())).collect();
        while let Some(notices) = answers.next().await {
            let mut notices = notices.iter().flatten().filter_map(notice_from);
            if let Some(notice) =
                notices.find(|notice| notice.incarnation > incarnation && notice.is_from(&authority))
            {
                if self.files.replacement()?.as_ref() != Some(&notice) {
                    self.files.save_replacement(&notice)?;
                }
                return Ok(Some(notice));
            }
        }
        Ok(None)
    }

    async fn notices_of(&self, peer: NodeId, request: RecoveriesRequest) -> Option<Vec<v1::RecoveryNotice>> {
        let call = async {
            JoinServiceClient::new(self.peers.unverified_channel(peer).await?).recoveries(request).await
        };
        Some(timeout(self.peers.timeout(ANSWER_TIMEOUT), call).await.ok()?.ok()?.into_inner().notices)
    }
}

/// A follower relies on its leader, and asks only while it has none.
fn missing_peers(state: &ClusterState, raft: &(impl Consensus + Membership)) -> BTreeSet<NodeId> {
    let Some(members) = raft.progress() else {
        let has_leader = raft.raft_status().leader.is_some();
        return if has_leader { BTreeSet::new() } else { state.nodes.keys().copied().collect() };
    };
    let is_silent =
        |silent_ms: Option<u64>| silent_ms.is_none_or(|ms| Duration::from_millis(ms) > ASK_INTERVAL);
    let silent = members.iter().filter(|progress| is_silent(progress.silent_ms));
    let lost = state.nodes.iter().filter(|(_, node)| node.presence != Presence::Present);
    silent.map(|progress| progress.member.node).chain(lost.map(|(id, _)| *id)).collect()
}

pub fn notice_from(notice: &v1::RecoveryNotice) -> Option<RecoveryNotice> {
    let survivor = notice.survivor.parse().ok()?;
    Some(RecoveryNotice {
        incarnation: Incarnation(notice.incarnation),
        survivor,
        proof: notice.proof.to_vec(),
    })
}

/// This node's notices of the recoveries that followed an incarnation.
pub(crate) fn notices_after(files: &KeyFiles, incarnation: u64) -> Result<Vec<v1::RecoveryNotice>, Status> {
    let notices = files.recoveries().map_err(|_| Status::internal("cannot read this node's recoveries"))?;
    let later = notices.into_iter().filter(|notice| notice.incarnation.0 > incarnation);
    let message = |notice: RecoveryNotice| v1::RecoveryNotice {
        incarnation: notice.incarnation.0,
        survivor: notice.survivor.to_string(),
        proof: notice.proof.into(),
    };
    Ok(later.map(message).collect())
}

/// The `JoinService` of a node that is not a server. It only passes the notices on.
pub struct NoticeRelay(pub KeyFiles);

#[tonic::async_trait]
impl JoinService for NoticeRelay {
    async fn join(&self, _: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        Err(Status::unimplemented("only a server admits nodes"))
    }

    async fn recoveries(
        &self,
        request: Request<RecoveriesRequest>,
    ) -> Result<Response<RecoveriesResponse>, Status> {
        Ok(Response::new(RecoveriesResponse {
            notices: notices_after(&self.0, request.get_ref().incarnation)?,
        }))
    }
}

/// The servers from before a recovery that have lately asked this one, and whether each knows that it is replaced. One
/// with another CA cannot verify the notice.
#[derive(Debug, Clone, Default)]
pub struct OldServers(Arc<Mutex<BTreeMap<NodeName, (Instant, bool)>>>);

impl OldServers {
    /// Anyone may ask, so only the names of former nodes are remembered.
    pub(crate) fn answer(
        &self,
        state: &StateStore,
        files: &KeyFiles,
        request: &RecoveriesRequest,
    ) -> Result<RecoveriesResponse, Status> {
        let notices = notices_after(files, request.incarnation)?;
        if let Ok(name) = request.name.parse()
            && !notices.is_empty()
            && state.read(|state| state.is_former_node(&name))
        {
            self.0.lock().insert(name, (Instant::now(), request.is_replaced));
        }
        Ok(RecoveriesResponse { notices })
    }

    pub(crate) fn running(&self) -> BTreeMap<String, bool> {
        let mut asked = self.0.lock();
        asked.retain(|_, (at, _)| at.elapsed() < REPORTED_FOR);
        asked.iter().map(|(name, (_, is_replaced))| (name.to_string(), *is_replaced)).collect()
    }
}
