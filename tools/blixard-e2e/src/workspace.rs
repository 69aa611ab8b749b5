//! Paths of the checkout, cargo's target directory and the test hosts' files.

use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};
use std::process::Command;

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
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Cargo's target directory.
    pub fn target(&self) -> &Path {
        &self.target
    }

    /// The cargo that runs this program, or plain `cargo` if it was started by hand.
    pub fn cargo() -> OsString {
        std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into())
    }

    /// A command in the workspace's directory, without the variables with which `cargo run` describes this program.
    ///
    /// Build scripts such as ring's declare those variables as inputs. Cargo compares them in its own environment, so an
    /// inherited value would recompile ring and all its dependents after every plain `cargo build`.
    #[allow(clippy::disallowed_methods, reason = "this crate exists to drive external programs")]
    pub fn command(&self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(program);
        command.current_dir(&self.root);
        let mut search_path = std::env::var_os("PATH").unwrap_or_default();
        search_path.extend([OsStr::new(":"), self.programs().as_os_str()]);
        command.env("PATH", search_path);
        for (name, _) in std::env::vars_os() {
            if ["CARGO_PKG_", "CARGO_MANIFEST_"]
                .iter()
                .any(|prefix| name.to_string_lossy().starts_with(prefix))
            {
                command.env_remove(name);
            }
        }
        command
    }

    /// The programs that the tests have installed. It is last in the `PATH` of [`Self::command`].
    pub fn programs(&self) -> PathBuf {
        self.target.join("bin")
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_does_not_inherit_package_variables() {
        assert!(std::env::var_os("CARGO_MANIFEST_DIR").is_some(), "run this test through cargo");
        let output = Workspace::here().unwrap().command("env").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        let has = |prefix| printed.lines().any(|line| line.starts_with(prefix));
        assert_eq!(["CARGO_MANIFEST_DIR=", "CARGO_PKG_NAME=", "PATH="].map(has), [false, false, true]);
    }
}
