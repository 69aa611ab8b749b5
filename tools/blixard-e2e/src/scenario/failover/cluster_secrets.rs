//! A secret that is stored once for the cluster: its delivery, a change, a failover, and a restore from a backup.

use anyhow::ensure;

use super::runners::{self, Runner};
use super::{LIMIT, NO_EXTENSION, await_healthy};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, await_ready, await_voters, bootstrap_config, form};

/// Unique strings, so that a search finds every copy.
const FIRST: &str = "5be1-cluster-secret-first-90c4";
const SECOND: &str = "a7d3-cluster-secret-second-1f68";
const SECRETS_DIR: &str = "/run/blixard/secrets";
const RUNTIME_DIR: &str = "/run/blixard-vms/default/vault";
const BACKUP: &str = "/root/blixard.backup";

/// Copies its credentials to its runtime directory, which is in memory.
const VAULT: Runner<'_> =
    Runner::new("vault", "cp $BLIXARD_CREDENTIALS_DIR/* $BLIXARD_RUNTIME_DIR/; exec sleep infinity")
        .with_spec(r#"secrets = [ "db-password" ]; hostKey = true; identity = { };"#);

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let binaries = context.binaries()?;
    let [builder, witness, first, spare, fresh] = &context.hosts()?;
    let fencing = format!("[fencing]\n{NO_EXTENSION}");
    let nodes =
        [(builder, Kind::Builds), (witness, Kind::Witness), (first, Kind::AllRoles), (spare, Kind::Host)];
    form(&binaries, &nodes, &fencing)?;
    await_ready(builder, spare)?;

    missing_secret_changes_nothing(builder)?;
    set(spare, FIRST, "version 1")?;
    let host_key = witness.run_ok(&["blixard", "vm", "host-key", VAULT.name])?;
    runners::deploy_on(builder, &[first.clone(), spare.clone()], first, &[VAULT])?;
    await_delivery(first, FIRST, &host_key)?;
    set(builder, FIRST, "version 1; unchanged")?;
    set(witness, SECOND, "version 2; restarting default/vault in deployment 2")?;
    await_delivery(first, SECOND, &host_key)?;
    let refused = builder.run(&["blixard", "secret", "delete", "db-password"])?.refused()?;
    ensure!(refused.contains("is used by VM default/vault"), "{refused}");
    for server in [builder, witness, first] {
        server.await_success("test $(stat -c %a /var/lib/blixard/pki/cluster-*.key) = 600")?;
        check_no_plaintext(server)?;
    }

    spare.shell(&format!("test ! -e {SECRETS_DIR}"))?;
    first.kill()?;
    await_delivery(spare, SECOND, &host_key)?;
    await_healthy(builder, VAULT.name)?;
    check_no_plaintext(spare)?;
    spare.shell("! ls /var/lib/blixard/pki/cluster-*.key")?;

    witness.run_ok(&["blixard", "cluster", "backup", BACKUP, "--unencrypted"])?;
    fresh.write(BACKUP, std::fs::read(witness.see(BACKUP)?)?, 0o600)?;
    builder.run_ok(&["blixard", "vm", "delete", VAULT.name])?;
    spare.await_success(&format!("test -z \"$(ls -A {SECRETS_DIR})\""))?;
    builder.run_ok(&["blixard", "secret", "delete", "db-password"])?;
    ensure!(builder.run_ok(&["blixard", "secret", "list", "-q"])?.is_empty(), "the secret is still listed");

    [builder, witness, spare].into_iter().try_for_each(|host| host.kill().map(drop))?;
    fresh.install_blixard_with(&binaries, &bootstrap_config(fresh, Kind::AllRoles))?;
    restore_keeps_secrets(fresh, &host_key)
}

fn missing_secret_changes_nothing(host: &Host) -> anyhow::Result<()> {
    let flake = runners::write(host, &[Runner::sleeper("other"), Runner { build: "exit 1", ..VAULT }])?;
    host.run(&["blixard", "deploy", flake])?.refused_with("blixard secret set default/db-password")?;
    let vms = host.run_ok(&["blixard", "vm", "list", "-q"])?;
    ensure!(vms.is_empty(), "the refused deployment created {vms}");
    Ok(())
}

fn set(host: &Host, value: &str, expected: &str) -> anyhow::Result<()> {
    let printed = host.set_secret("db-password", value)?;
    ensure!(printed == format!("default/db-password: {expected}\n"), "{printed}");
    Ok(())
}

/// Waits until the VM runs on `host` with this value, and checks its identity disk and its host key.
fn await_delivery(host: &Host, value: &str, host_key: &str) -> anyhow::Result<()> {
    host.write("/root/expected", value, 0o600)?;
    host.await_success(&format!("cmp /root/expected {RUNTIME_DIR}/db-password"))?;
    host.shell(&format!("tar -xOf {RUNTIME_DIR}/identity.tar @initrd/db-password | cmp /root/expected"))?;
    let mode = host.run_ok(&["stat", "-c", "%U %a", SECRETS_DIR])?;
    ensure!(mode == "root 700\n", "{SECRETS_DIR}: {mode}");
    host.await_success(&format!("test -s {RUNTIME_DIR}/blixard.ssh_host_key"))?;
    let public = host.run_ok(&["ssh-keygen", "-y", "-f", &format!("{RUNTIME_DIR}/blixard.ssh_host_key")])?;
    ensure!(public.trim() == host_key.trim(), "the VM's host key is {public}, not {host_key}");
    Ok(())
}

/// Searches the data directory, the journal, the store, the units and all command lines for both values.
fn check_no_plaintext(host: &Host) -> anyhow::Result<()> {
    // The patterns come from a file, or the search would find its own command line. That file is the positive control.
    host.write("/root/patterns", format!("{FIRST}\n{SECOND}\n"), 0o600)?;
    let search = "grep -rlaFf /root/patterns /root/patterns /var/lib/blixard /var/log /run/log /run/systemd/transient \
         /nix/store/*-microvm-vault /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null; \
         { journalctl --no-pager; blixard secret list -o json; blixard events -o json --after 0; } \
         | grep -Ff /root/patterns; :";
    let found = host.run_within(LIMIT, &["bash", "-c", search], &[])?.stdout;
    ensure!(found == "/root/patterns\n", "the search on {} found: {found}", host.name());
    Ok(())
}

/// An unchanged value shows that the restored server has both the ciphertext and its key.
fn restore_keeps_secrets(fresh: &Host, host_key: &str) -> anyhow::Result<()> {
    fresh.run_ok(&["systemctl", "stop", "blixardd"])?;
    fresh.run_ok(&["blixardd", "recover", "--from", BACKUP, "--confirm"])?;
    fresh.run_ok(&["systemctl", "start", "blixardd"])?;
    await_voters(fresh, 1)?;
    set(fresh, SECOND, "version 2; unchanged")?;
    let restored = fresh.run_ok(&["blixard", "vm", "host-key", VAULT.name])?;
    ensure!(restored == host_key, "the host key changed from {host_key} to {restored}");
    Ok(())
}
