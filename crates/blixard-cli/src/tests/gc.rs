//! `blixard gc`.

use blixard_api::v1::{CollectGarbageResponse, ForgottenGeneration};

use super::daemon::{Daemon, Script};

#[tokio::test]
async fn gc_accepts_large_response() {
    // 5 MiB exceeds gRPC's default message limit.
    let root = "x".repeat(1 << 10);
    let one = ForgottenGeneration { vm: "shop/web".to_owned(), generation: 1, root, nar_size: 0 };
    let collected =
        CollectGarbageResponse { forgotten: vec![one; 5 << 10], ..CollectGarbageResponse::default() };
    let daemon = Daemon::start(Script { collected, ..Script::default() });
    let ran = daemon.blixard("gc --keep 1").await;
    assert!(ran.out.contains("and 5119 more like it"), "{}{}", ran.out, ran.err);
    assert_eq!(ran.code, 0, "{}", ran.err);
}

#[tokio::test]
async fn only_blixard_fails_on_older_daemon() {
    let ran = Daemon::start(Script::default()).blixard("gc --only-blixard").await;
    assert_eq!((ran.code, ran.out.as_str()), (1, ""), "{}", ran.err);
    assert!(ran.err.contains("different versions"), "{}", ran.err);
}
