//! A real guest with default settings keeps its data through updates. The steps are in `checks/fixtures/safe-updates`.

use crate::scenario::Context;
use crate::steps;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    steps::run(host, "checks/fixtures/safe-updates", "all")
}
