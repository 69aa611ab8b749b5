//! Why a command for a Git repository is rejected.

use blixard_model::GitopsName;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", tag = "gitops")]
pub enum GitopsRejection {
    #[error("GitOps and notifications need state machine version 10")]
    Unsupported,
    #[error("repository {name} not found")]
    Unknown { name: GitopsName },
    #[error("this needs the role deployer in every tenant that repository {name} can deploy to")]
    NotDeployer { name: GitopsName },
    #[error("repository {name} is paused")]
    Paused { name: GitopsName },
    #[error("repository {name} was paused, changed or polled again meanwhile")]
    Outdated { name: GitopsName },
}
