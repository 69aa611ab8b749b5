//! A node that is a whole NixOS machine under QEMU. `checks/harness/machine` has the systems and the steps.

use crate::scenario::Context;
use crate::steps;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["machine"])?;
    let emulator = context.nixos_cluster(&systems, &["machine.host"])?.host(0)?;
    steps::run(emulator, "checks/harness/machine", "all")
}
