//! Commands do what they announce, and rest on true facts. The steps are in `checks/fixtures/true-answers`.

use super::Context;
use super::data::servers;
use crate::steps;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    // Each VM requests a core.
    let config = format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 16\n", host.name());
    host.install_blixard_with(&context.binaries()?, &config)?;
    let (repository, _) = servers::sftp(host)?;
    host.write("/root/offsite.json", repository.to_string(), 0o644)?;
    steps::run(host, "checks/fixtures/true-answers", "")
}
