//! Runs the steps of a scenario that are functions of a shell script.

use std::time::Duration;

use crate::Workspace;
use crate::host::Host;

pub(crate) fn install_library(host: &Host) -> anyhow::Result<()> {
    host.copy_in(&Workspace::here()?.root().join("tools/blixard-e2e/src/steps/lib.sh"), "/root/lib.sh", 0o644)
}

/// Copies a directory of the repository to /root, and runs its `steps.sh` with these words.
#[expect(clippy::print_stdout, reason = "figures go to the scenario's log")]
pub fn run(host: &Host, dir: &str, words: &str) -> anyhow::Result<()> {
    install_library(host)?;
    for entry in std::fs::read_dir(Workspace::here()?.root().join(dir))? {
        let entry = entry?;
        host.copy_in(&entry.path(), &format!("/root/{}", entry.file_name().display()), 0o644)?;
    }
    let argv: Vec<_> = ["bash", "/root/steps.sh"].into_iter().chain(words.split(' ')).collect();
    let printed = host.run_within(Duration::from_hours(1), &argv, &[])?.ok()?;
    printed.lines().filter(|line| line.starts_with("figure: ")).for_each(|line| println!("{line}"));
    Ok(())
}
