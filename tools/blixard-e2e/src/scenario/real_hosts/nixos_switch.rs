//! The real `nixos-rebuild` and `switch-to-configuration`. `checks/harness/switch` has the systems and the steps.

use std::time::Duration;

use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Context::switch_program()?;
    let systems = context.build_nixos(&["switch"])?;
    let script = context.workspace.root().join("checks/harness/switch/steps.sh");
    let host = context.nixos_cluster(&systems, &["switch.host"])?.host(0)?;
    systems.load_build_inputs(host)?;
    host.copy_in(&script, "/root/steps.sh", 0o644)?;
    host.run_within(Duration::from_mins(20), &["bash", "steps.sh", systems.path("switch.inputs")?], &[])?
        .ok()
        .map(drop)
}
