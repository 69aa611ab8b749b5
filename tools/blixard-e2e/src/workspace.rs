//! Paths of the checkout, cargo's target directory and the test hosts' files.

use std::path::{Path, PathBuf};

use anyhow::Context as _;

/// A checkout of the project.
#[derive(Debug, Clone)]
pub struct Workspace {
    root: PathBuf,
    target: PathBuf,
}

impl Workspace {
    /// Returns the checkout that this program was built from.
    pub fn here() -> anyhow::Result<Self> {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let root = root.canonicalize().with_context(|| {
            format!("this program was built from {}, which no longer exists", root.display())
        })?;
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or_else(|| root.join("target"), PathBuf::from);
        Ok(Self { root, target })
    }

    /// The directory of the workspace's `Cargo.toml`.
    #[must_use]
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Cargo's target directory.
    #[must_use]
    pub fn target(&self) -> &Path {
        &self.target
    }

    /// The directory for images and test clusters.
    pub(crate) fn testhost(&self) -> PathBuf {
        self.target.join("testhost")
    }

    /// Contains one directory per test cluster.
    pub(crate) fn worlds(&self) -> PathBuf {
        self.testhost().join("worlds")
    }

    /// The flakes that scenarios deploy.
    pub(crate) fn fixtures(&self) -> PathBuf {
        self.root.join("checks/fixtures")
    }
}
