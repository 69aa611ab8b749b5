//! Whether other nodes refuse this one for good, as they do once it was removed.
//!
//! Owns: that it is said once, with what to do, and that who refuses is left in peace for a while. In TLS 1.3 a node is only told
//! after its own side of the handshake has ended, by the first thing that it reads.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use blixard_pki::is_refusal_for_good;
use blixard_types::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::net::write_passthrough::writes_through;

/// How long who refuses is not asked again. It may be wrong: somebody put its data back from a copy, say.
const REST: Duration = Duration::from_secs(30);

/// Who has refused this node, and when.
#[derive(Debug, Default)]
pub(super) struct Refusals {
    said: AtomicBool,
    by: Mutex<BTreeMap<NodeId, Instant>>,
}

impl Refusals {
    fn note(&self, by: NodeId) {
        self.by.lock().unwrap_or_else(PoisonError::into_inner).insert(by, Instant::now());
        if !self.said.swap(true, Ordering::Relaxed) {
            tracing::error!(
                %by,
                "the other nodes refuse this one's certificate: it was removed from the cluster, or has joined anew from elsewhere. \
                 To use this machine again, move its data directory away and let it join; otherwise stop blixardd here"
            );
        }
    }

    /// Whether one of them has refused this node a moment ago.
    pub(super) fn lately(&self) -> bool {
        self.by.lock().unwrap_or_else(PoisonError::into_inner).values().any(|at| at.elapsed() < REST)
    }

    /// Refuses to bother a node that has refused this one a moment ago.
    pub(super) fn check(&self, node: NodeId) -> io::Result<()> {
        let by = self.by.lock().unwrap_or_else(PoisonError::into_inner);
        match by.get(&node) {
            Some(at) if at.elapsed() < REST => Err(io::Error::other(REFUSED)),
            _ => Ok(()),
        }
    }
}

/// In the words of the alert, which callers look for.
pub(super) const REFUSED: &str = "the other node refuses this one for good: CertificateRevoked";

/// A connection to a node, which hears it when that one refuses.
pub(super) struct Attentive<S> {
    pub(super) stream: S,
    pub(super) node: NodeId,
    pub(super) refusals: Arc<Refusals>,
    /// Its place among those for people, if it has one.
    pub(super) _place: Option<OwnedSemaphorePermit>,
}

impl<S: AsyncRead + Unpin> AsyncRead for Attentive<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        into: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, into));
        Poll::Ready(read.inspect_err(|error| {
            if is_refusal_for_good(error) {
                self.refusals.note(self.node);
            }
        }))
    }
}

writes_through!([S: AsyncWrite + Unpin] Attentive<S>);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn who_refuses_this_node_is_left_in_peace_for_a_while_and_the_others_are_not() {
        let refusals = Refusals::default();
        assert!(!refusals.lately());
        refusals.note(NodeId(2));
        assert!(refusals.lately());
        refusals.check(NodeId(2)).unwrap_err();
        refusals.check(NodeId(3)).unwrap();
        tokio::time::advance(REST).await;
        refusals.check(NodeId(2)).unwrap();
        assert!(!refusals.lately());
    }
}
