//! Months of use in a few minutes. `checks/fixtures/churn` has the steps.

use super::Context;
use crate::{runners, steps};

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    host.write("/root/flake/runner.nix", runners::FUNCTION, 0o644)?;
    steps::run(host, "checks/fixtures/churn", "all")
}
