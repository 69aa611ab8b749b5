//! Builds the documentation's site, and checks its links and their anchors.

use std::path::PathBuf;

use anyhow::Context as _;
use blixard_e2e::Workspace;

use super::linters;

/// Returns the site's first page.
pub(super) fn build(workspace: &Workspace) -> anyhow::Result<PathBuf> {
    let site = workspace.target().join("site");
    let path = site.display().to_string();
    if site.exists() {
        std::fs::remove_dir_all(&site).with_context(|| format!("cannot remove {path}"))?;
    }
    linters::run(workspace, "python3", &["docs/site/make_site.py", &path])?;
    // Links to other sites are not followed: their result does not depend on the commit.
    let options = ["--offline", "--include-fragments", "--no-progress", "--no-ignore", "--root-dir", &path];
    linters::run(workspace, "lychee", &[&options[..], &[&path]].concat())?;
    Ok(site.join("index.html"))
}
