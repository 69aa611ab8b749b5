//! Tests with in-memory peers. A shell command plays the importer.

mod peers;

use std::ffi::OsString;

use blixard_fakes::nix::FakeNix;
use blixard_model::{Manifest, PathRecord, Sha256Hash};

use super::*;
use crate::testing::Monotonic;
use peers::{Peers, nar_size};

const MIB: u64 = 1 << 20;
/// Capacity of the pipe to the importer.
const PIPE: u64 = MIB;
/// Bytes that a peer has produced but not sent: its buffers and the in-memory connection.
const UNSENT: u64 = MIB;

/// A closure whose paths are files of `bytes` zeros.
pub(super) fn closure(paths: u32, bytes: u64) -> Manifest {
    let record = |number: u32| PathRecord {
        path: path(number),
        nar_hash: Sha256Hash::of(&number.to_le_bytes()),
        nar_size: nar_size(bytes),
        references: (number == 0).then_some(1..paths).into_iter().flatten().map(path).collect(),
    };
    Manifest::new(path(0), (0..paths).map(record).collect()).unwrap()
}

fn path(number: u32) -> blixard_model::StorePath {
    format!("/nix/store/7rjj2w2qgyxk6kf8w4ccvg0dfhhrsfzm-{number:04}").parse().unwrap()
}

fn shell(script: &str) -> ImporterCommand {
    ImporterCommand(["sh", "-c", script].map(OsString::from).to_vec())
}

fn fetcher(peers: &Arc<Peers>, importer: &str, limits: FetchLimits) -> Fetcher {
    let access = Arc::clone(peers) as Arc<dyn PeerAccess>;
    Fetcher::new(access, Arc::new(FakeNix::new()), shell(importer), Arc::new(Monotonic), limits)
}

async fn fetch(fetcher: &Fetcher, manifest: &Manifest, nodes: u64) -> Result<HeldClosure, FetchError> {
    let nodes = (1..=nodes).map(NodeId).collect();
    fetcher.fetch("web".parse().unwrap(), manifest.closure_ref().unwrap(), nodes, Arc::new(|_| {})).await
}

async fn until(what: &str, mut is_reached: impl FnMut() -> bool) {
    let wait = async {
        while !is_reached() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), wait)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {what}"));
}

/// An importer that lists the missing paths, reads nothing, and exits when `dir` is removed.
fn stalled_importer(paths: u32, dir: &std::path::Path) -> String {
    let waits = format!("while [ -d {} ]; do sleep 0.05; done", dir.display());
    format!("echo missing 99999999999 99999999999 {}; {waits}", indexes(paths))
}

fn indexes(paths: u32) -> String {
    (0..paths).map(|index| index.to_string()).collect::<Vec<_>>().join(" ")
}

#[tokio::test]
async fn stalled_importer_keeps_memory_within_limit() {
    let manifest = closure(2, 48 * MIB);
    let limits = FetchLimits { peers: 2, memory: 6 * MIB, bytes_per_s: None };
    let peers = Peers::of(&manifest, 2, limits.window());
    let dir = tempfile::tempdir().unwrap();
    let fetcher = fetcher(&peers, &stalled_importer(2, dir.path()), limits);
    let mut fetching = std::pin::pin!(fetch(&fetcher, &manifest, 2));
    let watch = async {
        let held = 2 * u64::from(limits.window());
        until("full", || peers.sent() >= held).await;
        peers.at_rest().await;
        peers.sent()
    };
    let sent = tokio::select! {
        ended = &mut fetching => panic!("{ended:?}"),
        sent = watch => sent,
    };
    let bytes_max = limits.memory + PIPE + 2 * UNSENT;
    assert!(sent <= bytes_max, "peers sent {sent} bytes, the limit is {bytes_max}");
}

#[tokio::test]
async fn peer_limit_is_respected() {
    let manifest = closure(8, 1000);
    let limits = FetchLimits { peers: 2, ..FetchLimits::default() };
    let peers = Peers::of(&manifest, 3, limits.window());
    let importer = format!("echo missing 99999999999 99999999999 {}; cat > /dev/null", indexes(8));
    let fetcher = fetcher(&peers, &importer, limits);
    let mut fetching = std::pin::pin!(fetch(&fetcher, &manifest, 3));
    tokio::select! {
        ended = &mut fetching => panic!("{ended:?}"),
        () = until("two peers have streams", || peers.streams(NodeId(1)) > 0 && peers.streams(NodeId(2)) > 0) => {}
    }
    assert_eq!(peers.streams(NodeId(3)), 0);
    assert_eq!(peers.connections(NodeId(3)), 0);
}

#[tokio::test]
async fn rate_limit_is_respected() {
    let manifest = closure(1, MIB);
    let limits = FetchLimits { bytes_per_s: Some(MIB), ..FetchLimits::default() };
    let peers = Peers::of(&manifest, 1, limits.window());
    let importer = "echo missing 99999999999 99999999999 0; head -c 900000 > /dev/null; echo landed 0 0; \
        echo registered; exec cat > /dev/null";
    let fetcher = fetcher(&peers, importer, limits);
    let begun = Monotonic.boot();
    fetch(&fetcher, &manifest, 1).await.unwrap();
    // At 1 MiB/s, the last quarter of the file is read after 750 ms.
    let took = Monotonic.boot().0 - begun.0;
    assert!(took >= 700, "it took {took} ms");
}

#[tokio::test]
async fn cancelled_fetch_stops_importer_and_can_be_repeated() {
    // For a larger file, each fetch would first ask for blocks, which these peers do not serve.
    let manifest = closure(2, 7 * MIB);
    let limits = FetchLimits::default();
    let peers = Peers::of(&manifest, 1, limits.window());
    let dir = tempfile::tempdir().unwrap();
    let ended = dir.path().join("ended");
    // The importer exits when its pipe closes. Every stream and the fetch itself hold the pipe.
    let importer =
        format!("echo missing 99999999999 99999999999 0 1; cat > /dev/null; touch {}", ended.display());
    let cancelled = fetcher(&peers, &importer, limits);
    for _ in 0..20 {
        let _ = std::fs::remove_file(&ended);
        let before = peers.sent();
        tokio::select! {
            ended = fetch(&cancelled, &manifest, 1) => panic!("{ended:?}"),
            () = until("begun", || peers.sent() > before + MIB) => {}
        }
        until("ended", || ended.exists()).await;
    }
    let importer = "echo missing 99999999999 99999999999 0 1; head -c 1000000 > /dev/null; echo landed 0 0; \
        echo landed 0 1; echo registered; exec cat > /dev/null";
    fetch(&Fetcher { importer: shell(importer), ..cancelled }, &manifest, 1).await.unwrap();
}

#[tokio::test]
async fn peer_sending_empty_parts_is_dropped() {
    let manifest = closure(1, 1000);
    let limits = FetchLimits::default();
    let peers = Peers::that_send_nothing(&manifest, limits.window());
    let fetcher = fetcher(&peers, "echo missing 99999999999 99999999999 0; cat > /dev/null", limits);
    let error = fetch(&fetcher, &manifest, 1).await.unwrap_err().to_string();
    assert!(error.contains("sent invalid data") && error.contains("is empty"), "{error}");
}

#[tokio::test]
async fn other_peers_replace_unresponsive_peer() {
    let manifest = closure(2, 2 * MIB);
    let limits = FetchLimits::default();
    let peers = Peers::silent_from(NodeId(2), &manifest, 2, limits.window());
    // The second path is confirmed only after more than one path's bytes have arrived.
    let importer = "echo missing 99999999999 99999999999 0 1; head -c 2000000 > /dev/null; echo landed 0 0; \
        head -c 2000000 > /dev/null; echo landed 0 1; echo registered; exec cat > /dev/null";
    let fetcher = fetcher(&peers, importer, limits);
    let fetched = tokio::time::timeout(Duration::from_secs(30), fetch(&fetcher, &manifest, 2)).await;
    fetched.expect("the fetch waited for the unresponsive peer").unwrap();
}

#[tokio::test(start_paused = true)]
async fn unresponsive_peer_times_out() {
    let manifest = closure(1, 1000);
    let limits = FetchLimits::default();
    let peers = Peers::silent_from(NodeId(1), &manifest, 1, limits.window());
    let fetcher = fetcher(&peers, "echo missing 99999999999 99999999999 0; exec cat > /dev/null", limits);
    let error = fetch(&fetcher, &manifest, 1).await.unwrap_err().to_string();
    assert!(error.contains("did not start serving within 300 s"), "{error}");
}
