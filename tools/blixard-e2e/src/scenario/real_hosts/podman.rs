//! The manual's recipe for OCI containers. `checks/harness/podman` has the systems and the steps.

use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::steps;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "real_podman",
    shows: "a container whose first HEALTHCHECK fails is deployed and updated, and keeps its volume",
    tier: Tier::Long,
    area: Area::Guest,
    needs: Needs::Blixard,
    run,
};

const STEPS: &str = "checks/harness/podman";

fn run(context: &mut Context) -> anyhow::Result<()> {
    steps::run(context.host_with_flake("podman", STEPS)?, STEPS, "update")
}
