//! Runs the type check and the lint of the NixOS test driver on the scripts of `checks/nixos`.

use std::path::Path;

use crate::scenario::Skipped;
use crate::{Workspace, process};

/// Checks scripts, given as pairs of a name and a text that starts with the driver's type hints.
pub(super) fn check(scripts: &[(&str, &str)], nixpkgs: &Path, workspace: &Workspace) -> anyhow::Result<()> {
    if scripts.is_empty() {
        return Ok(());
    }
    let (ty, ruff) = (linter("ty", workspace)?, linter("ruff", workspace)?);
    let dir = tempfile::tempdir()?;
    for (name, text) in scripts {
        std::fs::write(dir.path().join(format!("{name}.py")), text)?;
    }
    let dir = dir.path().display().to_string();
    let driver = nixpkgs.join("nixos/lib/test-driver/src").display().to_string();
    process::run(&[&ty, "check", "--project", &dir, "--extra-search-path", &driver, &dir])?;
    process::run(&[&ruff, "check", "--isolated", "--no-cache", "--select", "F", &dir]).map(drop)
}

/// Prefers the version that `.ci/install-linters` pins to the one on the `PATH`.
fn linter(name: &str, workspace: &Workspace) -> anyhow::Result<String> {
    let pinned = workspace.target().join("linters/bin").join(name).display().to_string();
    let found = [pinned, name.to_owned()].into_iter().find(|path| process::run(&[path, "--version"]).is_ok());
    found.ok_or_else(|| {
        let reason = format!("{name} is not installed; put it on the PATH or run .ci/install-linters");
        Skipped(format!("the evaluations passed, but the test scripts are not type-checked: {reason}")).into()
    })
}
