//! Which flake defines a vm.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// A stable id of the flake that defines a vm: its reference without what changes from commit to
/// commit.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct SourceId(String);

/// A text that cannot be the id of a source.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a source id has 1 to {max} bytes and no control characters", max = SourceId::MAX_BYTES)]
pub struct SourceIdError;

impl SourceId {
    /// Longest id in bytes.
    pub const MAX_BYTES: usize = 512;

    /// The id as text.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether it is a path, which says nothing of the machine that it is on: another one has another flake there.
    #[must_use]
    pub fn is_local(&self) -> bool {
        let scheme = self.0.split_once(':').map_or("", |(scheme, _)| scheme);
        scheme == "path" || scheme.ends_with("file")
    }

    /// What people are told of a path on this machine.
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
