//! The builder's spans in the trace of a deployment: the root, `evaluate`, `build` and `commit`.
//!
//! A span ends when it is dropped. It begins with an error, which remains if the caller cancels the deployment.

use std::sync::Arc;

use blixard_core::fencing::assignment::trace::{ROOT_SPAN, TRACE_TARGET};
use blixard_core::model::{ClusterState, DeploymentResult};
use blixard_model::DeploymentId;
use tracing::Span;
use tracing::field::Empty;

use super::{DeployError, DeployOrder};
use crate::roots::BuildsInFlight;
use crate::state_store::StateStore;

/// An open span.
pub(super) struct Stage(Span);

impl Stage {
    pub(super) fn root(order: &DeployOrder) -> Self {
        Self::begin(order, ROOT_SPAN)
    }

    /// Dry runs and plans are not traced.
    pub(super) fn begin(order: &DeployOrder, name: &'static str) -> Self {
        if order.is_preview {
            return Self(Span::none());
        }
        let deployment = DeploymentId(order.request.0);
        Self(tracing::trace_span!(
            target: TRACE_TARGET, "stage", name, %deployment, error = "cancelled", deployment.number = Empty,
            deployment.result = Empty,
        ))
    }

    /// Records `result` if it is a failure, and returns it.
    pub(super) fn check<T>(&self, result: Result<T, DeployError>) -> Result<T, DeployError> {
        result.inspect_err(|error| {
            self.0.record("error", blixard_model::chain(error));
        })
    }

    /// Ends the span with `result`, and returns it.
    pub(super) fn end<T>(self, result: Result<T, DeployError>) -> Result<T, DeployError> {
        self.0.record("error", "");
        self.check(result)
    }

    /// Ends the span when the deployment with this number ends, whether or not its caller waits.
    pub(super) fn end_with_record(self, number: u64, state_store: Arc<StateStore>, builds: &BuildsInFlight) {
        let Self(span) = self;
        span.record("error", "");
        // A deployment that changes nothing has no record.
        if span.is_disabled() || number == 0 {
            return;
        }
        span.record("deployment.number", number);
        let ended = async move { state_store.until(|state| record_result(&span, state, number)).await };
        drop(builds.run_detached(ended));
    }
}

/// Returns whether the deployment has ended.
fn record_result(span: &Span, state: &ClusterState, number: u64) -> bool {
    let Some(record) = state.rollouts.deployments.get(&number) else { return true };
    let Some(end) = record.end else { return false };
    let result = match end.result {
        DeploymentResult::Succeeded => "succeeded",
        DeploymentResult::Failed => "failed",
        DeploymentResult::Reverted => "reverted",
        DeploymentResult::Aborted => "aborted",
        DeploymentResult::Superseded => "superseded",
    };
    span.record("deployment.result", result);
    span.record("error", record.failure.as_ref().map(ToString::to_string));
    true
}
