//! Executes one phase of an operation, and reports its progress and its result.

use std::sync::Arc;
use std::time::Duration;

use blixard_api::v1::OperationRepositoryRequest;
use blixard_convert::decode_repository;
use blixard_core::data::state::{CopyProgress, OperationPhase, Rename};
use blixard_core::fencing::assignment::data::{OperationOrder, Step};
use blixard_core::model::command::{DataReport, PhaseResult, PhaseStatus};
use blixard_core::ports::copies::{Job, ProgressSink, RepositoryAccess};
use blixard_model::{FailureReason, OperationId, VmId, chain};
use tokio::sync::watch;
use tokio::time::Instant;

use super::{REPEAT_DELAY, RETRY_DELAY, Worker, in_time};
use crate::server_stream::{is_transient, text_with_hint};

/// Each report is an entry of the Raft log, so they become rarer in a long phase.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);
const PROGRESS_INTERVAL_MAX: Duration = Duration::from_secs(10);

impl Worker {
    pub(super) async fn run_phase(&self, vm: VmId, order: OperationOrder) {
        let (operation, phase) = (order.key.operation, order.phase);
        let report = |status| DataReport::Phase { operation, phase, status };
        loop {
            let (sender, reasons) = watch::channel(String::new());
            let waits = Arc::new(move |reason| drop(sender.send_replace(reason)));
            let job = |progress| Job { progress, waits, ..Job::new(&vm, &order) };
            let result = tokio::select! {
                biased;
                result = self.with_progress(&order, phase, |progress| self.execute(job(progress))) => result,
                never = self.report_waits(reasons, report) => match never {},
            };
            match result {
                Ok(result) => {
                    tracing::info!(%vm, %operation, ?phase, "finished a phase of an operation");
                    return self.report(&report(PhaseStatus::Done(result))).await;
                }
                Err(reason) => {
                    tracing::warn!(%vm, %operation, ?phase, reason, "a phase of an operation has failed");
                    self.report(&report(PhaseStatus::Failed(FailureReason::other(reason)))).await;
                }
            }
            if phase != OperationPhase::Installing {
                return;
            }
            tokio::time::sleep(REPEAT_DELAY).await;
        }
    }

    /// Runs the work of a phase, and reports its progress meanwhile.
    pub(super) async fn with_progress<F: Future>(
        &self,
        order: &OperationOrder,
        phase: OperationPhase,
        work: impl FnOnce(ProgressSink) -> F,
    ) -> F::Output {
        let (sender, progress) = watch::channel((0, 0));
        let sink = Arc::new(move |done, total| sender.send_modify(|progress| *progress = (done, total)));
        let report = |status| DataReport::Phase { operation: order.key.operation, phase, status };
        tokio::select! {
            biased;
            result = work(sink) => result,
            never = self.report_progress(progress, report) => match never {},
        }
    }

    /// A host that was lost may still run a VM that the cluster counts as stopped.
    pub(super) async fn check_stopped(&self, vm: &VmId) -> Result<(), String> {
        let units = self.host.units.observe_vms([vm.clone()].into()).await.map_err(|error| chain(&error))?;
        if units.iter().any(|unit| unit.main_pid.is_some()) {
            return Err(format!("VM {vm} has not stopped yet"));
        }
        Ok(())
    }

    async fn execute(&self, mut job: Job) -> Result<PhaseResult, String> {
        match &job.order.step {
            Some(Step::Send(_)) => return self.send(job).await.map(|()| PhaseResult::default()),
            Some(Step::Download(_) | Step::CaptureChanges { .. } | Step::Upload(_)) => {
                job.repository = Some(self.repository(job.order.key.operation).await?);
            }
            Some(Step::Install { vm, .. } | Step::Rename(Rename { from: vm, .. })) => {
                self.check_stopped(vm).await?;
            }
            Some(Step::DigestClosure(root)) => {
                let copies =
                    self.host.store.closures(vec![root.clone()]).await.map_err(|error| chain(&error))?;
                let copy = copies.first().ok_or("this host lacks the VM's closure")?;
                return Ok(PhaseResult { closure_digest: Some(copy.digest()), ..PhaseResult::default() });
            }
            Some(Step::Undo(_)) => self.check_stopped(&job.vm).await?,
            Some(Step::Fetch { peer, export }) => {
                let mover =
                    self.host.operations.mover.as_ref().ok_or("this host cannot reach other hosts")?;
                let source = mover.links.open(*export, *peer);
                mover.moves.fetch(job, source).await.map_err(|error| chain(&error))?;
                return Ok(PhaseResult::default());
            }
            // The hypervisor of an aborted move may not have exited yet.
            Some(Step::Reserve) => {
                while self.check_stopped(&job.vm).await.is_err() {
                    tokio::time::sleep(RETRY_DELAY).await;
                }
            }
            _ => {}
        }
        self.copies.run(job).await.map_err(|error| chain(&error))
    }

    async fn repository(&self, operation: OperationId) -> Result<RepositoryAccess, String> {
        loop {
            let request = OperationRepositoryRequest { operation: operation.0 };
            match in_time(async { self.host.servers.operations().await?.repository(request).await }).await {
                Ok(open) => {
                    return decode_repository(Some(open.into_inner())).map_err(|error| error.to_string());
                }
                Err(status) if is_transient(&status) => tokio::time::sleep(RETRY_DELAY).await,
                Err(status) => return Err(text_with_hint(&status)),
            }
        }
    }

    async fn report_waits(
        &self,
        mut reasons: watch::Receiver<String>,
        report: impl Fn(PhaseStatus) -> DataReport,
    ) -> ! {
        while reasons.changed().await.is_ok() {
            let status = PhaseStatus::Waiting(reasons.borrow_and_update().clone());
            drop(self.try_report(&report(status)).await);
            tokio::time::sleep(PROGRESS_INTERVAL_MAX).await;
        }
        std::future::pending().await
    }

    async fn report_progress(
        &self,
        progress: watch::Receiver<(u64, u64)>,
        report: impl Fn(PhaseStatus) -> DataReport,
    ) -> ! {
        let (started, mut last) = (Instant::now(), CopyProgress::default());
        loop {
            let measured = Instant::now();
            let before = progress.borrow().0;
            tokio::time::sleep((started.elapsed() / 60).clamp(PROGRESS_INTERVAL, PROGRESS_INTERVAL_MAX))
                .await;
            let (done_bytes, total_bytes) = *progress.borrow();
            let rate =
                u128::from(done_bytes.saturating_sub(before)) * 1000 / measured.elapsed().as_millis().max(1);
            let bytes_per_second = rate.try_into().unwrap_or(u64::MAX);
            let now = CopyProgress { done_bytes, total_bytes, bytes_per_second };
            if now != last && self.try_report(&report(PhaseStatus::Running(now))).await.is_ok() {
                last = now;
            }
        }
    }
}
