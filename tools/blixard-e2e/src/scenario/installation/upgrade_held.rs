//! A single node is upgraded with `cluster.hold_version`, used, rolled back, and upgraded again.

use crate::release::{COMMITS, Release};
use crate::runners::{self, Runner};
use crate::scenario::{Area, Context, Needs, Scenario, Tier};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "upgrade_held",
    shows: "the previous release opens the data of a held upgrade, and the guest never restarts",
    tier: Tier::Long,
    area: Area::Install,
    needs: Needs::Blixard,
    run,
};

fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let release = Release::build(&context.workspace, COMMITS[0])?;
    let host = context.test_cluster(1)?.host(0)?;
    let spec = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ];"#;
    let deploy = |name| {
        let flake = runners::write(host, &[Runner { name, build: "", script: "exec sleep infinity", spec }])?;
        host.shell(&format!("blixard deploy {flake}"))
    };
    let upgrade = |config| {
        host.shell("systemctl stop blixardd")?;
        host.install_blixard_with(&binaries, config)
    };
    let guest = || host.shell("systemctl show -P MainPID blixard-vm-default-old-run");
    release.install(host, "")?;
    deploy("old")?;
    let before = guest()?;

    upgrade("[cluster]\nhold_version = 10\n")?;
    deploy("new")?;
    host.shell("blixard vm stop new; blixard snapshot create new first")?;
    host.shell("blixard snapshot restore new first --confirm")?;
    let newer_command = "(blixard volume choose old --current 2>&1 || true)";
    host.shell(&format!("{newer_command} | grep hold_version"))?;

    host.shell("systemctl stop blixardd")?;
    release.install(host, "")?;
    host.shell("blixard snapshot restore new first --confirm; blixard vm start new")?;

    upgrade("")?;
    host.await_success(&format!(
        "blixard vm list | grep -c healthy | grep 2 && ! {newer_command} | grep hold_version"
    ))?;
    anyhow::ensure!(guest()? == before, "the guest was restarted");
    Ok(())
}
