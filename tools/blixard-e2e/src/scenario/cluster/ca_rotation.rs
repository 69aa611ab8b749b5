//! Rotating the certificate authority (CA) locks out a removed server, and disturbs no VM.

use anyhow::{Context as _, ensure};

use super::{Kind, LIMIT, await_voters, cluster_status, join, leadership_after, start_cluster, text, token};
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::failover::lease_of;
use crate::scenario::guest::Guest;
use crate::wait::{self, Seen};

const CA_CERTIFICATE: &str = "/var/lib/blixard/pki/ca.crt";
/// Leaves out the keys that a server's removal has rotated too, and the index of the node's admission.
const LIST_FILES: &str = "cd /var/lib/blixard/pki && GLOBIGNORE='cluster-*.key:admission' && echo *";

/// Shell conditions for when to kill the leader. Right after the start of a rotation, only the leader has the new CA key.
const AFTER_START: &str = "true";
/// In step 2 of a rotation, some nodes have a certificate from the new CA and others do not.
const AFTER_NEW_CERTIFICATE: &str = r#"[ "$(cksum node.pem)" != "$old" ]"#;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second, removed, host] =
        &start_cluster(context, [Kind::Builds, Kind::Witness, Kind::Witness, Kind::Host])?;

    fixture::deploy(first, Fixture::Sleepers(1))?;
    let before = vm_and_lease(host)?;
    let old_authority = authority(first)?;

    host.run(&["blixard", "cluster", "rotate-ca"])?.refused_with("only root on a server")?;
    removed.run_ok(&["systemctl", "stop", "blixardd"])?;
    // The stopped server may have been the leader.
    await_voters(first, 2)?;
    let waits = format!("has not finished: step 1 of 3: waiting for {} to trust", removed.name());
    let rotate = ["blixard", "cluster", "rotate-ca", "--timeout", "2s"];
    wait::for_text(&waits, LIMIT, || second.run(&rotate)?.refused())?;
    removed.run_ok(&["systemctl", "start", "--no-block", "blixardd"])?;
    await_voters(first, 3)?;
    await_new_authority(first, &old_authority)?;

    let old_authority = authority(first)?;
    let printed = first.shell(&format!("blixard node remove {} 2>&1", removed.name()))?;
    ensure!(printed.contains("rotated the keys that") && authority(first)? != old_authority, "{printed}");
    removed.run_ok(&["systemctl", "stop", "blixardd"])?;
    token(first, &[])?;
    let daemons = daemon_pids(&[first, second, host])?;
    second.run_ok(&["blixard", "cluster", "rotate-ca"])?;
    ensure!(daemon_pids(&[first, second, host])? == daemons, "a daemon was restarted");
    ensure!(first.run_ok(&["blixard", "-q", "cluster", "token", "list"])?.is_empty(), "a token is left");
    only_new_keys_are_stored(&[first, second], host, removed)?;
    old_certificate_is_rejected(&[first, second], removed)?;

    removed.shell("systemctl stop blixardd; mv /var/lib/blixard /var/lib/blixard.was")?;
    join(removed, &binaries, second, Kind::Witness)?;
    await_voters(first, 3)?;
    let servers = [first.clone(), second.clone(), removed.clone()];
    for moment in [AFTER_START, AFTER_NEW_CERTIFICATE] {
        rotation_survives_killed_leader(&servers, moment)?;
    }
    for node in [second, host] {
        node.run_ok(&["systemctl", "restart", "blixardd"])?;
        await_voters(node, 3)?;
    }
    ensure!(vm_and_lease(host)? == before, "the VM was restarted or its lease expired: {before:?}");
    Ok(())
}

/// Starts a rotation on the leader, and kills its daemon once the shell condition `moment` holds. systemd restarts the
/// daemon, and the rotation must finish without another command.
fn rotation_survives_killed_leader(servers: &[Host], moment: &str) -> anyhow::Result<()> {
    let (leader, term) = leadership_after(servers, 0)?;
    let old_authority = authority(leader)?;
    // The directory `rotation` exists only while this node's part in a rotation is unfinished.
    leader.shell(&format!(
        "cd /var/lib/blixard/pki; old=$(cksum node.pem)
         pid=$(systemctl show --value --property=MainPID blixardd); [ $pid -gt 0 ]
         blixard cluster rotate-ca --no-wait
         for _ in $(seq 3000); do if {moment}; then break; fi; sleep 0.01; done
         {moment}; kill -KILL $pid; test -d rotation"
    ))?;
    let (successor, _) = leadership_after(servers, term)?;
    await_new_authority(successor, &old_authority)?;
    await_voters(leader, 3)?;
    let stored = |server: &Host| server.shell(&format!("{LIST_FILES} && sha256sum ca.crt ca.key"));
    let expected = stored(leader)?;
    ensure!(expected.starts_with("ca.crt ca.key node.pem\n"), "{expected}");
    for server in servers {
        ensure!(stored(server)? == expected, "{} has other CA files than {}", server.name(), leader.name());
    }
    Ok(())
}

fn authority(server: &Host) -> anyhow::Result<String> {
    Ok(text(&cluster_status(server, &[])?, "authority").to_owned())
}

/// Waits until a rotation finishes without a running command.
fn await_new_authority(server: &Host, old: &str) -> anyhow::Result<()> {
    wait::until("the rotation to finish", LIMIT, || {
        let now = authority(server)?;
        Ok(if now == old { Seen::Instead(now) } else { Seen::Done(()) })
    })
}

/// Returns the VM's PID and the ID of the host's lease.
fn vm_and_lease(host: &Host) -> anyhow::Result<(u32, String)> {
    let vm = Guest { host, name: "sleeper-1" };
    vm.await_status("healthy")?;
    let lease = lease_of(host)?;
    let pid = host.main_pid("blixard-vm-*-run.service")?;
    let pid = pid.parse().ok().filter(|&pid| pid != 0).context("the VM has no process")?;
    Ok((pid, lease))
}

fn daemon_pids(nodes: &[&Host]) -> anyhow::Result<Vec<String>> {
    nodes.iter().map(|node| node.main_pid("blixardd")).collect()
}

fn only_new_keys_are_stored(servers: &[&Host], host: &Host, removed: &Host) -> anyhow::Result<()> {
    let files = |node: &Host| node.shell(LIST_FILES);
    let key = |node: &Host| node.shell("sha256sum /var/lib/blixard/pki/ca.key");
    ensure!(files(host)?.trim() == "ca.crt node.pem", "{}", files(host)?);
    for server in servers {
        ensure!(files(server)?.trim() == "ca.crt ca.key node.pem", "{}", files(server)?);
        ensure!(key(server)? != key(removed)?, "{} still has the old CA key", server.name());
    }
    Ok(())
}

/// Starts the removed server from its data directory. It is given the new CA certificate, which is public, so that it
/// does not end the handshake itself.
fn old_certificate_is_rejected(servers: &[&Host], removed: &Host) -> anyhow::Result<()> {
    let root = servers.first().context("no servers")?.run_ok(&["cat", CA_CERTIFICATE])?;
    removed.run_ok(&["mkdir", "/var/lib/blixard/pki/rotation"])?;
    removed.write("/var/lib/blixard/pki/rotation/new.crt", root, 0o600)?;
    removed.run_ok(&["systemctl", "start", "blixardd"])?;
    super::check_no_quorum(removed, &["blixard", "vm", "list"])?;
    wait::until("the old CA to be rejected", LIMIT, || {
        let journal =
            servers.iter().map(|server| server.journal("blixardd")).collect::<anyhow::Result<String>>()?;
        let is_rejection = |line: &str| line.contains("UnknownIssuer") && line.contains(removed.address());
        Ok(if journal.lines().any(is_rejection) { Seen::Done(()) } else { Seen::Instead(journal) })
    })
}
