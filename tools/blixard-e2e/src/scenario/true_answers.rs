//! Commands do what they announce, and rest on true facts. The steps are in `checks/fixtures/true-answers`.

use super::Context;
use super::data::servers;
use crate::steps;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    // Each VM requests a core.
    let host = &context.node_with("[host]\ncpu_overcommit = 16\n")?;
    let (repository, _) = servers::sftp(host)?;
    host.write("/root/offsite.json", repository.to_string(), 0o644)?;
    steps::run(host, "checks/fixtures/true-answers", "")
}
