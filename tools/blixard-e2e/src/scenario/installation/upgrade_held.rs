//! A single node is upgraded with `cluster.hold_version`, used, rolled back, and upgraded again.

use anyhow::ensure;

use crate::host::Host;
use crate::ingress;
use crate::release::{self, Release, version_11};
use crate::runners::{self, Runner};
use crate::scenario::Context;

const VOLUME: &str = r#"volumes = [ { name = "data"; image = "data.img"; sizeMib = 8; } ];"#;
const GUARD: &str = r#"allowClients = [ "192.0.2.0/24" ];"#;
const REPOSITORY: &str =
    r#"backupRepositories.default.local = { url = "/srv/backups"; secret = "restic"; };"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let release = Release::build(&context.workspace, release::FIFTH)?;
    let binaries = context.binaries()?;
    let host = context.test_cluster(1)?.host(0)?;
    let version = release.machine_version();
    let settings = version_11::SETTINGS;
    let policy = version_11::POLICY;
    let upgrade = |config: &str| {
        host.shell("systemctl stop blixardd")?;
        host.install_blixard_with(&binaries, config)
    };
    let guest_pid = || host.shell("systemctl show -P MainPID blixard-vm-default-old-run");

    version_11::prepare_host(host)?;
    host.place_guest_agent(&binaries)?;
    release.install(host, settings)?;
    host.shell("echo password | blixard secret set restic")?;
    ingress::apply(
        host,
        &format!(r#"{REPOSITORY}{policy} tenants.default.allow.domains = [ "wiki.test" ];"#),
    )?;
    runners::deploy(host, &[Runner::sleeper("old").with_spec(VOLUME)])?;
    version_11::set_up(host)?;
    runners::deploy(host, &[Runner::sleeper("wiki").with_spec(&site(GUARD))])?;
    let original_pid = guest_pid()?;

    upgrade(&format!("{settings}[cluster]\nhold_version = {version}\n"))?;
    host.await_success(&format!("journalctl --unit blixardd | grep 'the upgrade is held.*{version}'"))?;
    let flake = runners::write(host, &[Runner::sleeper("new").with_spec(VOLUME)])?;
    host.run_ok(&["blixard", "deploy", "--take-over", "--start-empty", flake])?;
    let unguarded = runners::write(host, &[Runner::sleeper("wiki").with_spec(&site(""))])?;
    host.shell(&format!("blixard plan {unguarded} | grep 'loses its guard'"))?;
    host.shell("blixard vm stop new; blixard snapshot create new first")?;
    host.shell("blixard snapshot restore new first --confirm")?;
    version_11::redeploy(host)?;
    host.run_ok(&["blixard", "deploy", "--start-empty", flake_with_verification(host)?])?;

    host.shell("systemctl stop blixardd")?;
    release.install(host, settings)?;
    host.shell("blixard snapshot restore new first --confirm; blixard vm start new")?;
    version_11::redeploy(host)?;

    upgrade(settings)?;
    host.await_success("blixard vm list | grep -Ec '/(old|new) +healthy' | grep 2")?;
    host.run_ok(&["blixard", "deploy", "--start-empty", flake_with_verification(host)?])?;
    version_11::use_after_upgrade(host)?;
    check_guard_is_restored(host)?;
    ensure!(guest_pid()? == original_pid, "the guest was restarted");
    Ok(())
}

fn site(port: &str) -> String {
    format!(
        r#"identity = {{ }}; network = {{ }}; ports.http = {{ port = 80; domains = [ "wiki.test" ]; {port} }};"#
    )
}

/// A rollback to the release's generation restores its guard.
fn check_guard_is_restored(host: &Host) -> anyhow::Result<()> {
    runners::deploy(host, &[Runner::sleeper("wiki").with_spec(&site(""))])?;
    host.await_success("blixard ingress list | grep 'wiki.test.* all'")?;
    host.shell("blixard rollback /root/runners; blixard ingress list | grep 'wiki.test.* listed'").map(drop)
}

/// Writes a flake that sets `backup.verify`, and returns its path.
fn flake_with_verification(host: &Host) -> anyhow::Result<&'static str> {
    let spec =
        format!(r#"{VOLUME} backup = {{ to = "local"; schedule = null; verify.cron = "0 0 29 2 *"; }};"#);
    runners::write(host, &[Runner::sleeper("verified").with_spec(&spec)])
}
