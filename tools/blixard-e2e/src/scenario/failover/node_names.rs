//! A host edits its own configuration to take a name and a label that the policy uses.

use anyhow::ensure;

use super::super::cluster::{Kind, bootstrap_config, join};
use crate::host::Host;
use crate::scenario::Context;

const FLAKE: &str = r#"{ outputs = _: { blixard.cluster = {
  users.alice = { admin = true; logins = [ "root@office" ]; };
  nodes.n1.labels.zone = "safe";
}; }; }"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let hosts = context.test_cluster(2)?.hosts().to_vec();
    let [server, host] = hosts.as_slice() else { anyhow::bail!("expected two hosts") };
    server.install_blixard_with(&binaries, &bootstrap_config(server, Kind::AllRoles))?;
    server.run_ok(&["blixard", "cluster", "init"])?;
    join(host, &binaries, server, Kind::Host)?;
    server.shell("mkdir /root/policy")?;
    server.write("/root/policy/flake.nix", FLAKE, 0o644)?;
    server.run_ok(&["blixard", "cluster", "apply", "/root/policy"])?;

    let edit = r#"s/^name = .*/name = "office"\nlabels = { zone = "safe", disk = "ssd" }/"#;
    host.shell(&format!("sed -i '{edit}' /etc/blixard/blixardd.toml && systemctl restart blixardd"))?;
    host.await_success("journalctl -u blixardd | grep 'blixard node rename n2 office'")?;
    server.await_success("blixard node list -q -l disk=ssd | grep -x n2")?;
    ensure!(!is_alice(host)?, "the host became an admin by itself");
    let safe = server.run_ok(&["blixard", "node", "list", "-q", "-l", "zone=safe"])?;
    ensure!(safe == "n1\n", "in the zone: {safe}");

    server.run_ok(&["blixard", "node", "rename", "n2", "office"])?;
    ensure!(is_alice(host)?, "the approved name has no login");
    Ok(())
}

fn is_alice(host: &Host) -> anyhow::Result<bool> {
    Ok(host.await_success("blixard whoami")?.contains("alice"))
}
