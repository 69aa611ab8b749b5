//! Proposals go to openraft in batches: those that come while one batch is being agreed make the next.
//!
//! Owns when a batch leaves. A round costs each server a write, a sync and some messages however few entries it
//! has, and openraft begins one for whatever it finds. A proposal that finds nothing under way waits for nothing.
//! Refuses to know what is proposed, and what its outcome means.

use std::pin::pin;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinSet;

/// As many as openraft makes one append of. Those who come beyond it wait for room.
const BATCH_MOST: usize = 4096;
/// For how long a batch holds up the next. Beyond it they overlap, as between servers that are far apart.
const HOLD_MOST: Duration = Duration::from_millis(10);

/// Where proposals `P` wait for their batch, and their outcomes `O`.
#[derive(Debug)]
pub(crate) struct Gatherer<P, O>(mpsc::Sender<(P, oneshot::Sender<O>)>);

impl<P: Send + 'static, O: Send + 'static> Gatherer<P, O> {
    /// Starts a task on this runtime, which ends when this is dropped. `submit` gives the outcomes of a batch, in order.
    pub(crate) fn start<S>(submit: impl Fn(Vec<P>) -> S + Send + 'static) -> Self
    where
        S: Stream<Item = O> + Send + 'static,
    {
        let (sender, waiting) = mpsc::channel(BATCH_MOST);
        #[expect(clippy::disallowed_methods, reason = "it ends with its sender")]
        tokio::task::spawn(run(waiting, submit));
        Self(sender)
    }

    /// Its outcome; none if those of its batch end before it, or that runtime has.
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
    let (mut batch, mut under_way) = (Vec::new(), JoinSet::new());
    while waiting.recv_many(&mut batch, BATCH_MOST).await > 0 {
        let (proposals, callers): (Vec<_>, Vec<_>) =
            batch.drain(..).filter(|(_, caller)| !caller.is_closed()).unzip();
        if proposals.is_empty() {
            continue;
        }
        let (outcomes, (going, ended)) = (submit(proposals), oneshot::channel::<()>());
        under_way.spawn(async move {
            let mut outcomes = pin!(outcomes);
            for caller in callers {
                let Some(outcome) = outcomes.next().await else { break };
                // It may have given up since.
                caller.send(outcome).ok();
            }
            drop(going);
        });
        tokio::time::timeout(HOLD_MOST, ended).await.ok();
        while under_way.try_join_next().is_some() {}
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

    /// When proposals that come at these times are submitted, if each takes so long. All in milliseconds.
    async fn submitted(arrivals: &[u64], round: u64) -> Vec<u128> {
        let begun = Instant::now();
        let gatherer = &Gatherer::start(move |batch: Vec<()>| {
            let at = begun.elapsed().as_millis();
            pass(round).map(move |()| stream::repeat(at).take(batch.len())).flatten_stream()
        });
        let propose = |at: &u64| pass(*at).then(|()| gatherer.propose(())).map(Option::unwrap);
        futures_util::future::join_all(arrivals.iter().map(propose)).await
    }

    #[tokio::test(start_paused = true)]
    async fn those_that_come_during_a_round_make_the_next_and_one_that_comes_alone_does_not_wait() {
        assert_eq!(submitted(&[0, 1, 2, 3, 20], 5).await, [0, 5, 5, 5, 20]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_that_hangs_holds_up_the_next_for_a_moment_only() {
        assert_eq!(submitted(&[0, 1, 500], 60_000).await, [0, HOLD_MOST.as_millis(), 500]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_proposal_that_was_given_up_before_its_round_is_not_submitted() {
        let gatherer = Gatherer::start(stream::repeat);
        assert_eq!(gatherer.propose("given up").now_or_never(), None);

        assert_eq!(gatherer.propose("wanted").await.unwrap(), ["wanted"]);
    }
}
