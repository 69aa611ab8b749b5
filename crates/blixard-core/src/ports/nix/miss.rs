//! Why a builder evaluates a VM instead of reusing an earlier result.

use serde::{Deserialize, Serialize};

/// Why a VM's result is valid for one source only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "camelCase")]
pub enum Obstacle {
    #[error("it depends on the store path of the whole flake, as with `\"${{self}}\"` or `toString ./.`")]
    SourcePath,
    #[error("it imports from a derivation")]
    ImportFromDerivation,
    #[error("the builder could not observe which files it reads")]
    Unobserved,
}

/// Why a VM is evaluated.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Miss {
    #[error("the cache is turned off")]
    Off,
    #[error("this builder has no earlier result")]
    New,
    #[error("the builder has not checked the earlier result yet")]
    Unchecked,
    #[error("the flake has too many or too large files, or a file name that is not UTF-8")]
    Unreadable,
    #[error("a file was added, removed or renamed, or its mode or link target changed")]
    Layout,
    #[error("the locked inputs or the flake's directory changed")]
    Lock,
    #[error("the flake's git state changed")]
    GitState,
    #[error("it uses `self.{0}`, which changed")]
    Attribute(String),
    #[error("{0} changed")]
    File(String),
    #[error("its derivation is no longer in the store")]
    Collected,
    #[error(transparent)]
    Obstacle(Obstacle),
}
