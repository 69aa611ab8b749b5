//! Tests which GC roots are removed, and when. Time is paused.

use async_trait::async_trait;
use blixard_core::ports::BoxStream;
use blixard_core::ports::consensus::{Applied, LinearizeError, ProposeError, RaftStatus};
use blixard_core::store::gc_roots::{build_root, generation_root, upload_root};
use blixard_model::{GenerationNumber, LogPosition};
use futures_util::stream;
use tokio::time::Instant;

use super::*;

#[test]
fn only_unneeded_builder_roots_are_leftovers() {
    let vm: VmId = "default/web".parse().unwrap();
    let kept = DeploymentId([1; 16]);
    let flying = DeploymentId([2; 16]);
    let over = DeploymentId([3; 16]);
    let builds = BuildsInFlight::default();
    let build = builds.begin(flying);
    let upload = builds.begin_upload(UploadId([4; 16]));
    let needed = BTreeSet::from([(kept, vm.clone())]);
    let source = "/nix/store/f6jk96ama4nm1qmqckjx98kq8k38j8ag-source".parse().unwrap();
    let names = [
        build_root(kept, &vm),
        build_root(flying, &vm),
        build_root(over, &vm),
        upload_root(UploadId([4; 16]), &source),
        upload_root(UploadId([5; 16]), &source),
        generation_root(&vm, GenerationNumber(1)),
    ];
    let leftovers = || {
        let work = builds.work().clone();
        names.iter().map(|name| is_leftover(name, &needed, &work)).collect::<Vec<_>>()
    };
    assert_eq!(leftovers(), [false, false, true, false, true, false]);
    drop((build, upload));
    assert_eq!(leftovers(), [false, true, true, true, true, false]);
}

/// A log without a quorum until the given instant.
struct CutOffUntil(Instant);

#[async_trait]
impl Consensus for CutOffUntil {
    async fn propose(&self, _: Vec<u8>) -> Result<Applied, ProposeError> {
        Err(ProposeError::NoQuorum)
    }

    async fn linearize(&self) -> Result<LogPosition, LinearizeError> {
        let answers = Instant::now() >= self.0;
        let position = LogPosition { term: 2, index: 7 };
        if answers { Ok(position) } else { Err(LinearizeError::NoQuorum) }
    }

    async fn linearize_by_lease(&self) -> Result<LogPosition, LinearizeError> {
        self.linearize().await
    }

    fn raft_status(&self) -> RaftStatus {
        RaftStatus::default()
    }

    fn raft_statuses(&self) -> BoxStream<'static, RaftStatus> {
        Box::pin(stream::pending())
    }
}

#[tokio::test(start_paused = true)]
async fn roots_outlive_retry_window_after_unknown_outcome() {
    let builds = BuildsInFlight::default();
    let began = Instant::now();
    let away = Duration::from_mins(10);
    builds.begin(DeploymentId([1; 16])).linger(Arc::new(CutOffUntil(began + away)));
    builds.0.ended.notified().await;
    assert!(began.elapsed() >= away + RETRY_WINDOW, "{:?}", began.elapsed());
    assert!(builds.work().is_empty());
}

#[tokio::test(start_paused = true)]
async fn detached_work_completes_without_caller() {
    let builds = BuildsInFlight::default();
    let guard = builds.begin(DeploymentId([1; 16]));
    let (go_on, told) = oneshot::channel::<()>();
    drop(builds.run_detached(async move {
        let _ = told.await;
        drop(guard);
    }));
    assert!(!builds.work().is_empty());
    go_on.send(()).unwrap();
    builds.0.ended.notified().await;
    assert!(builds.work().is_empty());
    assert_eq!(builds.run_detached(async { 7 }).await, Ok(7));
}
