//! Detects that other nodes reject this node's certificate, as they do after its removal.
//!
//! The problem is logged once, and connections to the rejecting node pause for a while. In TLS 1.3 a client learns of
//! the rejection on its first read, after its side of the handshake has finished.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_model::NodeId;
use blixard_pki::{HandshakeError, is_certificate_revoked};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::transport::stream::{check_expiry, writes_through};

/// Delay before reconnecting to a node that rejected this node's certificate. The rejection may be temporary, for
/// example after that node was restored from a backup.
const REJECTION_RETRY_DELAY: Duration = Duration::from_secs(30);

/// The nodes that rejected this node's certificate, and when.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    logged: AtomicBool,
    logged_stranger: AtomicBool,
    by: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Refusals {
    fn note(&self, by: NodeId) {
        self.by.lock().insert(by, Instant::now());
        if !self.logged.swap(true, Ordering::Relaxed) {
            tracing::error!(
                %by,
                "other nodes reject this node's certificate: it was removed from the cluster or replaced. \
                 After a recovery, run `blixardd rejoin`. Otherwise stop blixardd on this machine, or move its data \
                 directory away and join again"
            );
        }
    }

    /// Explains a failed handshake with a node of another certificate authority. Any machine could cause it, so nothing else follows.
    pub(super) fn note_handshake(&self, with: NodeId, error: &HandshakeError) {
        if error.is_unknown_issuer() && !self.logged_stranger.swap(true, Ordering::Relaxed) {
            tracing::error!(
                %with,
                "another node has another certificate authority. After a recovery, run `blixardd rejoin`. If this node is not in `blixard node list`, it was removed from the \
                 cluster: stop blixardd on this machine, or move its data directory away and join again"
            );
        }
    }

    /// Whether any other node recently rejected this node's certificate.
    pub(super) fn recently(&self) -> bool {
        self.by.lock().values().any(|at| at.elapsed() < REJECTION_RETRY_DELAY)
    }

    /// Fails if `node` recently rejected this node's certificate.
    pub(super) fn check(&self, node: NodeId) -> io::Result<()> {
        let by = self.by.lock();
        match by.get(&node) {
            Some(at) if at.elapsed() < REJECTION_RETRY_DELAY => Err(io::Error::other(REFUSED)),
            _ => Ok(()),
        }
    }
}

/// The error message for a peer's rejection of this node's certificate. It includes the name of the TLS alert, for
/// [`blixard_api::reason::is_revoked`].
pub(super) const REFUSED: &str = "the peer rejected this node's certificate: CertificateRevoked";

/// A connection that records when the peer rejects this node's certificate, and ends when this node stops trusting the
/// peer's certificate authority.
pub(super) struct RefusalDetector<S> {
    pub(super) stream: S,
    pub(super) node: NodeId,
    pub(super) refusals: Arc<Refusals>,
    /// Completes when this node stops trusting the peer's CA.
    pub(super) distrusted: Pin<Box<dyn Future<Output = ()> + Send>>,
    /// Counts a bulk transfer connection against its limit, until the connection is dropped.
    pub(super) _bulk_permit: Option<OwnedSemaphorePermit>,
}

impl<S: AsyncRead + Unpin> AsyncRead for RefusalDetector<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        check_expiry(&mut self.distrusted, context)?;
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, into));
        Poll::Ready(read.inspect_err(|error| {
            if is_certificate_revoked(error) {
                self.refusals.note(self.node);
            }
        }))
    }
}

writes_through!([S: AsyncWrite + Unpin] RefusalDetector<S>);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_rejecting_node_is_backed_off() {
        let refusals = Refusals::default();
        assert!(!refusals.recently());
        refusals.note(NodeId(2));
        assert!(refusals.recently());
        refusals.check(NodeId(2)).unwrap_err();
        refusals.check(NodeId(3)).unwrap();
        tokio::time::advance(REJECTION_RETRY_DELAY).await;
        refusals.check(NodeId(2)).unwrap();
        assert!(!refusals.recently());
    }
}
