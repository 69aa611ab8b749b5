//! The commands for tasks. They require state machine version 8.

use blixard_model::{GenerationNumber, VmId};
use serde::{Deserialize, Serialize};

use crate::time::UnixMillis;

/// Starts or cancels a run of a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", rename_all_fields = "camelCase", deny_unknown_fields)]
#[non_exhaustive]
pub enum TaskCommand {
    /// Starts a run. It is rejected while another one is in progress.
    Run {
        vm: VmId,
        /// If there are any, they replace the spec's `arguments`. That needs state machine version 10.
        arguments: Vec<String>,
    },
    /// Stops the run in progress. The task's schedule continues.
    Cancel { vm: VmId },
    /// Starts the run of a due time, unless a run is in progress. Due times must increase, so a new leader cannot repeat
    /// one.
    Fire {
        vm: VmId,
        /// The generation from whose schedule the leader computed `due`.
        generation: GenerationNumber,
        due: UnixMillis,
    },
    /// Stops the run in progress and fails it, if its deadline has passed. Needs state machine version 10.
    TimeOut { vm: VmId },
}
