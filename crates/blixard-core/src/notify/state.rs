//! The receivers of notifications, and the problems that each has been told of. Set only from state machine version 10.

use std::collections::BTreeSet;

use blixard_model::SecretId;
use serde::{Deserialize, Serialize};

pub const RECEIVERS_MAX: usize = 16;

/// `blixard.cluster.notifications.NAME`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, expecting = "an attribute set")]
pub struct ReceiverPolicy {
    /// The secret with the webhook's URL, which is itself a credential.
    pub url_secret: SecretId,
    #[serde(default)]
    pub format: MessageFormat,
    #[serde(default)]
    pub heartbeat_url_secret: Option<SecretId>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MessageFormat {
    #[default]
    Text,
    Slack,
    Json,
}

impl MessageFormat {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Text => "text",
            Self::Slack => "slack",
            Self::Json => "json",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Receiver {
    pub policy: ReceiverPolicy,
    /// The problems that were delivered, and whose recovery was not. At most one for each topic.
    pub reported: BTreeSet<Alert>,
    /// Why the last message was not delivered.
    pub error: Option<String>,
    pub heartbeat_error: Option<String>,
}

/// What a notification is about.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Topic {
    pub kind: TopicKind,
    /// The name of the node, VM, flake, repository or domain, or the number of the deployment.
    pub subject: String,
}

/// A kind of problem. The order is part of the stored state, so a new kind goes last.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum TopicKind {
    Node,
    /// The VMs of a lost node that no other host runs.
    StrandedVms,
    Disk,
    Repository,
    Commit,
    Deployment,
    Promotion,
    Certificate,
    ClusterBackup,
    Backup,
    Task,
    Volume,
    Vm,
    /// This and the following kinds are stored only from state machine version 11.
    Quorum,
    Failover,
    Replication,
    PortConflict,
    Ingress,
    RepositoryPaused,
    Receiver,
    Rollout,
    Evaluation,
    Retention,
    Operation,
    Data,
    CrashLoop,
    BackupCheck,
    Verification,
    /// This and the following kinds are stored only from state machine version 12.
    Network,
    Clock,
    Duty,
}

impl TopicKind {
    /// The name in JSON messages and metrics.
    pub fn name(self) -> String {
        serde_json::json!(self).as_str().unwrap_or_default().to_owned()
    }
}

/// One problem of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Alert {
    pub topic: Topic,
    /// Tells apart problems that follow each other without a recovery, such as two failed commits.
    pub episode: String,
}

impl ReceiverPolicy {
    pub fn secrets(&self) -> impl Iterator<Item = &SecretId> {
        std::iter::once(&self.url_secret).chain(&self.heartbeat_url_secret)
    }
}
