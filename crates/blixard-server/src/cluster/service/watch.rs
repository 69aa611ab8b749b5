//! Streams events in order, starting after a revision. Events are part of the replicated state, so a watcher can resume
//! on another server without gaps or duplicates.

use blixard_api::v1::watch_response::Answer;
use blixard_api::v1::{Compacted as ShownCompacted, Event, WatchRequest, WatchResponse};
use blixard_convert::event_view;
use blixard_core::access::state::TenantRole;
use blixard_core::host::console_tail::without_excerpt;
use blixard_core::model::{self, Audience, ClusterState, Compacted};
use blixard_model::{Incarnation, Revision};
use tokio::sync::mpsc;
use tonic::Status;

use crate::deploy::service::build;
use crate::gitops;
use crate::{Caller, Server};

/// Number of cluster events read per batch, while holding the lock that blocks `apply`.
const BATCH: usize = 128;

/// How far a client that watches cluster events has read.
#[derive(Clone, Copy)]
struct Cursor {
    /// The cluster incarnation that `revision` belongs to, or 0 if the watcher did not specify it.
    incarnation: Incarnation,
    revision: Revision,
}

impl Cursor {
    fn at_the_end(state: &ClusterState) -> Self {
        Self { incarnation: state.incarnation(), revision: state.applied.revision() }
    }

    /// Whether the watching client's position predates a disaster recovery, after which the same revisions may hold
    /// different events. A cursor at revision 0 has seen no events and is always valid.
    fn predates(self, now: Incarnation) -> bool {
        self.incarnation != Incarnation(0) && self.incarnation < now && self.revision != Revision(0)
    }
}

enum Read {
    /// The events after the watching client's position, its next position, and whether they include the newest event.
    Events {
        events: Vec<Event>,
        cursor: Cursor,
        all: bool,
    },
    /// The client watches from a revision that this server has not applied yet.
    Behind {
        /// The oldest revision whose events are still available. See [`Compacted`].
        oldest: Revision,
    },
    Forgotten(Compacted),
}

pub(super) async fn run(
    server: Server,
    caller: Caller,
    request: WatchRequest,
    outgoing: mpsc::Sender<WatchResponse>,
) -> Result<(), Status> {
    // Whether this server has applied everything that was committed when the watch began.
    let mut is_current = request.known_only || request.after_revision.is_none();
    let mut cursor = if let Some(revision) = request.after_revision {
        Cursor { incarnation: Incarnation(request.incarnation), revision: Revision(revision) }
    } else {
        server.linearize().await?;
        server.state.read(Cursor::at_the_end)
    };
    if request.known_only {
        // `known_only` asks for the events so far, without waiting for new ones. Catch up first, so that they include
        // committed events that this server has not applied yet.
        server.linearize().await?;
    }
    let mut with_history = request.with_history;
    let mut changes = server.state.changes();
    loop {
        changes.mark_unchanged();
        let (now, found) =
            server.state.read(|state| (state.incarnation(), read(state, &caller, cursor, with_history)));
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
                with_history = false;
                send(&outgoing, now, Answer::CaughtUp(cursor.revision.0)).await?;
                if request.known_only {
                    return Ok(());
                }
            }
            // The watcher saw only committed events. If it is ahead of an up-to-date server, a recovery has discarded
            // them, and it must start over.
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
            // End the stream when the quorum is lost. Otherwise the watching client would mistake a partition for an
            // idle cluster.
            error = server.quorum_lost() => return Err(error),
        }
    }
}

fn read(state: &ClusterState, caller: &Caller, cursor: Cursor, with_history: bool) -> Read {
    let end = Cursor::at_the_end(state);
    if end.revision < cursor.revision || end.incarnation < cursor.incarnation {
        return Read::Behind { oldest: state.events_forgotten };
    }
    if cursor.predates(end.incarnation) {
        return Read::Forgotten(Compacted { oldest: state.events_forgotten });
    }
    match state.events_after(cursor.revision) {
        Ok(after) => batch(state, caller, cursor, after),
        Err(_) if with_history => {
            let after = state.history().skip_while(|event| event.revision <= cursor.revision);
            batch(state, caller, cursor, after)
        }
        Err(compacted) => Read::Forgotten(compacted),
    }
}

/// The first of the events `after` the cursor.
fn batch<'a>(
    state: &ClusterState,
    caller: &Caller,
    cursor: Cursor,
    after: impl Iterator<Item = &'a model::Event>,
) -> Read {
    let end = Cursor::at_the_end(state);
    let mut after = after.peekable();
    let mut events = Vec::new();
    let mut last = cursor.revision;
    // Never split one revision's events across batches, because a watching client resumes after a whole revision.
    while let Some(event) = after.next_if(|event| events.len() < BATCH || event.revision == last) {
        last = event.revision;
        events.extend(visible(state, caller, event));
    }
    let all = after.peek().is_none();
    Read::Events { events, cursor: if all { end } else { Cursor { revision: last, ..end } }, all }
}

/// An event as the caller may see it. Other users than admins see the events of their tenants and of the nodes.
pub(crate) fn visible(state: &ClusterState, caller: &Caller, event: &model::Event) -> Option<Event> {
    let view = event_view(state, event);
    if caller.grants().admin {
        return Some(Event { detail: without_excerpt(&view.detail).to_owned(), ..view });
    }
    let detail = match event.kind.audience() {
        Audience::Build(number) => {
            let build = state.failed_builds.get(&number)?;
            return build::may_read(state, caller, build, TenantRole::Viewer).then_some(view);
        }
        Audience::Tenant(tenant) if caller.has_role_in(tenant) => {
            caller.redact_reason(state, tenant, &view.detail)
        }
        Audience::Repository(name) if gitops::service::may_see(state, caller, state.gitops.get(name)?) => {
            caller.redact(state, &view.detail)
        }
        Audience::AllUsers => caller.redact(state, &view.detail),
        Audience::Tenant(_) | Audience::Repository(_) | Audience::AdminsOnly => return None,
    };
    Some(Event { detail, ..view })
}

async fn send(
    outgoing: &mpsc::Sender<WatchResponse>,
    incarnation: Incarnation,
    answer: Answer,
) -> Result<(), Status> {
    let answer = WatchResponse { answer: Some(answer), incarnation: incarnation.0 };
    outgoing.send(answer).await.map_err(|_| Status::cancelled("the watcher disconnected"))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use blixard_core::model::command::{Command, FenceCommand};
    use blixard_core::model::{EVENTS_KEPT, Eligibility};
    use blixard_core::ports::consensus::LinearizeError;
    use blixard_model::NodeId;
    use futures_util::FutureExt as _;

    use super::*;
    use crate::fencing::leader::tests::bench::{Bench, HOST};

    fn add_events(bench: &Bench, count: usize) {
        for eligibility in [Eligibility::Cordoned, Eligibility::Open].into_iter().cycle().take(count) {
            bench
                .log
                .append(Command::Fence(FenceCommand::SetEligibility { node: NodeId(HOST), eligibility }));
        }
    }

    /// The first response to a watch after `revision`, if this many events occur while the server catches up.
    async fn first_after_catch_up(bench: &Bench, revision: u64, events: usize) -> Answer {
        let (outgoing, mut received) = mpsc::channel(8);
        let request =
            WatchRequest { after_revision: Some(revision), incarnation: 1, ..WatchRequest::default() };
        let mut watching = Box::pin(run(bench.server.clone(), Caller::unrestricted(), request, outgoing));
        assert!(watching.as_mut().now_or_never().is_none(), "the watch waits for a quorum round");
        add_events(bench, events);
        bench.elsewhere.end_round(Ok(())).await;
        drop(watching.as_mut().now_or_never());
        received.try_recv().unwrap().answer.unwrap()
    }

    /// The first response to a watch that needs no quorum round.
    fn first_response(bench: &Bench, revision: u64, incarnation: u64) -> WatchResponse {
        let (outgoing, mut received) = mpsc::channel(8);
        let request = WatchRequest { after_revision: Some(revision), incarnation, ..WatchRequest::default() };
        drop(run(bench.server.clone(), Caller::unrestricted(), request, outgoing).now_or_never());
        received.try_recv().unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn watch_fails_when_quorum_is_lost() {
        let bench = Bench::elected(None);
        let seen = bench.server.state.read(|state| state.applied.revision()).0;
        let (outgoing, _heard) = mpsc::channel(8);
        let request = WatchRequest { after_revision: Some(seen), incarnation: 1, ..WatchRequest::default() };
        let mut watching = Box::pin(run(bench.server.clone(), Caller::unrestricted(), request, outgoing));
        assert!(tokio::time::timeout(2 * crate::quorum::QUORUM_CHECK_INTERVAL, &mut watching).await.is_err());
        bench.elsewhere.end_round(Err(LinearizeError::NoQuorum)).await;
        assert_eq!(watching.await.unwrap_err().code(), tonic::Code::Unavailable);
    }

    #[tokio::test(start_paused = true)]
    async fn compacted_response_names_oldest_resumable_revision() {
        let bench = Bench::elected(None);
        // Fill the event buffer, which discards all earlier events.
        add_events(&bench, EVENTS_KEPT);
        let kept =
            |state: &ClusterState| (state.events_forgotten.0, state.events.iter().next().unwrap().revision.0);
        let (oldest, first) = bench.server.state.read(kept);
        let response = |revision| first_response(&bench, revision, 1).answer.unwrap();
        for missed in [0, oldest - 1] {
            assert_eq!(response(missed), Answer::Compacted(ShownCompacted { oldest }), "after {missed}");
        }
        assert_matches!(response(oldest), Answer::Event(event) if event.revision == first);
    }

    #[tokio::test(start_paused = true)]
    async fn history_has_gaps_only_before_catching_up() {
        let bench = Bench::elected(None);
        let overflow = || add_events(&bench, EVENTS_KEPT + 2);
        overflow();
        let (outgoing, mut received) = mpsc::channel(2 * EVENTS_KEPT);
        let request = WatchRequest { after_revision: Some(0), with_history: true, ..WatchRequest::default() };
        let watching = run(bench.server.clone(), Caller::unrestricted(), request, outgoing);
        let reading = async {
            let mut revisions = Vec::new();
            while let Answer::Event(event) = received.recv().await.unwrap().answer.unwrap() {
                revisions.push(event.revision);
            }
            let stored =
                |state: &ClusterState| state.history().map(|event| event.revision.0).collect::<Vec<_>>();
            assert!(revisions.len() > EVENTS_KEPT && revisions == bench.server.state.read(stored));
            overflow();
            assert_matches!(received.recv().await.unwrap().answer, Some(Answer::Compacted(_)));
        };
        tokio::join!(watching, reading).0.unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn watcher_ahead_of_current_server_must_restart() {
        let bench = Bench::elected(None);
        assert_eq!(
            first_after_catch_up(&bench, 1000, 0).await,
            Answer::Compacted(ShownCompacted { oldest: 0 })
        );
    }

    #[tokio::test(start_paused = true)]
    async fn watch_resumes_after_server_catches_up() {
        let bench = Bench::elected(None);
        let seen = bench.server.state.read(|state| state.applied.revision()).0 + 1;
        let Answer::Event(event) = first_after_catch_up(&bench, seen, 2).await else { panic!("no event") };
        assert_eq!(event.revision, seen + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn cursor_from_previous_incarnation_must_restart() {
        let bench = Bench::elected(None);
        let seen = bench.server.state.read(|state| state.applied.revision()).0;
        let begin = FenceCommand::BeginIncarnation { incarnation: Incarnation(2), survivor: None };
        bench.log.append(Command::Fence(begin));
        let first_answer = |revision, incarnation| {
            let response = first_response(&bench, revision, incarnation);
            assert_eq!(response.incarnation, 2);
            response.answer.unwrap()
        };
        assert_eq!(first_answer(seen, 1), Answer::Compacted(ShownCompacted { oldest: 0 }));
        // A watcher at revision 0, or without an incarnation, receives the existing events.
        for (revision, incarnation) in [(0, 1), (seen, 0), (seen, 2)] {
            assert_matches!(
                first_answer(revision, incarnation),
                Answer::Event(_),
                "{incarnation}/{revision}"
            );
        }
    }
}
