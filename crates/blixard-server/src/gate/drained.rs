//! Reads and discards the rest of a request that was refused, or whose handler has ended.
//!
//! The HTTP/2 layer closes a connection with about 2,000 unread small frames (`too_many_data_frames`). A frame that
//! arrives after its request was dropped counts as unread permanently, so refusals would add up on a long-lived connection.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use http_body_util::{BodyExt as _, Limited};
use parking_lot::Mutex;
use tokio::task::JoinSet;
use tonic::Status;
use tonic::body::Body;

/// How long and how much of a dropped request is read. Its stream is reset afterwards.
const TIMEOUT: Duration = Duration::from_secs(1);
const BYTES_MAX: usize = 64 << 10;

/// The tasks that read dropped requests. Responses do not wait for them.
#[derive(Clone, Default)]
pub(super) struct Drains(Arc<Mutex<JoinSet<()>>>);

impl Drains {
    pub(super) fn wrap(&self, body: Body) -> Body {
        Body::new(Drained { body, drains: self.clone() })
    }
}

struct Drained {
    body: Body,
    drains: Drains,
}

impl http_body::Body for Drained {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.body = Body::empty();
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Drained {
    fn drop(&mut self) {
        if !self.body.is_end_stream()
            && let Ok(runtime) = tokio::runtime::Handle::try_current()
        {
            let mut rest = Limited::new(std::mem::take(&mut self.body), BYTES_MAX);
            let discard = async move { while let Some(Ok(_)) = rest.frame().await {} };
            let mut tasks = self.drains.0.lock();
            while tasks.try_join_next().is_some() {}
            tasks.spawn_on(async { tokio::time::timeout(TIMEOUT, discard).await.unwrap_or(()) }, &runtime);
        }
    }
}
