//! Tests with a VM that was placed on n2 and is read as if n3 were its current host.

use blixard_core::model::command::Command;
use blixard_core::model::{Desired, EVENTS_KEPT};
use tokio::time::Instant;

use super::super::test_hosts::{LIVE_MS, TestHosts};
use super::*;
use crate::fencing::leader::tests::bench::{Bench, HOST, OPEN};

fn request(tail: Option<u32>) -> LogsRequest {
    LogsRequest { tail, earlier_hosts: true, ..LogsRequest::default() }
}

fn describe(line: &LogLine) -> String {
    match line.kind() {
        LogLineKind::Warning => format!("[{}]", line.text),
        _ => format!("{}@{}", line.node, line.at_ms),
    }
}

async fn read(earlier: &[u64], current: &[u64], request: LogsRequest) -> String {
    let bench = Bench::elected(None);
    let vm = bench.deployed_on(OPEN);
    let api = TestHosts::default().with(OPEN, earlier).await.with(HOST, current).await.api(&bench);
    let lines = api.console_with_history(NodeId(HOST), &vm, &request).await.unwrap();
    lines.map(|line| describe(&line.unwrap())).collect::<Vec<_>>().await.join(" ")
}

#[tokio::test]
async fn hosts_are_merged_in_time_order() {
    assert_eq!(read(&[1, 2], &[3, 4], request(None)).await, "n2@1 n2@2 n3@3 n3@4");
    assert_eq!(read(&[2, 3], &[1, 3, 3, 4], request(None)).await, "n3@1 n2@2 n3@3 n3@3 n2@3 n3@4");
    assert_eq!(read(&[1], &[], request(None)).await, "n2@1");
    assert_eq!(read(&[], &[1], request(None)).await, "n3@1");
}

#[tokio::test]
async fn tail_counts_lines_of_all_hosts() {
    let all = ["n3@1", "n2@2", "n2@3", "n3@4", "n3@5"];
    for tail in 0..=6 {
        let expected = all[all.len().saturating_sub(tail as usize)..].join(" ");
        assert_eq!(read(&[2, 3], &[1, 4, 5], request(Some(tail))).await, expected);
    }
}

#[tokio::test]
async fn only_current_host_is_followed() {
    let follow = LogsRequest { follow: true, ..request(Some(3)) };
    assert_eq!(read(&[2, 3], &[1, 4], follow).await, format!("n2@2 n2@3 n3@4 n3@{LIVE_MS}"));
}

#[tokio::test]
async fn older_client_gets_only_current_host() {
    assert_eq!(read(&[1], &[2], LogsRequest::default()).await, "n3@2");
}

#[tokio::test(start_paused = true)]
async fn unresponsive_earlier_host_warns_after_timeout() {
    let bench = Bench::elected(None);
    let vm = bench.deployed_on(OPEN);
    let api = TestHosts::default().api(&bench);
    let started = Instant::now();
    let (sources, warnings) = api.open_earlier(NodeId(HOST), &vm, &request(None)).await;
    assert_eq!((sources.len(), started.elapsed()), (0, Duration::from_secs(2)));
    let warnings: Vec<_> = warnings.iter().map(describe).collect();
    assert_eq!(warnings, ["[cannot read the earlier console output on n2]"]);
}

#[tokio::test(start_paused = true)]
async fn stalled_earlier_host_is_dropped_with_warning() {
    let next = LogLine { at_ms: 1, node: "n2".to_owned(), ..LogLine::default() };
    let earlier = vec![EarlierConsole { next, rest: Box::pin(stream::pending()) }];
    let merge = Merge { earlier, current: Box::pin(stream::empty()), tail: None };
    let (outgoing, mut sent) = mpsc::channel(8);
    assert_eq!(merge.run(&outgoing).await.unwrap(), Resume::At(0));
    let sent: Vec<_> = std::iter::from_fn(|| sent.try_recv().ok()).map(|line| describe(&line)).collect();
    assert_eq!(sent, ["n2@1", "[cannot read the earlier console output on n2]"]);
}

#[tokio::test]
async fn other_hosts_are_queried_once_events_expire() {
    let bench = Bench::elected(None);
    let vm = bench.deployed_on(OPEN);
    let hosts = || bench.server.state.read(|state| candidates(state, &vm, NodeId(OPEN)));
    assert!(hosts().is_empty());
    for desired in [Desired::Stopped, Desired::Running].into_iter().cycle().take(EVENTS_KEPT) {
        bench.log.append(Command::SetDesired { vm: vm.clone(), desired });
    }
    assert_eq!(hosts(), BTreeMap::from([(NodeId(HOST), Candidate::Possible)]));
}

#[test]
fn tail_buffer_has_memory_limit() {
    let mut tail = Tail { limit: usize::MAX, ..Tail::default() };
    for at_ms in 0..40 {
        tail.push(LogLine { at_ms, text: "x".repeat(1 << 20), ..LogLine::default() });
    }
    assert!(tail.truncated && tail.bytes <= TAIL_BYTES_MAX);
    assert_eq!(tail.lines.back().unwrap().at_ms, 39);
}
