//! Scenarios on hosts that real NixOS generates. A directory of `checks/harness` has the systems and the steps of each.

use std::time::Duration;

use crate::scenario::Context;
use crate::steps;

const PODMAN_STEPS: &str = "checks/harness/podman";

/// From microvm.nix's host module to Blixard and back.
pub(crate) fn adopt_microvm_nix(context: &mut Context) -> anyhow::Result<()> {
    Context::switch_program()?;
    let systems = context.build_nixos(&["adopt"])?;
    let host = context.nixos_host(&systems, "adopt.host")?;
    steps::run(host, "checks/harness/adopt", systems.path("adopt.files")?)
}

/// A node that is a whole NixOS machine under QEMU.
pub(crate) fn nixos_machine(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["machine"])?;
    let emulator = context.nixos_cluster(&systems, &["machine.host"])?.host(0)?;
    steps::run(emulator, "checks/harness/machine", "all")
}

/// The real `nixos-rebuild` and `switch-to-configuration`.
pub(crate) fn nixos_switch(context: &mut Context) -> anyhow::Result<()> {
    Context::switch_program()?;
    let systems = context.build_nixos(&["switch"])?;
    let script = context.workspace.root().join("checks/harness/switch/steps.sh");
    let host = context.nixos_host(&systems, "switch.host")?;
    host.copy_in(&script, "/root/steps.sh", 0o644)?;
    host.run_within(Duration::from_mins(20), &["bash", "steps.sh", systems.path("switch.inputs")?], &[])?
        .ok()
        .map(drop)
}

/// The manual's recipe for OCI containers.
pub(crate) fn real_podman(context: &mut Context) -> anyhow::Result<()> {
    steps::run(context.host_with_flake("podman", PODMAN_STEPS)?, PODMAN_STEPS, "update")
}
