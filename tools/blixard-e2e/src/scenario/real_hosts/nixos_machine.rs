//! A node that is a whole NixOS machine under QEMU. `checks/harness/machine` has the systems and the steps.

use crate::scenario::{Area, Context, Needs, Scenario, Tier};
use crate::steps;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "nixos_machine",
    shows: "a NixOS machine with udev, dhcpcd and Docker runs a NixOS guest under KVM, survives a wrong clock, and reboots",
    tier: Tier::Long,
    area: Area::Host,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let systems = context.build_nixos(&["machine"])?;
    let emulator = context.nixos_cluster(&systems, &["machine.host"])?.host(0)?;
    steps::run(emulator, "checks/harness/machine", "all")
}
