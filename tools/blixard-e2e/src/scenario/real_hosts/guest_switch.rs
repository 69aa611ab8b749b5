//! Updates without a reboot: on real NixOS, and with a fault at each step.

use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, bootstrap_config, config, token};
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
        let host = self.nixos_cluster(&systems, &[&format!("{set}.host")])?.host(0)?;
        // Stands in for a binary cache.
        host.shell(&format!("nix-store --load-db < {}", systems.path("buildInputs")?))?;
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
    let test_cluster = context.test_cluster(2)?;
    let (server, other) = (test_cluster.host(0)?, test_cluster.host(1)?);
    let run = |names| steps::run(server, "checks/fixtures/switch-faults", names);
    for host in [server, other] {
        host.copy_in(&binaries.guest, "/usr/local/bin/blixard-guest", 0o755)?;
    }
    server.install_blixard_with(
        &binaries,
        &(bootstrap_config(server, Kind::AllRoles) + "[storage]\nkeep_generations = 2\n"),
    )?;
    server.shell("blixard cluster init")?;
    run("start interruptions failures restarts")?;
    other.write("/etc/blixard/join", token(server, &["--role", "host"])?, 0o600)?;
    other.install_blixard_with(&binaries, &config(other, Kind::Host))?;
    super::await_ready(server, other)?;
    run("move")?;
    other.kill()?;
    run("failed_over with_data")
}
