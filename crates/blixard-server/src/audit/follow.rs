//! Copies audit records between servers.
//!
//! A stream starts with the stored records of all servers, so the records of a dead server also reach a server that was
//! down or had not joined when they were written.

use std::collections::BTreeMap;
use std::time::Duration;

use blixard_api::v1::audit_peer_service_client::AuditPeerServiceClient;
use blixard_api::v1::{AuditBatch, FollowAuditRequest};
use blixard_model::NodeId;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::record::sequence_number;
use super::writer::{BATCH_LINES, Message};
use super::{Shared, files};
use crate::Server;

const RETRY_DELAY: Duration = Duration::from_secs(1);
/// A stream is restarted after this time, to fetch the records of servers that only its sender can reach.
const STREAM_LIFETIME: Duration = Duration::from_mins(10);
/// Minimum time between two checks of the set of servers.
const MEMBERSHIP_INTERVAL: Duration = Duration::from_millis(500);

/// Keeps a copy of the audit records of every other server. Never returns.
pub async fn follow_audit(server: Server) {
    let mut tasks = JoinSet::new();
    let mut followed = BTreeMap::<NodeId, AbortHandle>::new();
    let mut changes = server.state.changes();
    while server.audit.shared().is_ok() {
        changes.mark_unchanged();
        let others = server.other_servers();
        followed.retain(|node, task| {
            if !others.contains(node) {
                task.abort();
            }
            others.contains(node)
        });
        while tasks.try_join_next().is_some() {}
        for node in others {
            followed.entry(node).or_insert_with(|| tasks.spawn(follow(server.clone(), node)));
        }
        sleep(MEMBERSHIP_INTERVAL).await;
        if changes.changed().await.is_err() {
            break;
        }
    }
    std::future::pending::<()>().await;
}

async fn follow(server: Server, node: NodeId) {
    loop {
        match timeout(STREAM_LIFETIME, Box::pin(copy(&server, node))).await {
            Ok(Err(status)) => {
                tracing::debug!(%node, reason = status.message(), "cannot copy the audit log of a server");
                sleep(RETRY_DELAY).await;
            }
            Ok(Ok(())) => sleep(RETRY_DELAY).await,
            Err(_) => {}
        }
    }
}

async fn copy(server: &Server, node: NodeId) -> Result<(), Status> {
    let mut client = AuditPeerServiceClient::new(server.peers.channel(node).await?);
    let log = server.audit.shared()?;
    let after = log.flush().await?.into_iter().map(|(node, newest)| (node.0, newest)).collect();
    let mut batches = client.follow(FollowAuditRequest { after }).await?.into_inner();
    while let Some(batch) = batches.message().await? {
        log.send(Message::Copy(Box::new(batch))).await?;
    }
    Ok(())
}

impl Shared {
    /// Sends the stored records that `follower` lacks, and then this server's new records. Returns when the follower
    /// disconnects or lags behind.
    pub(super) async fn feed(
        &self,
        follower: NodeId,
        after: BTreeMap<u64, u64>,
        to: mpsc::Sender<AuditBatch>,
    ) -> Result<(), Status> {
        // Subscribe first, so that no record falls between the files and the subscription.
        let mut written = self.written.subscribe();
        for (node, newest) in self.flush().await? {
            let after = after.get(&node.0).copied().unwrap_or_default();
            if node == follower || newest <= after {
                continue;
            }
            let stored = self.read(move |dir| {
                let mut lines = Vec::new();
                files::for_each_line(dir, node, |line| {
                    if sequence_number(line).is_some_and(|number| number > after) {
                        lines.push(line.to_owned());
                    }
                })?;
                Ok(lines)
            });
            for lines in stored.await?.chunks(BATCH_LINES) {
                if to.send(AuditBatch { node: node.0, lines: lines.to_vec() }).await.is_err() {
                    return Ok(());
                }
            }
        }
        while let Ok(batch) = written.recv().await {
            if to.send(batch).await.is_err() {
                break;
            }
        }
        Ok(())
    }
}
