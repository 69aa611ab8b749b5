//! Scenarios on single nodes whose steps are a shell script, in `checks/fixtures` or in `flakes/`.

use std::time::Duration;

use super::Context;
use super::data::servers;
use crate::host::{Binaries, Host};
use crate::{ingress, runners, steps};

const CONTRACT_STEPS: &str = "checks/fixtures/storage-contract";
const FILE_SYSTEMS: [&str; 3] = ["btrfs", "ext4", "xfs"];
const CONTRACT_PATHS: &str = r#"
[host]
image_directories = ["/tank/images"]
[host.shared_directories]
"/tank/share".writable = true
"/tank/inner".writable = true
"/srv/large/share".writable = true
"#;

/// Months of use in a few minutes.
pub(crate) fn churn(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.write("/root/flake/runner.nix", runners::FUNCTION, 0o644)?;
    steps::run(host, "checks/fixtures/churn", "all")
}

pub(crate) fn safe_defaults(context: &mut Context) -> anyhow::Result<()> {
    steps::run(&context.node()?, "checks/fixtures/safe-defaults", "all")
}

pub(crate) fn safe_updates(context: &mut Context) -> anyhow::Result<()> {
    steps::run(&context.node()?, "checks/fixtures/safe-updates", "all")
}

pub(crate) fn true_answers(context: &mut Context) -> anyhow::Result<()> {
    // Each VM requests a core.
    let host = &context.node_with("[host]\ncpu_overcommit = 16\n")?;
    let (repository, _) = servers::sftp(host)?;
    host.write("/root/offsite.json", repository.to_string(), 0o644)?;
    steps::run(host, "checks/fixtures/true-answers", "")
}

pub(crate) fn no_leaks(context: &mut Context) -> anyhow::Result<()> {
    run_no_leaks(&context.host()?, &context.binaries()?, "all")
}

/// Makes the host a cluster of its own, and runs the steps of this name there.
pub(super) fn run_no_leaks(host: &Host, binaries: &Binaries, name: &str) -> anyhow::Result<()> {
    ingress::install_guest(host)?;
    // Each VM requests a core.
    host.install_single_node(binaries, "[host]\ncpu_overcommit = 16\n")?;
    steps::run(host, "checks/fixtures/no-leaks", name)
}

/// Each host is a cluster of its own, on another file system.
pub(crate) fn storage_contract(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(FILE_SYSTEMS.len())?.hosts();
    for (host, file_system) in hosts.iter().zip(FILE_SYSTEMS) {
        steps::run(host, CONTRACT_STEPS, &format!("disks {file_system}"))?;
        host.install_blixard_with(&binaries, &format!("[node]\nname = \"n1\"{CONTRACT_PATHS}"))?;
        steps::run(host, CONTRACT_STEPS, &format!("contract {file_system}"))?;
    }
    Ok(())
}

pub(crate) fn generated_secrets(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard_with(&context.binaries()?, "")?;
    steps::run(host, "checks/fixtures/generated-secrets", "all")
}

pub(crate) fn real_flakes(context: &mut Context) -> anyhow::Result<()> {
    run_script(&context.node()?, include_str!("flakes/real_flakes.sh"), Duration::from_mins(10))
}

pub(crate) fn named_flake(context: &mut Context) -> anyhow::Result<()> {
    run_script(&context.node()?, include_str!("flakes/named_flake.sh"), Duration::from_mins(5))
}

fn run_script(host: &Host, script: &str, limit: Duration) -> anyhow::Result<()> {
    host.write("/root/scenario.sh", script, 0o755)?;
    host.run_within(limit, &["/root/scenario.sh"], &[])?.ok().map(drop)
}
