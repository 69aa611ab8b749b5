//! Single programs from conda-forge, for those that Debian lacks or has only in an old version.

use std::path::PathBuf;

use anyhow::Context as _;

use crate::{Workspace, process};

/// Returns the path of the program of the package `name`, which is installed at its first use. `version` is a constraint
/// such as `=1.2`. The program must need none of its package's other files.
pub fn program(workspace: &Workspace, name: &str, version: &str) -> anyhow::Result<PathBuf> {
    let program = workspace.programs().join(name);
    if !program.exists() {
        std::fs::create_dir_all(workspace.programs())?;
        let dir = tempfile::tempdir_in(workspace.target())?;
        let prefix = dir.path().join("prefix");
        let create = ["micromamba", "create", "--yes", "--quiet", "--channel", "conda-forge", "--prefix"];
        process::run(&[&create[..], &[&prefix.display().to_string(), &format!("{name}{version}")]].concat())
            .with_context(|| format!("cannot install {name} from conda-forge; install micromamba"))?;
        std::fs::rename(prefix.join("bin").join(name), &program)?;
    }
    Ok(program)
}
