//! The manual's recipe for OCI containers. `checks/harness/podman` has the systems and the steps.

use crate::scenario::Context;
use crate::steps;

const STEPS: &str = "checks/harness/podman";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    steps::run(context.host_with_flake("podman", STEPS)?, STEPS, "update")
}
