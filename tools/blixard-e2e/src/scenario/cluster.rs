//! Shared helpers for multi-node scenarios: creating a cluster and querying its servers.

pub(super) mod all_killed_under_load;
pub(super) mod ca_rotation;
pub(super) mod cluster_join;
pub(super) mod key_rotation;
pub(super) mod leaderless_sessions;
pub(super) mod minority_partition;
pub(super) mod server_disk_full;
pub(super) mod stalled_sessions;
pub(super) mod three_node_cluster;
mod writers;

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::Context;
use crate::host::{Binaries, Host};
use crate::wait::{self, Seen};

/// A generous timeout for a busy machine.
pub(super) const LIMIT: Duration = Duration::from_mins(2);

/// The roles of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Server, host and builder.
    AllRoles,
    /// Server only.
    Witness,
    /// Server and builder.
    Builds,
    /// Server and host.
    Runs,
    /// Host only.
    Host,
}

/// The configuration of a node of a cluster.
pub(super) fn config(host: &Host, kind: Kind) -> String {
    let roles = match kind {
        Kind::AllRoles => r#"["server", "host", "builder"]"#,
        Kind::Witness => r#"["server"]"#,
        Kind::Builds => r#"["server", "builder"]"#,
        Kind::Runs => r#"["server", "host"]"#,
        Kind::Host => r#"["host"]"#,
    };
    format!(
        "[node]\nname = \"{name}\"\nroles = {roles}\n[cluster]\nlisten = \"{address}:7440\"\n\
         advertise = \"{address}:7440\"\njoin_file = \"/etc/blixard/join\"\n",
        name = host.name(),
        address = host.address(),
    )
}

/// The bootstrap node needs no join token.
pub(super) fn bootstrap_config(host: &Host, kind: Kind) -> String {
    config(host, kind).replace("join_file = \"/etc/blixard/join\"\n", "")
}

/// Creates a join token.
pub(super) fn token(server: &Host, arguments: &[&str]) -> anyhow::Result<String> {
    let argv = [&["blixard", "cluster", "token", "create"], arguments].concat();
    Ok(server.run_ok(&argv)?.trim().to_owned())
}

/// Installs Blixard on a machine, and creates a cluster there. `settings` are further tables of its configuration.
pub fn init(host: &Host, binaries: &Binaries, kind: Kind, settings: &str) -> anyhow::Result<()> {
    host.install_blixard_with(binaries, &(bootstrap_config(host, kind) + settings))?;
    host.run_ok(&["blixard", "cluster", "init"]).map(drop)
}

/// Installs Blixard on a machine and joins it to the cluster.
pub(super) fn join(host: &Host, binaries: &Binaries, server: &Host, kind: Kind) -> anyhow::Result<()> {
    join_with(host, binaries, server, kind, "")
}

/// Joins a machine to the cluster, with further tables of its configuration.
pub fn join_with(
    host: &Host,
    binaries: &Binaries,
    server: &Host,
    kind: Kind,
    settings: &str,
) -> anyhow::Result<()> {
    let allowed: &[&str] = if kind == Kind::Host { &["--role", "host"] } else { &[] };
    host.write("/etc/blixard/join", token(server, allowed)?, 0o600)?;
    host.install_blixard_with(binaries, &(config(host, kind) + settings))
}

/// Boots a cluster with a node of each kind. The first creates it. If three are servers, waits until they vote.
pub(super) fn start_cluster<const COUNT: usize>(
    context: &mut Context,
    kinds: [Kind; COUNT],
) -> anyhow::Result<[Host; COUNT]> {
    start_cluster_with(context, kinds, "")
}

/// Like [`start_cluster`], with further tables of each node's configuration.
pub(super) fn start_cluster_with<const COUNT: usize>(
    context: &mut Context,
    kinds: [Kind; COUNT],
    settings: &str,
) -> anyhow::Result<[Host; COUNT]> {
    let binaries = context.binaries()?;
    let hosts = context.hosts::<COUNT>()?;
    let nodes: Vec<_> = hosts.iter().zip(kinds).collect();
    form(&binaries, &nodes, settings)?;
    Ok(hosts)
}

/// Like [`start_cluster_with`], on machines that have already booted.
pub(super) fn form(binaries: &Binaries, nodes: &[(&Host, Kind)], settings: &str) -> anyhow::Result<()> {
    let (&(first, kind), others) = nodes.split_first().context("no hosts")?;
    init(first, binaries, kind, settings)?;
    for &(host, kind) in others {
        join_with(host, binaries, first, kind, settings)?;
    }
    if nodes.iter().filter(|(_, kind)| *kind != Kind::Host).count() == 3 {
        await_voters(first, 3)?;
    }
    Ok(())
}

/// Waits until a host accepts VMs. Its daemon responds and votes earlier than that.
pub fn await_ready(queried: &Host, host: &Host) -> anyhow::Result<()> {
    queried.await_success(&format!("blixard node list | grep -w {} | grep -w ready", host.name())).map(drop)
}

/// Waits until exactly `count` nodes are ready.
pub fn await_ready_count(queried: &Host, count: usize) -> anyhow::Result<()> {
    queried.await_success(&format!("[ $(blixard node list | grep -cw ready) = {count} ]")).map(drop)
}

/// Waits until the first of several hosts has confirmed a lease deadline. Until then, the other hosts are ready but get
/// no VMs, so replicas would not spread. Only the journal of the node that leads at that time shows it.
pub(super) fn await_spreading(nodes: &[Host]) -> anyhow::Result<()> {
    wait::until("the first host to confirm a lease deadline", Duration::from_mins(2), || {
        for node in nodes {
            if node.journal("blixardd")?.contains("FenceArmed") {
                return Ok(Seen::Done(()));
            }
        }
        Ok(Seen::Instead("no journal has `FenceArmed`".to_owned()))
    })
}

/// Gives a single node a second host.
pub fn grow(first: &Host, second: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    first.write("/etc/blixard/blixardd.toml", bootstrap_config(first, Kind::AllRoles), 0o644)?;
    first.shell("systemctl restart blixardd; blixard cluster init")?;
    join(second, binaries, first, Kind::Host)?;
    await_ready(first, second)?;
    first.await_success("blixard network check").map(drop)
}

/// Creates a cluster of three voters. The first has every role, and the others are only servers.
fn three(context: &mut Context) -> anyhow::Result<[Host; 3]> {
    start_cluster(context, [Kind::AllRoles, Kind::Witness, Kind::Witness])
}

/// The configuration of a server's listener for API tokens.
pub(super) const API_LISTENER: &str = "[api]\nlisten = \"0.0.0.0:7443\"\n";

/// Returns the output of `cluster status -o json`.
pub(super) fn cluster_status(host: &Host, arguments: &[&str]) -> anyhow::Result<Value> {
    host.json(&format!("cluster status {}", arguments.join(" ")))
}

/// The members that a server knows.
pub(super) fn members(status: &Value) -> Vec<Value> {
    status.get("members").and_then(Value::as_array).cloned().unwrap_or_default()
}

pub(super) fn text<'a>(object: &'a Value, name: &str) -> &'a str {
    object.get(name).and_then(Value::as_str).unwrap_or_default()
}

/// Waits until a server sees a leader and `count` reachable voters.
pub(super) fn await_voters(host: &Host, count: usize) -> anyhow::Result<()> {
    wait::until(&format!("{count} reachable voters"), LIMIT, || {
        // A daemon that was just started may not listen yet.
        let status = match cluster_status(host, &[]) {
            Ok(status) => status,
            Err(error) => return Ok(Seen::Instead(format!("{error:#}"))),
        };
        let votes = |member: &&Value| {
            ["leader", "voter"].contains(&text(member, "role")) && text(member, "unreachable").is_empty()
        };
        let voters = members(&status).iter().filter(votes).count();
        let led = status.get("leader").is_some_and(Value::is_string);
        Ok(if voters == count && led { Seen::Done(()) } else { Seen::Instead(status.to_string()) })
    })
}

/// Returns the leader, according to `queried`.
pub(super) fn leader<'a>(hosts: &'a [Host], queried: &Host) -> anyhow::Result<&'a Host> {
    let name = wait::until("a leader", LIMIT, || {
        let status = cluster_status(queried, &[])?;
        let leads = members(&status).into_iter().find(|member| text(member, "role") == "leader");
        Ok(match leads {
            Some(member) => Seen::Done(text(&member, "node").to_owned()),
            None => Seen::Instead(status.to_string()),
        })
    })?;
    hosts
        .iter()
        .find(|host| host.name() == name)
        .with_context(|| format!("the leader {name} is not a test host"))
}

/// Waits for a server that reports itself as leader in a term after `before`. Returns it and the term.
fn leadership_after(hosts: &[Host], before: u64) -> anyhow::Result<(&Host, u64)> {
    wait::until(&format!("a leader after term {before}"), LIMIT, || {
        let leading = hosts.iter().find_map(|host| {
            let status = cluster_status(host, &[]).ok()?;
            let term = status.get("term")?.as_u64()?;
            (text(&status, "leader") == host.name() && term > before).then_some((host, term))
        });
        Ok(leading.map_or_else(|| Seen::Instead("none".to_owned()), Seen::Done))
    })
}

/// Waits until all servers have the same applied index and state digest, and returns the digest.
pub(super) fn await_equal_states(hosts: &[Host]) -> anyhow::Result<String> {
    let first = hosts.first().context("no hosts")?;
    wait::until("all servers to have the same state", LIMIT, || {
        let status = cluster_status(first, &["--digest"])?;
        let states: Vec<(String, String)> = members(&status)
            .iter()
            .map(|member| {
                let applied = member.get("appliedIndex").unwrap_or(&Value::Null).to_string();
                (applied, text(member, "digest").to_owned())
            })
            .collect();
        let same = states.windows(2).all(|pair| matches!(pair, [one, other] if one == other));
        let whole = states.len() == hosts.len() && states.iter().all(|(_, digest)| !digest.is_empty());
        Ok(match states.first() {
            Some((_, digest)) if same && whole => Seen::Done(digest.clone()),
            _ => Seen::Instead(format!("{states:?}")),
        })
    })
}

/// Checks that a command fails with exactly one "no quorum" error and exit code 3.
pub(super) fn check_no_quorum(host: &Host, argv: &[&str]) -> anyhow::Result<()> {
    check_unavailable(host, argv, "no quorum").map(drop)
}

/// Checks that a command fails with exit code 3 and exactly one error, which names the `cause`. Returns the error.
pub(super) fn check_unavailable(host: &Host, argv: &[&str], cause: &str) -> anyhow::Result<String> {
    let output = host.run(argv)?;
    let (code, all) = (output.status.code(), output.unexpected("should have been rejected"));
    let stderr = output.refused()?;
    ensure!(stderr.contains(cause), "{all}");
    ensure!(code == Some(3), "{code:?}: {all}");
    let errors = stderr.lines().filter(|line| line.starts_with("error")).count();
    ensure!(errors == 1, "{errors} errors: {all}");
    Ok(stderr)
}
