//! The agent's state for one VM, and the cancellation of its tasks.

use std::collections::BTreeMap;

use blixard_core::fencing::assignment::Expectations;
use blixard_core::host::reconcile::{VmFiles, VmMemory};
use blixard_core::time::UnixMillis;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A kind of task that can be cancelled. A VM has at most one of each kind. A cancellation is only a request: the task
/// still returns its outcome, and the VM stays busy until then, so that two actions on it never overlap.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Task {
    /// Ends at once when cancelled.
    Fetch,
    /// Ends at once when cancelled.
    Prefetch,
    /// Stops the unit and releases the resources when cancelled.
    Start,
    /// Kills the guest when cancelled.
    Shutdown,
    /// The health checks, which end at once when cancelled.
    Checks,
}

/// The state of a VM that is assigned, observed or busy, or has files on this host.
#[derive(Debug, Default)]
pub(super) struct VmSlot {
    /// The input of the plan.
    pub(super) memory: VmMemory,
    pub(super) files: VmFiles,
    /// The wall-clock time at which the agent began to start the running VM.
    pub(super) started_at: Option<UnixMillis>,
    /// Whether the VM was started without a lease, and its unit has not been observed since.
    pub(super) is_leaseless: bool,
    /// Whether the leader rejected the last report. The VM then stays busy until the next grant.
    pub(super) awaits_grant: bool,
    /// The expectations of the current assignment, for the health checks.
    pub(super) expectations: watch::Sender<Option<Expectations>>,
    tasks: BTreeMap<Task, CancellationToken>,
}

impl VmSlot {
    /// Records that a task begins, and returns the token that it must watch.
    pub(super) fn begin(&mut self, task: Task) -> CancellationToken {
        let token = CancellationToken::new();
        self.tasks.insert(task, token.clone());
        token
    }

    pub(super) fn runs(&self, task: Task) -> bool {
        self.tasks.contains_key(&task)
    }

    /// Cancels a task, if it still runs.
    pub(super) fn cancel(&self, task: Task) {
        if let Some(token) = self.tasks.get(&task) {
            token.cancel();
        }
    }

    /// Forgets a task whose outcome has arrived or no longer matters.
    pub(super) fn end(&mut self, task: Task) {
        self.tasks.remove(&task);
    }

    /// Forgets everything about an idle VM except its files. Returns whether it has any.
    pub(super) fn keep_only_files(&mut self) -> bool {
        *self = Self { files: std::mem::take(&mut self.files), ..Self::default() };
        !self.files.is_empty()
    }
}

impl AsRef<VmMemory> for VmSlot {
    fn as_ref(&self) -> &VmMemory {
        &self.memory
    }
}
