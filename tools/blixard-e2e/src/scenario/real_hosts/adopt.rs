//! From microvm.nix's host module to Blixard and back, on real NixOS. `checks/harness/adopt` has the systems and the steps.

use crate::scenario::{Area, Context, Needs, Scenario, Tier};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "adopt_microvm_nix",
    shows: "a guest of microvm.nix moves to Blixard with its share and its image, gains a domain and backups, and moves back",
    tier: Tier::Long,
    area: Area::Install,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    Context::switch_program()?;
    let systems = context.build_nixos(&["adopt"])?;
    let host = context.nixos_cluster(&systems, &["adopt.host"])?.host(0)?;
    // Stands in for a binary cache.
    host.shell(&format!("nix-store --load-db < {}", systems.path("buildInputs")?))?;
    crate::steps::run(host, "checks/harness/adopt", systems.path("adopt.files")?)
}
