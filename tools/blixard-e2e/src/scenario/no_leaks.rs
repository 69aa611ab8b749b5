//! Default settings leak nothing. The steps are in `checks/fixtures/no-leaks`.

use super::Context;
use crate::host::{Binaries, Host};
use crate::{ingress, steps};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    run_steps(&context.host()?, &context.binaries()?, "all")
}

/// Makes the host a cluster of its own, and runs the steps of this name there.
pub(super) fn run_steps(host: &Host, binaries: &Binaries, name: &str) -> anyhow::Result<()> {
    ingress::install_guest(host)?;
    // Each VM requests a core.
    host.install_blixard_with(
        binaries,
        &format!("[node]\nname = \"{}\"\n[host]\ncpu_overcommit = 16\n", host.name()),
    )?;
    steps::run(host, "checks/fixtures/no-leaks", name)
}
