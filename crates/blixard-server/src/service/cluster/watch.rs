//! What happens, told in order, from a revision on. Events are part of the state, so that a watcher who
//! goes on at another server misses nothing and is told nothing twice.

use blixard_core::state_machine::state::{ClusterState, Compacted};
use blixard_proto::event_view;
use blixard_proto::v1::watch_response::Answer;
use blixard_proto::v1::{Compacted as ShownCompacted, Event, WatchRequest, WatchResponse};
use blixard_types::{Incarnation, Revision};
use tokio::sync::mpsc;
use tonic::Status;

use crate::Server;

/// Events read at once, under the lock that entries wait for.
const BATCH: usize = 128;

/// How far a watcher has got.
#[derive(Clone, Copy)]
struct Cursor {
    /// In which history: a recovery goes on from what one server has. 0 if the watcher does not say.
    incarnation: Incarnation,
    revision: Revision,
}

impl Cursor {
    fn at_the_end(state: &ClusterState) -> Self {
        Self { incarnation: state.incarnation(), revision: state.applied.revision() }
    }

    /// Whether a history has ended since, in which there may have been other events at these revisions. At revision 0
    /// nothing has been told yet.
    fn is_of_before(self, now: Incarnation) -> bool {
        self.incarnation != Incarnation(0) && self.incarnation < now && self.revision != Revision(0)
    }
}

enum Read {
    /// Events after the cursor; the next cursor, and whether that is all there is.
    Events {
        events: Vec<Event>,
        cursor: Cursor,
        all: bool,
    },
    /// This server has not got as far as the watcher.
    Behind {
        /// As of [`Compacted`].
        oldest: Revision,
    },
    Forgotten(Compacted),
}

pub(super) async fn run(
    server: Server,
    request: WatchRequest,
    outgoing: mpsc::Sender<WatchResponse>,
) -> Result<(), Status> {
    // Whether this server has all that was committed when the watcher came.
    let mut is_current = request.known_only || request.after_revision.is_none();
    let mut cursor = if let Some(revision) = request.after_revision {
        Cursor { incarnation: Incarnation(request.incarnation), revision: Revision(revision) }
    } else {
        server.linearize().await?;
        server.replica.read(Cursor::at_the_end)
    };
    if request.known_only {
        // What is known is what was committed when it was asked for, not what this server has heard of.
        server.linearize().await?;
    }
    let mut changes = server.replica.changes();
    loop {
        changes.mark_unchanged();
        let (now, found) = server.replica.read(|state| (state.incarnation(), read(state, cursor)));
        match found {
            Read::Forgotten(Compacted { oldest }) => {
                return send(&outgoing, now, Answer::Compacted(ShownCompacted { oldest: oldest.0 })).await;
            }
            Read::Events { events, cursor: next, all } => {
                for event in events {
                    send(&outgoing, now, Answer::Event(event)).await?;
                }
                cursor = next;
                if !all {
                    continue;
                }
                send(&outgoing, now, Answer::CaughtUp(cursor.revision.0)).await?;
                if request.known_only {
                    return Ok(());
                }
            }
            // What the watcher has seen was committed. Where that is not enough, it was in a history that ended with a
            // recovery, and what came instead it does not know.
            Read::Behind { oldest } if is_current => {
                return send(&outgoing, now, Answer::Compacted(ShownCompacted { oldest: oldest.0 })).await;
            }
            Read::Behind { .. } => {
                server.linearize().await?;
                is_current = true;
                continue;
            }
        }
        tokio::select! {
            biased;
            changed = changes.changed() => {
                changed.map_err(|_| Status::unavailable("this server has stopped"))?;
            }
            () = outgoing.closed() => return Ok(()),
            // Silence would be taken for a cluster in which nothing happens.
            quorum_lost = server.quorum_lost() => return Err(quorum_lost),
        }
    }
}

fn read(state: &ClusterState, cursor: Cursor) -> Read {
    let end = Cursor::at_the_end(state);
    if end.revision < cursor.revision || end.incarnation < cursor.incarnation {
        return Read::Behind { oldest: state.events_forgotten };
    }
    if cursor.is_of_before(end.incarnation) {
        return Read::Forgotten(Compacted { oldest: state.events_forgotten });
    }
    let mut after = match state.events_after(cursor.revision) {
        Ok(events) => events.peekable(),
        Err(compacted) => return Read::Forgotten(compacted),
    };
    let mut events = Vec::new();
    let mut last = cursor.revision;
    // A revision is told whole, so that who resumes after it misses nothing of it.
    while let Some(event) = after.next_if(|event| events.len() < BATCH || event.revision == last) {
        last = event.revision;
        events.push(event_view(state, event));
    }
    let all = after.peek().is_none();
    Read::Events { events, cursor: if all { end } else { Cursor { revision: last, ..end } }, all }
}

async fn send(
    outgoing: &mpsc::Sender<WatchResponse>,
    incarnation: Incarnation,
    answer: Answer,
) -> Result<(), Status> {
    let answer = WatchResponse { answer: Some(answer), incarnation: incarnation.0 };
    outgoing.send(answer).await.map_err(|_| Status::cancelled("the watcher has gone away"))
}

#[cfg(test)]
mod tests {
    use blixard_core::ports::consensus::LinearizeError;
    use blixard_core::state_machine::command::{Command, FenceCommand};
    use blixard_core::state_machine::state::{EVENTS_KEPT, Eligibility};
    use blixard_types::NodeId;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::leader::leases::tests::bench::{Bench, HOST};

    /// What a watcher is told first that has seen this revision, if so much happens while the server catches up.
    async fn told_after(bench: &Bench, revision: u64, cordons: usize) -> Answer {
        let (outgoing, mut heard) = mpsc::channel(8);
        let request = WatchRequest { after_revision: Some(revision), known_only: false, incarnation: 1 };
        let mut watching = Box::pin(run(bench.server.clone(), request, outgoing));
        assert!(watching.as_mut().now_or_never().is_none(), "it asks for what was committed");
        for eligibility in [Eligibility::Cordoned, Eligibility::Open].into_iter().cycle().take(cordons) {
            bench
                .log
                .append(Command::Fence(FenceCommand::SetEligibility { node: NodeId(HOST), eligibility }));
        }
        bench.elsewhere.end_round(Ok(())).await;
        drop(watching.as_mut().now_or_never());
        heard.try_recv().unwrap().answer.unwrap()
    }

    /// What a watcher is told first that has seen this revision in this history, where the server need ask nobody.
    fn told_at_once(bench: &Bench, revision: u64, incarnation: u64) -> WatchResponse {
        let (outgoing, mut heard) = mpsc::channel(8);
        let request = WatchRequest { after_revision: Some(revision), known_only: false, incarnation };
        drop(run(bench.server.clone(), request, outgoing).now_or_never());
        heard.try_recv().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn who_watches_a_server_that_is_cut_off_is_told_so() {
        let bench = Bench::elected(None);
        let seen = bench.server.replica.read(|state| state.applied.revision()).0;
        let (outgoing, _heard) = mpsc::channel(8);
        let request = WatchRequest { after_revision: Some(seen), known_only: false, incarnation: 1 };
        let mut watching = Box::pin(run(bench.server.clone(), request, outgoing));
        assert!(tokio::time::timeout(2 * crate::service::QUORUM_CHECK_INTERVAL, &mut watching).await.is_err());
        bench.elsewhere.end_round(Err(LinearizeError::NoQuorum)).await;
        assert_eq!(watching.await.unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_missed_what_is_forgotten_is_told_from_where_one_can_go_on() {
        let bench = Bench::elected(None);
        // As many events as are kept: what was before is forgotten.
        for eligibility in [Eligibility::Cordoned, Eligibility::Open].into_iter().cycle().take(EVENTS_KEPT) {
            bench
                .log
                .append(Command::Fence(FenceCommand::SetEligibility { node: NodeId(HOST), eligibility }));
        }
        let kept =
            |state: &ClusterState| (state.events_forgotten.0, state.events.iter().next().unwrap().revision.0);
        let (oldest, first) = bench.server.replica.read(kept);
        let told = |revision| told_at_once(&bench, revision, 1).answer.unwrap();
        for missed in [0, oldest - 1] {
            assert_eq!(told(missed), Answer::Compacted(ShownCompacted { oldest }), "after {missed}");
        }
        assert!(matches!(told(oldest), Answer::Event(event) if event.revision == first));
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_seen_more_than_there_is_since_a_recovery_begins_anew() {
        let bench = Bench::elected(None);
        assert_eq!(told_after(&bench, 1000, 0).await, Answer::Compacted(ShownCompacted { oldest: 0 }));
    }

    #[tokio::test(start_paused = true)]
    async fn who_was_ahead_of_this_server_goes_on_once_it_has_caught_up() {
        let bench = Bench::elected(None);
        let seen = bench.server.replica.read(|state| state.applied.revision()).0 + 1;
        let Answer::Event(event) = told_after(&bench, seen, 2).await else { panic!("no event") };
        assert_eq!(event.revision, seen + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_seen_what_a_recovery_ended_begins_anew_also_where_more_has_happened_since() {
        let bench = Bench::elected(None);
        let seen = bench.server.replica.read(|state| state.applied.revision()).0;
        let begin = FenceCommand::BeginIncarnation { incarnation: Incarnation(2), survivor: None };
        bench.log.append(Command::Fence(begin));
        let told_first = |revision, incarnation| {
            let told = told_at_once(&bench, revision, incarnation);
            assert_eq!(told.incarnation, 2);
            told.answer.unwrap()
        };
        assert_eq!(told_first(seen, 1), Answer::Compacted(ShownCompacted { oldest: 0 }));
        // Who has seen nothing, or does not say when it was, is told what there is.
        for (revision, incarnation) in [(0, 1), (seen, 0), (seen, 2)] {
            assert!(
                matches!(told_first(revision, incarnation), Answer::Event(_)),
                "{incarnation}/{revision}"
            );
        }
    }
}
