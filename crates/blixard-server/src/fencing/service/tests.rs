//! Tests reports against a log that is full or rejects them. Time is paused.

use blixard_core::model::command::Outcome;
use blixard_core::model::{NodeFacts, VmReport};
use blixard_core::ports::consensus::ProposeError;
use blixard_model::{Epoch, NodeId, RequestId};

use super::*;
use crate::fencing::leader::tests::bench::{Bench, HOST, ProposalResult, daemon};
use crate::tests::facts;

/// The response to a report, and the request IDs that the log received. After the outcomes, the log has no quorum.
async fn reported(
    outcomes: Vec<Result<Outcome, Rejection>>,
) -> (Result<ReportAnswer, tonic::Code>, Vec<RequestId>) {
    let bench = Bench::elected(None);
    for outcome in outcomes {
        bench.elsewhere.next_result(ProposalResult::Outcome(outcome));
    }
    bench.elsewhere.next_result(ProposalResult::Failed(ProposeError::NoQuorum));
    let hello = Hello { node: NodeId(1), daemon: daemon(1), boot: "boot".to_owned(), facts: facts() };
    let report =
        HostReport { sequence: 5, vm: "web".parse().unwrap(), epoch: Epoch(3), report: VmReport::Stopped };
    let answer =
        propose_report(&bench.server.proposer(), &hello, report).await.map_err(|status| status.code());
    (answer, bench.elsewhere.proposed().into_iter().map(|(request, _)| request).collect())
}

#[tokio::test(start_paused = true)]
async fn report_retries_too_many_calls_with_same_id() {
    let full = || Err(Rejection::TooManyCalls);

    let (answer, asked) = reported(vec![full(), full(), full(), Ok(Outcome::Unchanged)]).await;

    assert_eq!(answer, Ok(ReportAnswer { sequence: 5, refusal: String::new() }));
    assert_eq!(asked, [RequestId([0; 16]); 4]);
}

#[tokio::test(start_paused = true)]
async fn rejected_report_is_not_retried() {
    let stale = Rejection::StaleSession { node: NodeId(1) };

    let (answer, asked) = reported(vec![Err(Rejection::TooManyCalls), Err(stale.clone())]).await;

    assert_eq!(answer, Ok(ReportAnswer { sequence: 5, refusal: stale.to_string() }));
    assert_eq!(asked.len(), 2);
}

#[tokio::test(start_paused = true)]
async fn log_failure_ends_host_stream() {
    let (answer, asked) = reported(Vec::new()).await;

    assert_eq!((answer, asked.len()), (Err(tonic::Code::Unavailable), 1));
}

#[tokio::test(start_paused = true)]
async fn changed_facts_are_recorded_unless_log_fails() {
    let bench = Bench::elected(None);
    for (disk_mib, known) in [(7, 7), (8, 7)] {
        let facts = NodeFacts { disk_mib: Some(disk_mib), ..facts() };
        let hello = Hello { node: NodeId(HOST), daemon: daemon(HOST), boot: "boot".to_owned(), facts };
        renew_session(bench.server.proposer_here(), hello).await;
        let session = bench.server.state.read(|state| state.nodes[&NodeId(HOST)].session.clone());
        assert_eq!(session.unwrap().facts.disk_mib, Some(known));
        bench.log.next_result(ProposalResult::Failed(ProposeError::OutcomeUnknown));
    }
}
