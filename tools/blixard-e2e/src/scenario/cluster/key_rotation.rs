//! Rotates the cluster key and the API's key, with a stopped server, a killed leader and a removed server. Then restores
//! the backups from before and after.

use anyhow::ensure;

use super::{
    API_LISTENER, Kind, LIMIT, await_equal_states, await_voters, bootstrap_config, form, leadership_after,
};
use crate::expect_text;
use crate::host::{Binaries, Host};
use crate::runners::{self, Runner};
use crate::scenario::Context;
use crate::wait::{self, Seen};

/// Copies its credentials to its runtime directory. It keeps running while the cluster has no quorum.
const VAULT: Runner<'_> = Runner {
    name: "vault",
    build: "",
    script: "cp $BLIXARD_CREDENTIALS_DIR/* $BLIXARD_RUNTIME_DIR/; exec sleep infinity",
    spec: r#"secrets = [ "password" ]; hostKey = true; identity = { }; placement.onPartition = "keep";"#,
};
const RUNTIME_DIR: &str = "/run/blixard-vms/default/vault";
const SET_PASSWORD: &str = "printf swordfish | blixard secret set password";
/// Secrets of 32 KiB, whose re-encryption takes long enough to be interrupted.
const LARGE_SECRETS: u32 = 150;
const FINISHED: &str = "re-encrypted the remaining secrets";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [first, second, third, fresh] = &context.hosts()?;
    let nodes = [(first, Kind::AllRoles), (second, Kind::Witness), (third, Kind::Witness)];
    form(&binaries, &nodes, API_LISTENER)?;
    first.shell(SET_PASSWORD)?;
    let fill = format!(
        "for n in $(seq {LARGE_SECRETS}); do head -c 32K /dev/urandom | blixard secret set bulk/$n; done"
    );
    first.run_within(LIMIT, &["sh", "-ec", &fill], &[])?.ok()?;
    runners::deploy(first, &[VAULT])?;
    let (process, host_key) = (vm_process(first)?, host_key(first)?);
    let old_token = ApiToken::create(first)?;
    back_up(first, fresh, "/root/before.backup")?;

    rotation_survives_crashes(&[first.clone(), second.clone()], third)?;
    for server in [first, second, third] {
        check_secrets(server, &host_key)?;
        old_token.check_accepted(server)?;
    }
    await_equal_states(&[first.clone(), second.clone(), third.clone()])?;

    let known_to_removed = key_files(third)?;
    rotate_after_removal(first, third)?;
    let new_token = rotate_api_key([first, second], &old_token)?;
    ensure!(key_files(third)? == known_to_removed, "the removed server has received a key");
    ensure!(key_files(first)?.lines().count() == known_to_removed.lines().count() + 2, "a key is missing");
    ensure!(vm_process(first)? == process, "a rotation restarted the VM");
    restarted_vm_gets_same_credentials(first, &host_key)?;
    back_up(second, fresh, "/root/after.backup")?;

    [first, second, third].into_iter().try_for_each(Host::kill)?;
    restore(fresh, &binaries, &["/root/before.backup", "--keep-tokens"], &old_token, &host_key)?;
    old_token.check_accepted(fresh)?;
    restore(fresh, &binaries, &["/root/after.backup"], &new_token, &host_key)?;
    // This error shows that the restored server has the new TLS key.
    new_token.await_refusal(fresh, "the token was revoked")
}

/// Starts a rotation while `stopped` is down, and kills the leader's daemon during the re-encryption. systemd restarts
/// it, and the rotation must finish without another command.
fn rotation_survives_crashes(running: &[Host], stopped: &Host) -> anyhow::Result<()> {
    stopped.run_ok(&["systemctl", "stop", "blixardd"])?;
    let (leader, term) = leadership_after(running, 0)?;
    await_voters(leader, 2)?;
    let killed = leader.shell(
        "pid=$(systemctl show --value --property=MainPID blixardd); [ $pid -gt 0 ]
         blixard cluster rotate-key --no-wait >&2; sleep 0.1; kill -KILL $pid; echo $pid",
    )?;
    let (successor, _) = leadership_after(running, term)?;
    successor.await_success(&format!("journalctl -u blixardd | grep '{FINISHED}'"))?;
    let journal = leader.run_ok(&["journalctl", &format!("_PID={}", killed.trim())])?;
    ensure!(!journal.contains(FINISHED), "the leader was killed after the rotation");

    ensure!(key_files(stopped)?.lines().count() == 1, "the stopped server has the new key");
    stopped.run_ok(&["systemctl", "start", "blixardd"])?;
    let expected = key_files(leader)?;
    wait::until("the restarted server to fetch the new key", LIMIT, || {
        let files = key_files(stopped)?;
        Ok(if files == expected { Seen::Done(()) } else { Seen::Instead(files) })
    })?;
    await_voters(leader, 3)
}

/// The removed server's daemon keeps running.
fn rotate_after_removal(server: &Host, removed: &Host) -> anyhow::Result<()> {
    server.run_ok(&["blixard", "node", "remove", removed.name()])?;
    // The cluster has a token, so only the API's key is left to an admin.
    server.await_success("blixard status | grep \"a former server has the API's key\"")?;
    Ok(())
}

/// Returns a new token.
fn rotate_api_key([first, second]: [&Host; 2], old: &ApiToken) -> anyhow::Result<ApiToken> {
    let certificates = |server: &Host| server.run_ok(&["cat", "/var/lib/blixard/api.crt"]);
    let before = certificates(first)?;
    let listed = second.run(&["blixard", "cluster", "rotate-api-key"])?;
    ensure!(listed.status.code() == Some(6) && listed.stdout.contains(&old.id), "{}", listed.stdout);
    old.check_accepted(first)?;

    second.run_ok(&["blixard", "cluster", "rotate-api-key", "--confirm"])?;
    ensure!(first.run_ok(&["blixard", "token", "list", "-q"])?.is_empty(), "a token is left");
    let new = ApiToken::create(first)?;
    for server in [first, second] {
        old.await_refusal(server, "the API's key was rotated")?;
        new.check_accepted(server)?;
    }
    let after = certificates(first)?;
    ensure!(after != before && after == certificates(second)?, "the certificates are old, or differ");
    Ok(new)
}

fn restarted_vm_gets_same_credentials(host: &Host, host_key: &str) -> anyhow::Result<()> {
    host.shell(&format!(
        "rm {RUNTIME_DIR}/password {RUNTIME_DIR}/blixard.ssh_host_key; blixard vm restart vault"
    ))?;
    host.await_success(&format!("grep -x swordfish {RUNTIME_DIR}/password"))?;
    let public = host.await_success(&format!("ssh-keygen -y -f {RUNTIME_DIR}/blixard.ssh_host_key"))?;
    ensure!(public.trim() == host_key.trim(), "the VM's host key is {public}, not {host_key}");
    Ok(())
}

fn back_up(server: &Host, target: &Host, file: &str) -> anyhow::Result<()> {
    server.run_ok(&["blixard", "cluster", "backup", file, "--unencrypted"])?;
    target.write(file, std::fs::read(server.see(file)?)?, 0o600)
}

/// Restores a backup in place of the machine's data. The output must name `token`.
fn restore(
    host: &Host,
    binaries: &Binaries,
    from: &[&str],
    token: &ApiToken,
    host_key: &str,
) -> anyhow::Result<()> {
    host.place_blixard(binaries, &(bootstrap_config(host, Kind::Witness) + API_LISTENER))?;
    host.shell("systemctl stop blixardd; rm -rf /var/lib/blixard")?;
    expect_text(&host.run_ok(&[&["blixardd", "recover", "--confirm", "--from"], from].concat())?, &token.id)?;
    host.run_ok(&["systemctl", "start", "blixardd"])?;
    await_voters(host, 1)?;
    check_secrets(host, host_key)
}

/// An unchanged value shows that the server has the key of the stored ciphertext.
fn check_secrets(server: &Host, expected_host_key: &str) -> anyhow::Result<()> {
    let printed = server.shell(SET_PASSWORD)?;
    ensure!(printed == "default/password: version 1; unchanged\n", "{}: {printed}", server.name());
    ensure!(host_key(server)? == expected_host_key, "{} derives another host key", server.name());
    Ok(())
}

fn host_key(server: &Host) -> anyhow::Result<String> {
    server.run_ok(&["blixard", "vm", "host-key", VAULT.name])
}

fn vm_process(host: &Host) -> anyhow::Result<String> {
    host.await_success("pgrep -xf 'sleep infinity'")
}

fn key_files(server: &Host) -> anyhow::Result<String> {
    server.shell("sha256sum /var/lib/blixard/pki/cluster-*.key")
}

/// A token for the listener of the host on which it is used.
struct ApiToken {
    id: String,
    variable: String,
}

impl ApiToken {
    /// Creates the cluster's only token.
    fn create(server: &Host) -> anyhow::Result<Self> {
        let token = server.run_ok(&["blixard", "token", "create", "admin", "--address", "127.0.0.1:7443"])?;
        let id = server.run_ok(&["blixard", "token", "list", "-q"])?;
        Ok(Self { id: id.trim().to_owned(), variable: format!("BLIXARD_TOKEN={}", token.trim()) })
    }

    fn check_accepted(&self, server: &Host) -> anyhow::Result<()> {
        server.await_success(&format!("{} blixard whoami", self.variable)).map(drop)
    }

    fn await_refusal(&self, server: &Host, reason: &str) -> anyhow::Result<()> {
        let whoami = ["env", &self.variable, "blixard", "whoami"];
        wait::for_text(reason, LIMIT, || Ok(server.run(&whoami)?.stderr)).map(drop)
    }
}
