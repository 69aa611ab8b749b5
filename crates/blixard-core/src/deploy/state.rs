//! Identifies the flake that defines a VM, and records failed builds. Each one's log is on its builder's disk.

pub(crate) mod evaluation;
pub(crate) mod flake_name;
pub mod signature;

use std::fmt;
use std::str::FromStr;

use blixard_model::{DeploymentId, NodeId};
use serde::{Deserialize, Serialize};

use crate::model::Principal;
use crate::time::UnixMillis;

/// A stable ID of the flake that defines a VM: its reference without the parts that change between commits.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct SourceId(String);

/// The identifier of a flake is empty, too long, or contains control characters.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a source ID must have 1 to {max} bytes and no control characters", max = SourceId::MAX_BYTES)]
pub struct SourceIdError;

impl SourceId {
    /// Maximum length of a flake's identifier, in bytes.
    pub const MAX_BYTES: usize = 512;

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether the flake reference is a local path. The same path on another node is a different flake.
    pub fn is_local(&self) -> bool {
        let scheme = self.0.split_once(':').map_or("", |(scheme, _)| scheme);
        scheme == "path" || scheme.ends_with("file")
    }

    /// Combines a flake's local path with the name of the node that has it, for messages.
    #[must_use]
    pub fn on(&self, machine: &str) -> Self {
        format!("{self} on {machine}").parse().unwrap_or_else(|_| self.clone())
    }
}

impl FromStr for SourceId {
    type Err = SourceIdError;

    fn from_str(text: &str) -> Result<Self, SourceIdError> {
        let fits = (1..=Self::MAX_BYTES).contains(&text.len()) && !text.chars().any(char::is_control);
        if fits { Ok(Self(text.to_owned())) } else { Err(SourceIdError) }
    }
}

impl fmt::Display for SourceId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.0)
    }
}

impl<'de> Deserialize<'de> for SourceId {
    fn deserialize<D: serde::Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
        String::deserialize(input)?.parse().map_err(serde::de::Error::custom)
    }
}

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
