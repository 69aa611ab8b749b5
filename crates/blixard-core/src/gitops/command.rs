//! The commands for GitOps, notifications and failed builds. They need state machine version 10.

use blixard_model::{GitopsName, NodeId, ReceiverName, Revision};
use serde::{Deserialize, Serialize};

use super::state::{AttemptFailure, CommitId, Obstacle};
use crate::model::FailedBuild;
use crate::notify::state::{Alert, Topic};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub enum AutomationCommand {
    /// A user's request.
    Control { name: GitopsName, control: GitopsControl },
    /// A builder's report.
    Report { round: GitopsRound, report: GitopsReport },
    /// A receiver has accepted a message.
    Delivered { name: ReceiverName, raised: Vec<Alert>, cleared: Vec<Topic> },
    /// The errors of a receiver have changed.
    DeliveryStatus { name: ReceiverName, error: Option<String>, heartbeat_error: Option<String> },
    /// Records a failed build, and drops the oldest record beyond the limit.
    BuildFailed(FailedBuild),
}

/// The state of a repository that a poll or an attempt is based on.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct GitopsRound {
    pub name: GitopsName,
    pub round: Revision,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum GitopsControl {
    Sync {
        force: bool,
        take_over: bool,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        start_empty: bool,
    },
    Pause,
    Resume,
}

/// `serves` is the last request that was made before the poll began.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum GitopsReport {
    /// The poll found nothing to build.
    Checked { serves: u64, obstacle: Option<Obstacle> },
    /// The outcome's revision is the attempt's round.
    Accepted {
        serves: u64,
        commit: CommitId,
        subject: String,
        builder: NodeId,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        warning: Option<String>,
    },
    /// The attempt has ended before its deployment.
    Failed(AttemptFailure),
    /// The commit is built, and deploying it would only undo `vm scale`. Needs state machine version 11.
    Unchanged,
}
