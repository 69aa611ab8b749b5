//! Updates without a reboot: on real NixOS, and with a fault at each step.

use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, init, join};
use crate::steps;

const STEPS: &str = "checks/harness/edit";

impl Context {
    /// Boots the host of a set of `checks/harness/edit`, which then has its flake and `/root/steps.sh`.
    pub fn editing_host(&mut self, set: &str) -> anyhow::Result<&Host> {
        Self::switch_program()?;
        self.host_with_flake(set, STEPS)
    }

    /// Boots the member `host` of a set of the harness, and passes the member `flake` to the step `prepare` in `dir`.
    pub fn host_with_flake(&mut self, set: &str, dir: &str) -> anyhow::Result<&Host> {
        let systems = self.build_nixos(&[set])?;
        let host = self.nixos_host(&systems, &format!("{set}.host"))?;
        steps::run(host, dir, &format!("prepare {}", systems.path(&format!("{set}.flake"))?))?;
        Ok(host)
    }
}

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let host = context.editing_host("edit")?;
    ["with_images", "with_shared_store"].iter().try_for_each(|step| steps::run(host, STEPS, step))
}

pub(crate) fn faults(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [server, other] = &context.hosts()?;
    let run = |names| steps::run(server, "checks/fixtures/switch-faults", names);
    for host in [server, other] {
        host.copy_in(&binaries.guest, "/usr/local/bin/blixard-guest", 0o755)?;
    }
    init(server, &binaries, Kind::AllRoles, "[storage]\nkeep_generations = 2\n")?;
    run("start interruptions failures restarts")?;
    join(other, &binaries, server, Kind::Host)?;
    await_ready(server, other)?;
    run("move")?;
    other.kill()?;
    run("failed_over with_data")
}
