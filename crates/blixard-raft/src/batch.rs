//! Batches proposals for openraft. Proposals that arrive while one batch is being committed form the next batch.
//!
//! Each replication round costs every server a write, an fsync and several messages regardless of its size, and
//! openraft starts a round for whatever is pending. A proposal is submitted immediately if no batch is in flight.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// The most log entries that openraft puts into one append, and so the largest batch of proposals. Further proposers
/// wait.
const BATCH_MAX: usize = 4096;
/// How long a batch of Raft proposals may delay the next one. After that batches overlap, as with servers that are far
/// apart.
const BATCH_DELAY_MAX: Duration = Duration::from_millis(10);

/// Batches proposals of type `P`, which have outcomes of type `O`.
#[derive(Debug)]
pub(crate) struct Batcher<P, O>(mpsc::Sender<(P, oneshot::Sender<O>)>);

impl<P: Send + 'static, O: Send + 'static> Batcher<P, O> {
    /// Spawns the batching task, which ends when this value is dropped. `submit` returns a batch's outcomes in order.
    pub(crate) fn start<S>(submit: impl Fn(Vec<P>) -> S + Send + 'static) -> Self
    where
        S: Stream<Item = O> + Send + 'static,
    {
        let (sender, waiting) = mpsc::channel(BATCH_MAX);
        #[expect(clippy::disallowed_methods, reason = "it ends with its sender")]
        tokio::task::spawn(run(waiting, submit));
        Self(sender)
    }

    /// Returns the proposal's outcome, or `None` if the batch's outcomes end early or the runtime stops.
    pub(crate) async fn propose(&self, proposal: P) -> Option<O> {
        let (answer, outcome) = oneshot::channel();
        self.0.send((proposal, answer)).await.ok()?;
        outcome.await.ok()
    }
}

async fn run<P, O: Send + 'static, S>(
    mut waiting: mpsc::Receiver<(P, oneshot::Sender<O>)>,
    submit: impl Fn(Vec<P>) -> S,
) where
    S: Stream<Item = O> + Send + 'static,
{
    let (mut batch, mut in_flight) = (Vec::new(), JoinSet::new());
    while waiting.recv_many(&mut batch, BATCH_MAX).await > 0 {
        let (proposals, callers): (Vec<_>, Vec<_>) =
            batch.drain(..).filter(|(_, caller)| !caller.is_closed()).unzip();
        if proposals.is_empty() {
            continue;
        }
        let (outcomes, (going, ended)) = (submit(proposals), oneshot::channel::<()>());
        in_flight.spawn(async move {
            let mut outcomes = pin!(outcomes);
            for caller in callers {
                let Some(outcome) = outcomes.next().await else { break };
                // Ignore a failed send: the caller that made the proposal may have been cancelled.
                caller.send(outcome).ok();
            }
            drop(going);
        });
        tokio::time::timeout(BATCH_DELAY_MAX, ended).await.ok();
        while in_flight.try_join_next().is_some() {}
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{FutureExt as _, stream};
    use tokio::time::{Instant, timeout};

    use super::*;

    async fn pass(millis: u64) {
        timeout(Duration::from_millis(millis), std::future::pending::<()>()).await.unwrap_err();
    }

    /// The submission times of proposals that arrive at these times, if each round takes `round`. All in milliseconds.
    async fn submitted(arrivals: &[u64], round: u64) -> Vec<u128> {
        let begun = Instant::now();
        let batcher = &Batcher::start(move |batch: Vec<()>| {
            let at = begun.elapsed().as_millis();
            pass(round).map(move |()| stream::repeat(at).take(batch.len())).flatten_stream()
        });
        let propose = |at: &u64| pass(*at).then(|()| batcher.propose(())).map(Option::unwrap);
        futures_util::future::join_all(arrivals.iter().map(propose)).await
    }

    #[tokio::test(start_paused = true)]
    async fn proposals_during_round_form_next_batch() {
        assert_eq!(submitted(&[0, 1, 2, 3, 20], 5).await, [0, 5, 5, 5, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn hanging_round_delays_next_batch_briefly() {
        assert_eq!(submitted(&[0, 1, 500], 60_000).await, [0, BATCH_DELAY_MAX.as_millis(), 500]);
    }

    #[tokio::test(start_paused = true)]
    async fn cancelled_proposal_is_not_submitted() {
        let batcher = Batcher::start(stream::repeat);
        assert_eq!(batcher.propose("cancelled").now_or_never(), None);

        assert_eq!(batcher.propose("wanted").await.unwrap(), ["wanted"]);
    }
}
