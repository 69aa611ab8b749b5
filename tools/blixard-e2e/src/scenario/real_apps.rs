//! Gitea with PostgreSQL, and ntfy, behind NixOS's own modules. `checks/harness/apps` has the systems and the steps.

use std::time::Duration;

use super::Context;
use crate::{conda, harness};

/// The functions of the script.
const STEPS: [&str; 10] = [
    "deploy",
    "add_data",
    "find_unkept_files",
    "grow",
    "fail_migration",
    "restore_on_new_cluster",
    "update",
    "restart",
    "restore",
    "roll_back",
];
const SCRIPT: &str = "/root/steps.sh";
/// A step boots emulated NixOS guests up to twice.
const STEP_LIMIT: Duration = Duration::from_mins(30);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let mut sources = context.nixos_sources()?;
    sources.inputs.push(("agenix", context.beside("BLIXARD_AGENIX", "ryantm/agenix")?));
    for (name, version) in [("gitea", "=1.25.5"), ("ntfy", "=2.21.0")] {
        sources.programs.push(conda::program(&context.workspace, name, version)?);
    }
    let systems = harness::build(&context.workspace, &sources, &["apps"])?;
    let script = context.workspace.root().join("checks/harness/apps/steps.sh");
    let host = context.nixos_host(&systems, "apps.host")?;
    host.shell(&format!("install -Dm644 {}/flake.nix -t /root/infra", systems.path("apps.flake")?))?;
    host.copy_in(&script, SCRIPT, 0o644)?;
    for step in STEPS {
        host.run_within(STEP_LIMIT, &["bash", SCRIPT, step], &[])?.ok()?;
    }
    Ok(())
}
