//! The host's spans in the trace of a deployment: `fetch`, `stop`, `start` and `wait until healthy`.
//!
//! They are derived from the agent's actions and their outcomes, and influence neither. A span ends when it is dropped.

use std::collections::BTreeMap;

use blixard_core::fencing::assignment::AssignmentSet;
use blixard_core::fencing::assignment::trace::TRACE_TARGET;
use blixard_core::host::reconcile::{Action, Exit, StopCause};
use blixard_core::model::{HealthStatus, VmReport};
use blixard_model::{GenerationNumber, VmId};
use tracing::Span;
use tracing::field::Empty;

use crate::execute::Outcome;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Fetch,
    Stop,
    Start,
    Health,
}

/// The open spans. A VM can have two, because it keeps running while its next closure is fetched.
#[derive(Default)]
pub(super) struct Traces(BTreeMap<(VmId, Stage), Span>);

impl Traces {
    pub(super) fn on_action(&mut self, vm: &VmId, action: &Action, granted: Option<&AssignmentSet>) {
        match action {
            Action::Fetch { run, .. } => self.open(vm, Stage::Fetch, Some(run.generation), granted),
            Action::Prefetch { wanted, fetch: true, .. } => {
                self.open(vm, Stage::Fetch, Some(wanted.generation), granted);
            }
            Action::CancelFetch => self.close(vm, &[Stage::Fetch], Some("cancelled")),
            Action::Stop(StopCause::Replaced) | Action::Shutdown { cause: StopCause::Replaced, .. } => {
                self.open(vm, Stage::Stop, None, granted);
            }
            Action::Start { run, .. } | Action::Switch { run, .. } => {
                self.open(vm, Stage::Start, Some(run.generation), granted);
            }
            Action::Report { report: VmReport::Running { health, .. }, .. } => match health {
                HealthStatus::Pending => {}
                HealthStatus::Healthy => self.close(vm, &[Stage::Health], None),
                HealthStatus::Unhealthy { reason } => self.close(vm, &[Stage::Health], Some(reason)),
            },
            _ => {}
        }
    }

    pub(super) fn on_outcome(&mut self, vm: &VmId, outcome: &Outcome, granted: Option<&AssignmentSet>) {
        match outcome {
            Outcome::Fetched | Outcome::Prefetched(Ok(_)) => self.close(vm, &[Stage::Fetch], None),
            Outcome::Prefetched(Err(reason)) => self.close(vm, &[Stage::Fetch], Some(reason)),
            Outcome::FetchFailed(ended) => self.close(vm, &[Stage::Fetch], Some(&ended.reason)),
            Outcome::Started { generation, .. } => {
                self.close(vm, &[Stage::Start], None);
                self.open(vm, Stage::Health, Some(*generation), granted);
            }
            // The start is attempted again, for example after a fetch.
            Outcome::Lacking { .. } | Outcome::Unknown => {
                if let Some(span) = self.0.remove(&(vm.clone(), Stage::Start)) {
                    span.record("discard", true);
                }
            }
            Outcome::Ended(ended) => {
                let error = (ended.exit != Exit::Succeeded).then_some(&*ended.reason);
                let error = error.map(|reason| if reason.is_empty() { "stopped" } else { reason });
                self.close(vm, &[Stage::Stop, Stage::Start, Stage::Health], error);
            }
            Outcome::Stopped => {
                self.close(vm, &[Stage::Stop], None);
                self.close(vm, &[Stage::Start, Stage::Health], Some("stopped"));
            }
            _ => {}
        }
    }

    /// Ends the spans of VMs that have left this host or whose deployment has ended.
    pub(super) fn on_grant(&mut self, granted: Option<&AssignmentSet>) {
        self.0.retain(|(vm, _), _| granted.is_some_and(|set| set.deployments.contains_key(vm)));
    }

    fn open(
        &mut self,
        vm: &VmId,
        stage: Stage,
        generation: Option<GenerationNumber>,
        granted: Option<&AssignmentSet>,
    ) {
        let Some(deployment) = granted.and_then(|set| set.deployments.get(vm)) else { return };
        let name = match stage {
            Stage::Fetch => "fetch",
            Stage::Stop => "stop",
            Stage::Start => "start",
            Stage::Health => "wait until healthy",
        };
        let span = tracing::trace_span!(
            target: TRACE_TARGET, "stage", name, %deployment, %vm, generation = generation.map(|number| number.0),
            error = "interrupted", discard = Empty,
        );
        if !span.is_disabled() {
            self.0.insert((vm.clone(), stage), span);
        }
    }

    fn close(&mut self, vm: &VmId, stages: &[Stage], error: Option<&str>) {
        for span in stages.iter().filter_map(|&stage| self.0.remove(&(vm.clone(), stage))) {
            span.record("error", error.unwrap_or_default());
        }
    }
}
