//! Ends a token's guest session on a server that has no leader, and so cannot learn that the token was revoked.

use std::time::Duration;

use blixard_api::hint::with_hint;
use blixard_api::reason::{Reason, with_reason};
use futures_util::future::{BoxFuture, Shared};
use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use tokio::time::{Instant, sleep};
use tonic::Status;

use crate::Server;
use crate::service::ResponseStream;

/// How long a session continues after the first failed check. It outlasts an election and a restart of the leader.
const GRACE: Duration = Duration::from_secs(40);
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The end of one session. Both directions watch it, because a client that reads nothing could keep sending.
pub(super) struct Deadline(Shared<BoxFuture<'static, ()>>);

impl Deadline {
    /// Without a server, the deadline never passes.
    pub(super) fn new(server: Option<Server>) -> Self {
        Self(server.map_or_else(|| std::future::pending().boxed(), |server| expire(server).boxed()).shared())
    }

    pub(super) fn input<S: Stream>(&self, input: S) -> impl Stream<Item = S::Item> + use<S> {
        input.take_until(self.0.clone())
    }

    pub(super) fn output<T: Send + 'static>(
        self,
        output: impl Stream<Item = Result<T, Status>> + Send + 'static,
    ) -> ResponseStream<T> {
        let output = output.take_until(self.0.clone());
        let error = stream::once(async move { self.0.peek().map(|()| Err(expired())) });
        Box::pin(output.chain(error.filter_map(std::future::ready)))
    }
}

async fn expire(server: Server) {
    loop {
        server.quorum_lost().await;
        let since = Instant::now();
        while server.linearize().await.is_err() {
            if since.elapsed() >= GRACE {
                return;
            }
            sleep(RETRY_DELAY).await;
        }
    }
}

fn expired() -> Status {
    let status =
        Status::unavailable("ended the session: this server has no leader, so it cannot check the API token");
    with_hint(
        with_reason(status, Reason::TokenUnchecked),
        "run the command again to use another server; `blixard cluster status` shows the servers",
    )
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::consensus::LinearizeError;
    use tokio::task::JoinSet;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, settle};

    /// Runs an idle session whose client reads nothing, for 200 s. Returns the second in which its input ended, and its
    /// error.
    async fn session(has_leader: impl Fn(u64) -> bool) -> Option<(u64, String)> {
        let bench = Bench::elected(None);
        let deadline = Deadline::new(Some(bench.server.clone()));
        let mut input = JoinSet::new();
        input.spawn(deadline.input(stream::pending::<()>()).count());
        let mut output = deadline.output(stream::pending::<Result<(), Status>>());
        let mut rounds = 0;
        for second in 0..200 {
            settle().await;
            while rounds < bench.elsewhere.rounds_begun() {
                let result = if has_leader(second) { Ok(()) } else { Err(LinearizeError::NoQuorum) };
                bench.elsewhere.end_round(result).await;
                rounds += 1;
            }
            if input.try_join_next().is_some() {
                return Some((second, output.next().await?.unwrap_err().message().to_owned()));
            }
            tokio::time::advance(Duration::from_secs(1)).await;
        }
        None
    }

    #[tokio::test(start_paused = true)]
    async fn session_ends_within_a_minute_without_leader() {
        let (second, error) = session(|second| second <= 20).await.unwrap();
        assert!((60..=80).contains(&second), "{second}");
        assert!(error.contains("this server has no leader"), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn session_survives_repeated_short_outages() {
        assert_eq!(session(|second| second % 50 > 35).await, None);
    }
}
