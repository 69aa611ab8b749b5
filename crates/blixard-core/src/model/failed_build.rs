//! The deployments whose evaluation or build failed. Each one's log is on its builder's disk.

use blixard_model::{DeploymentId, NodeId};
use serde::{Deserialize, Serialize};

use super::{Principal, SourceId};
use crate::time::UnixMillis;

pub const FAILED_BUILDS_KEPT: usize = 100;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct FailedBuild {
    pub source: SourceId,
    pub commit: Option<String>,
    pub by: Option<Principal>,
    pub at: UnixMillis,
    pub builder: NodeId,
    /// The name of the log.
    pub log: DeploymentId,
    pub reason: String,
}
