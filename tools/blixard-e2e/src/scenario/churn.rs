//! Months of use in a few minutes. `checks/fixtures/churn` has the steps.

use super::{Area, Context, Needs, Scenario, Tier};
use crate::{runners, steps};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "churn",
    shows: "once its histories are full, a daemon that deploys, snapshots, renames and deletes ever new VMs stops growing",
    tier: Tier::Long,
    area: Area::Host,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = &context.host()?;
    host.install_blixard(&context.binaries()?)?;
    host.write("/root/flake/runner.nix", runners::FUNCTION, 0o644)?;
    steps::run(host, "checks/fixtures/churn", "all")
}
