//! Executes the steps of a move that last for several phases.

use std::sync::Arc;
use std::time::Duration;

use blixard_core::data::state::{CopyProgress, OperationPhase};
use blixard_core::fencing::assignment::data::{OperationOrder, Transfer};
use blixard_core::model::command::{DataReport, PhaseResult, PhaseStatus};
use blixard_core::ports::copies::Job;
use blixard_core::ports::moves::{self, Moves};
use blixard_model::{FailureReason, VmId, chain};
use tokio::time::timeout;

use super::Worker;
use super::link::MoveLinks;
use crate::epoch_tombstone;

/// How long a target that is running out of space keeps the copy going, so that its report precedes the source's.
const REPORT_LEAD: Duration = Duration::from_secs(1);
/// A paused guest resumes unless the servers respond within this time.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);

/// What a host needs for moves.
#[derive(Clone)]
pub struct Mover {
    pub moves: Arc<dyn Moves>,
    pub links: MoveLinks,
}

fn report_of(order: &OperationOrder, phase: OperationPhase, status: PhaseStatus) -> DataReport {
    DataReport::Phase { operation: order.key.operation, phase, status }
}

impl Worker {
    /// Serves the source until the order changes.
    pub(super) async fn receive(&self, mover: &Mover, vm: &VmId, order: &OperationOrder, part: &Transfer) {
        let (target, full) = mover.moves.receive(Job::new(vm, order));
        let reception = mover.links.expect(order.key.operation, part.peer, target);
        let reason = format!("{}: {}", self.host.name, chain(&full.await));
        let report = report_of(order, order.phase, PhaseStatus::Failed(FailureReason::other(reason)));
        let is_reported = timeout(REPORT_LEAD, self.report(&report)).await.is_ok();
        drop(reception);
        if !is_reported {
            self.report(&report).await;
        }
    }

    pub(super) async fn transfer(&self, mover: &Mover, vm: &VmId, order: &OperationOrder, part: &Transfer) {
        let Err(reason) = self.try_transfer(mover, vm, order, part).await else { return };
        tracing::warn!(%vm, operation = %order.key.operation, %reason, "a move has failed");
        // The last phase was not reported as done, so the move cannot commit, and the guest need not wait for a quorum.
        if let Err(error) = self.copies.tidy(vm.clone(), None, true).await {
            tracing::warn!(%vm, error = chain(&error), "cannot clean up after a move");
        }
        self.report(&report_of(order, order.phase, PhaseStatus::Failed(reason))).await;
    }

    async fn try_transfer(
        &self,
        mover: &Mover,
        vm: &VmId,
        order: &OperationOrder,
        part: &Transfer,
    ) -> Result<(), FailureReason> {
        if part.epoch.is_none() {
            self.check_stopped(vm).await.map_err(FailureReason::other)?;
        }
        let mut transfer =
            mover.moves.transfer(Job::new(vm, order), mover.links.open(order.key.operation, part.peer));
        let phases = part.method.transfer_phases();
        for &phase in phases {
            let result: PhaseResult =
                self.with_progress(order, phase, |progress| transfer.run(phase, progress)).await?;
            if phases.last() == Some(&phase) {
                let probe = report_of(order, phase, PhaseStatus::Running(CopyProgress::default()));
                self.end_source(vm, probe, part, &mut *transfer).await.map_err(FailureReason::other)?;
            }
            tracing::info!(%vm, operation = %order.key.operation, ?phase, "finished a phase of a move");
            self.report(&report_of(order, phase, PhaseStatus::Done(result))).await;
        }
        Ok(())
    }

    /// Makes sure that the guest never writes to its images here again, unless the move is aborted.
    async fn end_source(
        &self,
        vm: &VmId,
        probe: DataReport,
        part: &Transfer,
        transfer: &mut dyn moves::Transfer,
    ) -> Result<(), String> {
        let Some(epoch) = part.epoch else { return Ok(()) };
        // Once the last phase is reported as done, the guest must stay paused until the servers respond.
        if timeout(QUORUM_TIMEOUT, self.report(&probe)).await.is_err() {
            return Err("the cluster had no quorum when the copy was complete".to_owned());
        }
        // Otherwise systemd would boot the guest again if its hypervisor crashed before the kill.
        let ended = epoch_tombstone::end(self.host.files(), vm, epoch).await;
        ended.map_err(|error| format!("cannot write the tombstone for epoch {epoch}: {}", chain(&error)))?;
        transfer.check_sealed().await.map_err(|error| chain(&error))
    }
}
