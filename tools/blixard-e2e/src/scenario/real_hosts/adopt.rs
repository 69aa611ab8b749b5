//! From microvm.nix's host module to Blixard and back, on real NixOS. `checks/harness/adopt` has the systems and the steps.

use crate::scenario::Context;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    Context::switch_program()?;
    let systems = context.build_nixos(&["adopt"])?;
    let host = context.nixos_cluster(&systems, &["adopt.host"])?.host(0)?;
    systems.load_build_inputs(host)?;
    crate::steps::run(host, "checks/harness/adopt", systems.path("adopt.files")?)
}
