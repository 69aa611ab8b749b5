//! One host with default settings loses no data. The steps are in `checks/fixtures/safe-defaults`.

use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::steps;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "safe_defaults",
    shows: "a backup alone brings back a VM and its key, no VM starts empty beside its data, and a grown volume is rolled back",
    tier: Tier::Ci,
    area: Area::Data,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    steps::run(host, "checks/fixtures/safe-defaults", "all")
}
