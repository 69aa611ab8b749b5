//! A real guest with default settings keeps its data through updates. The steps are in `checks/fixtures/safe-updates`.

use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::steps;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "safe_updates",
    shows: "on ext4, a failed update returns its data without a copy; a volume grows as it fills; files in memory stop a deployment",
    tier: Tier::Ci,
    area: Area::Data,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    steps::run(host, "checks/fixtures/safe-updates", "all")
}
