//! One host with default settings loses no data. The steps are in `checks/fixtures/safe-defaults`.

use crate::scenario::Context;
use crate::steps;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.node()?;
    steps::run(host, "checks/fixtures/safe-defaults", "all")
}
