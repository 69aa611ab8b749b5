//! Follows `docs/manual/tutorial.md` on a host that real NixOS generated.
//!
//! `checks/harness/tutorial.nix` extracts the page's files, and adapts the flake to a host without a network or KVM.

mod page;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use self::page::Step;
use super::Context;
use crate::host::Host;

const PAGE: &str = "docs/manual/tutorial.md";
/// A deployment boots three emulated guests.
const COMMAND_LIMIT: Duration = Duration::from_mins(30);
/// Each command has its own shell. This file carries the working directory to the next one.
const DIRECTORY_FILE: &str = "/run/tutorial-directory";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let path = context.workspace.root().join(PAGE);
    let text = std::fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
    let steps = page::steps(&text)?;

    let systems = context.build_nixos(&["tutorial"])?;
    let host = context.nixos_host(&systems, "tutorial.alpha")?;
    host.shell(&format!("echo /root > {DIRECTORY_FILE}"))?;
    host.await_success("blixard node list | grep -w ready")?;

    // A run takes long, so it reports every wrong output, not only the first.
    let mut differences = Vec::new();
    for step in steps {
        match step {
            Step::File { name } => {
                in_session(host, &format!("cat {}/{name} > {name}", systems.path("tutorial.files")?))?;
            }
            Step::Command { script, expected } => {
                println!("$ {script}");
                let output = in_session(host, script)?;
                print!("{output}");
                if let Some(line) = page::first_missing(&expected, &output) {
                    differences.push(format!("`{script}` did not print `{line}`:\n{output}"));
                }
            }
        }
    }
    ensure!(differences.is_empty(), "{PAGE} shows other output:\n{}", differences.join("\n"));
    Ok(())
}

/// Runs a script in the reader's working directory, and returns its standard output and error as a terminal shows them.
fn in_session(host: &Host, script: &str) -> anyhow::Result<String> {
    let script = format!("exec 2>&1; cd \"$(<{DIRECTORY_FILE})\"\n{script}\npwd > {DIRECTORY_FILE}");
    host.shell_within(COMMAND_LIMIT, &script)?.ok()
}
