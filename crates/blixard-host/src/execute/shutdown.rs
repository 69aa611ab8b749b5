//! The graceful shutdown of a guest, which a forced stop can cut short.

use blixard_core::host::reconcile::StopCause;
use blixard_core::ports::units::{GracefulStop, ShutdownOutcome};
use blixard_core::time::UnixMillis;
use blixard_model::unit::RunUnitName;
use blixard_model::{Epoch, VmId, chain};
use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::stop::{describe, stop};
use super::{ACTION_RETRY_DELAY, Outcome};
use crate::{Host, epoch_tombstone};

/// The arguments of [`shutdown`].
pub(crate) struct ShutdownOrder {
    pub(crate) epoch: Epoch,
    pub(crate) ask: GracefulStop,
    pub(crate) cause: StopCause,
    /// When the VM was started.
    pub(crate) since: UnixMillis,
    /// Cancelled when a forced stop is requested.
    pub(crate) cancel: CancellationToken,
}

/// Asks the guest to shut down, waits for it, and then stops the VM.
pub(crate) async fn shutdown(host: Host, vm: VmId, order: ShutdownOrder) -> Outcome {
    let ShutdownOrder { epoch, ask, cause, since, cancel } = order;
    tracing::info!(%vm, limit_ms = ask.timeout_ms, cause = describe(&cause), "shutting down guest");
    if let Err(error) = epoch_tombstone::stopping(host.files(), &vm, ask.main_pid).await {
        tracing::warn!(%vm, %error, "cannot mark the VM as stopping, so systemd may restart it for a moment");
    }
    // The graceful shutdown ends when the hypervisor exits. A forced stop does not drop the call, which must
    // still remove its own systemd unit.
    let result = tokio::select! {
        biased;
        result = host.units.shutdown(ask) => result,
        never = kill_on_request(&host, &vm, &cancel) => match never {},
        never = host.guests.request_shutdown(&vm).then(|()| std::future::pending::<!>()) => match never {},
    };
    let kill_cause = match result {
        Ok(ShutdownOutcome::Ended) => None,
        Ok(ShutdownOutcome::Runs { reason }) => Some(reason),
        Err(error) => Some(chain(&error)),
    };
    let cause = if let Some(reason) = kill_cause {
        tracing::warn!(%vm, reason, "guest did not shut down and will be killed");
        cause.killed(epoch, &reason)
    } else {
        tracing::info!(%vm, "guest shut down");
        cause
    };
    stop(host, vm, cause, since).await
}

/// Waits for a forced stop, and then stops the run unit. Retries until that succeeds.
async fn kill_on_request(host: &Host, vm: &VmId, cancel: &CancellationToken) -> ! {
    cancel.cancelled().await;
    tracing::info!(%vm, "killing guest on request");
    while let Err(error) = host.units.stop(RunUnitName::of(vm)).await {
        tracing::warn!(%vm, error = chain(&error), "cannot kill guest; retrying");
        tokio::time::sleep(ACTION_RETRY_DELAY).await;
    }
    std::future::pending().await
}
