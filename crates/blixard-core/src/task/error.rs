//! Why a command for a task is rejected.

use blixard_model::VmId;
use serde::{Deserialize, Serialize};

/// Why the state machine rejects a command for a task.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "task")]
pub enum TaskRejection {
    #[error("task runs need state machine version 8")]
    Unsupported,
    #[error("VM {vm} is not a task")]
    NotATask { vm: VmId },
    #[error("task {vm} is stopped")]
    Stopped { vm: VmId },
    #[error("task {vm} already has a run in progress")]
    InProgress { vm: VmId },
    #[error("task {vm} has no run in progress")]
    NotInProgress { vm: VmId },
    /// The due time was already handled or belongs to a schedule that is no longer active, or no deadline has passed.
    #[error("task {vm} is not due")]
    NotDue { vm: VmId },
    #[error("task {vm} does not accept arguments")]
    NoArguments { vm: VmId },
    #[error("invalid arguments for task {vm}: {problem}")]
    InvalidArguments { vm: VmId, problem: String },
}
