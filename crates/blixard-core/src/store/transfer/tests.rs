use proptest::prelude::*;

use super::*;
use crate::fixture::store_path;

const A: PeerIndex = PeerIndex(0);
const B: PeerIndex = PeerIndex(1);

fn broken() -> PeerFault {
    PeerFault::Broken("reset".to_owned())
}

#[test]
fn largest_path_is_requested_first_from_one_peer() {
    let mut transfer = Transfer::new([(0, 10), (1, 30), (2, 20)], 2);
    assert_eq!(transfer.ask(A), NextRequest::Path(1));
    assert_eq!(transfer.ask(B), NextRequest::Path(2));
    assert_eq!(transfer.ask(B), NextRequest::Path(0));
    assert_eq!(transfer.ask(A), NextRequest::Nothing);
}

#[test]
fn window_limits_requests_but_allows_one_path() {
    let mut transfer = Transfer::new([(0, WINDOW_BYTES * 3), (1, WINDOW_BYTES), (2, 1)], 1);
    assert_eq!(transfer.ask(A), NextRequest::Path(0));
    assert_eq!(transfer.ask(A), NextRequest::Full);
    transfer.landed(A, 0);
    assert_eq!(transfer.ask(A), NextRequest::Path(1));
    assert_eq!(transfer.ask(A), NextRequest::Full);
    let mut many = Transfer::new((0..1000).map(|path| (path, 0)), 1);
    let asked = std::iter::from_fn(|| match many.ask(A) {
        NextRequest::Path(path) => Some(path),
        _ => None,
    });
    assert_eq!(asked.count(), WINDOW_PATHS);
}

#[test]
fn small_closure_is_shared_between_remaining_peers() {
    let mut transfer = Transfer::new((0..12).map(|path| (path, 1 << 18)), 2);
    let ask_all = |transfer: &mut Transfer, peer| {
        std::iter::from_fn(|| matches!(transfer.ask(peer), NextRequest::Path(_)).then_some(())).count()
    };
    assert_eq!(ask_all(&mut transfer, B), 6);
    assert_eq!(ask_all(&mut transfer, A), 6);
    transfer.parted(A, PeerFault::Lied("another hash".to_owned()));
    assert_eq!(ask_all(&mut transfer, B), 6);
}

#[test]
fn paths_of_failed_peer_go_to_another() {
    let mut transfer = Transfer::new([(0, 10), (1, 30)], 2);
    assert_eq!((transfer.ask(A), transfer.ask(B)), (NextRequest::Path(1), NextRequest::Path(0)));
    assert_eq!(transfer.ask(B), NextRequest::Nothing);
    assert_eq!(transfer.parted(A, broken()), PeerRetry::Again { after_ms: 500 });
    transfer.landed(B, 0);
    assert_eq!(transfer.ask(B), NextRequest::Path(1));
    transfer.landed(B, 1);
    assert_eq!(transfer.ask(A), NextRequest::Done);
    assert_eq!(transfer.progress(), TransferProgress { paths: (2, 2), bytes: (40, 40) });
}

#[test]
fn peer_with_invalid_data_is_dropped() {
    let mut transfer = Transfer::new([(0, 10)], 2);
    transfer.ask(A);
    let lie = PeerFault::Lied("another hash".to_owned());
    assert_eq!(transfer.parted(A, lie.clone()), PeerRetry::Dropped);
    assert_eq!(transfer.ask(A), NextRequest::Nothing);
    assert_eq!(transfer.all_peers_failed(), None);
    transfer.ask(B);
    transfer.parted(B, lie.clone());
    assert_eq!(transfer.all_peers_failed(), Some(vec![(A, lie.clone()), (B, lie)]));
}

#[test]
fn peer_is_dropped_only_after_consecutive_failures() {
    let mut transfer = Transfer::new((0..20).map(|path| (path, 1)), 1);
    for _ in 0..10 {
        let NextRequest::Path(path) = transfer.ask(A) else { panic!("nothing to ask for") };
        transfer.landed(A, path);
        transfer.ask(A);
        assert_ne!(transfer.parted(A, broken()), PeerRetry::Dropped);
    }
    for _ in 1..TRIES - 1 {
        assert_ne!(transfer.parted(A, broken()), PeerRetry::Dropped);
    }
    assert_eq!(transfer.parted(A, broken()), PeerRetry::Dropped);
    assert!(transfer.all_peers_failed().is_some());
}

#[test]
fn received_path_counts_once() {
    let mut transfer = Transfer::new([(0, 10), (1, 5)], 2);
    transfer.ask(A);
    transfer.parted(A, broken());
    assert_eq!(transfer.ask(B), NextRequest::Path(0));
    // The first peer's data was in flight when it failed.
    transfer.landed(A, 0);
    transfer.landed(B, 0);
    transfer.landed(B, 7);
    assert_eq!(transfer.progress(), TransferProgress { paths: (1, 2), bytes: (10, 15) });
    transfer.landed(A, 1);
    assert_eq!((transfer.ask(A), transfer.ask(B)), (NextRequest::Done, NextRequest::Done));
}

#[test]
fn empty_transfer_is_done_and_needs_no_space() {
    let mut transfer = Transfer::new([], 0);
    assert_eq!(transfer.ask(A), NextRequest::Done);
    assert_eq!(transfer.all_peers_failed(), None);
    assert_eq!(check_capacity(0, 0, Space { whole: 0, free: 0 }), Ok(()));
}

#[test]
fn capacity_error_reports_sizes() {
    let free = |mib: u64| Space { whole: 100 << 30, free: mib << 20 };
    assert_eq!(check_capacity(2, 100 << 20, free(2149)), Ok(()));
    let refused = check_capacity(2, 100 << 20, free(2148)).unwrap_err();
    assert_eq!((refused.paths, refused.missing, refused.free), (2, 100 << 20, 2148 << 20));
    assert!(refused.to_string().contains("100 MiB must be fetched, which needs 2149 MiB"), "{refused}");
    assert!(check_capacity(u64::MAX, u64::MAX, Space { whole: u64::MAX, free: u64::MAX - 1 }).is_err());
}

#[test]
fn only_rooted_closures_are_served() {
    let roots = [(RootName("vms/default/web/1".to_owned()), store_path("a"))];
    assert!(may_serve(&roots, &store_path("a")) && !may_serve(&roots, &store_path("b")));
}

#[test]
fn rate_limiter_keeps_rate_without_bursts() {
    let mut pace = RateLimiter::new(1_000_000);
    let mut now = 5_000;
    for _ in 0..100 {
        now += pace.take(50_000, BootMillis(now));
    }
    assert!((5_000 + 4_900..=5_000 + 5_100).contains(&now), "{now}");
    assert_eq!(pace.take(1_000_000, BootMillis(now + 60_000)), 0, "the pause is over");
    assert_eq!(pace.take(1, BootMillis(now + 60_000)), 1000, "idle time allows no burst");
}

proptest! {
    /// Whatever the other peers do, each path is requested from one peer at a time, and one good peer completes the
    /// transfer.
    #[test]
    fn transfer_completes_with_one_good_peer(
        sizes in proptest::collection::vec(0..3 * WINDOW_BYTES, 1..40),
        script in proptest::collection::vec((0..3_usize, 0..4_u8), 0..200),
    ) {
        let count = sizes.len() as u64;
        let mut transfer = Transfer::new((0..).zip(sizes), 4);
        let good = PeerIndex(3);
        let mut asked: BTreeMap<PathIndex, PeerIndex> = BTreeMap::new();
        for (peer, what) in script {
            let peer = PeerIndex(peer);
            match what {
                0 | 1 => if let NextRequest::Path(path) = transfer.ask(peer) {
                    prop_assert_eq!(asked.insert(path, peer), None);
                },
                2 => if let Some((&path, _)) = asked.iter().find(|(_, source)| **source == peer) {
                    transfer.landed(peer, path);
                },
                _ => {
                    transfer.parted(peer, broken());
                    let progress = transfer.progress().paths.0;
                    asked.retain(|_, source| *source != peer);
                    prop_assert!(progress <= count);
                }
            }
        }
        for peer in 0..3 {
            transfer.parted(PeerIndex(peer), PeerFault::Lied(String::new()));
        }
        prop_assert_eq!(transfer.all_peers_failed(), None);
        while let NextRequest::Path(path) = transfer.ask(good) {
            transfer.landed(good, path);
        }
        prop_assert!(transfer.is_done());
        prop_assert_eq!(transfer.progress().paths, (count, count));
    }
}
