//! A cluster of real daemons that accept API tokens over TLS.

use anyhow::Context as _;
use blixard_e2e::host::{Binaries, Host};
use serde_json::Value;

pub(crate) fn form_cluster(servers: &[Host], binaries: &Binaries) -> anyhow::Result<()> {
    let (first, others) = servers.split_first().context("no servers")?;
    let config = |host: &Host| {
        format!(
            "[node]\nname = \"{name}\"\n[api]\nlisten = \"{address}:7443\"\n\
             [cluster]\nlisten = \"{address}:7440\"\nadvertise = \"{address}:7440\"\n",
            name = host.name(),
            address = host.address(),
        )
    };
    first.install_blixard_with(binaries, &config(first))?;
    first.run_ok(&["blixard", "cluster", "init"])?;
    for host in others {
        let token = first.run_ok(&["blixard", "cluster", "token", "create"])?;
        host.write("/etc/blixard/join", token.trim(), 0o600)?;
        host.install_blixard_with(binaries, &(config(host) + "join_file = \"/etc/blixard/join\"\n"))?;
    }
    first.await_success(&format!("[ $(blixard node list | grep -cw ready) = {} ]", servers.len()))?;
    Ok(())
}

pub(crate) fn leader_address(servers: &[Host]) -> anyhow::Result<String> {
    let status = cluster_status(servers.first().context("no servers")?)?;
    let leader =
        servers.iter().find(|host| status.get("leader").and_then(Value::as_str) == Some(host.name()));
    Ok(format!("{}:7443", leader.context("the cluster has no leader")?.address()))
}

pub(crate) fn cluster_status(host: &Host) -> anyhow::Result<Value> {
    Ok(serde_json::from_str(&host.run_ok(&["blixard", "cluster", "status", "-o", "json"])?)?)
}
