//! The identity disk, from the host's files to a service in a guest with real systemd.
//!
//! The guest module generates the runner and the initrd script.

use anyhow::ensure;
use blixard_model::definition::Identity;

use super::Context;
use super::guest::Guest;
use crate::checkouts;
use crate::fixture::Fixture;
use crate::host::Host;

const VM: &str = "nameless";
const SECRET_FILE: &str = "/etc/blixard/credentials/default/nameless/key";
const RUNTIME_DIR: &str = "/run/blixard-vms/default/nameless";
/// Unique strings, so that a search finds every copy.
const SECRET: &str = "41d7-identity-first-9be0";
const NEXT_SECRET: &str = "c6a2-identity-second-3f18";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    let host = &context.node()?;
    let flake = checkouts::prepare_fixture(host, &lib, &microvm, Fixture::GuestUnits)?;

    host.write(SECRET_FILE, SECRET, 0o600)?;
    host.run_ok(&["blixard", "deploy", &format!("{flake}#{VM}")])?;
    guest_has_identity(host, SECRET)?;
    secret_is_only_in_memory(host, SECRET)?;

    host.write(SECRET_FILE, NEXT_SECRET, 0o600)?;
    host.run_ok(&["blixard", "vm", "restart", VM])?;
    Guest { host, name: VM }.await_status("healthy")?;
    guest_has_identity(host, NEXT_SECRET)?;

    host.run_ok(&["blixard", "vm", "stop", VM])?;
    host.run_ok(&["test", "!", "-e", RUNTIME_DIR]).map(drop)
}

fn guest_has_identity(host: &Host, secret: &str) -> anyhow::Result<()> {
    let machine_id = Identity::default().machine_id_of(&VM.parse()?);
    let files = ["/proc/sys/kernel/hostname", "/etc/machine-id", "/run/imported-key"];
    let seen = host.run_ok(&[&["blixard", "vm", "exec", "-n", VM, "--", "cat"], &files[..]].concat())?;
    ensure!(seen == format!("{VM}\n{machine_id}\n{secret}"), "the guest has {seen:?} in {files:?}");
    Ok(())
}

/// The secret's own file and the identity disk are the positive controls of the search.
fn secret_is_only_in_memory(host: &Host, secret: &str) -> anyhow::Result<()> {
    let disk = format!("{RUNTIME_DIR}/identity.tar");
    // The pattern is read from the file, or the search would find its own command line.
    let found = host.shell(&format!(
        "grep -rlaF -f {SECRET_FILE} /etc/blixard /var/lib/blixard /var/log /var/tmp /tmp /run/log \
             /run/systemd/transient /run/blixard-vms /run/blixard-vm /proc/[0-9]*/cmdline /proc/[0-9]*/environ \
             2>/dev/null || true"
    ))?;
    ensure!(found == format!("{SECRET_FILE}\n{disk}\n"), "{secret} is in {found}");
    let about = host.shell(&format!("stat -f -c %T {disk}; stat -c %a {disk}; stat -c %u {disk}"))?;
    let is_private = matches!(about.lines().collect::<Vec<_>>()[..], ["tmpfs", "400", owner] if owner != "0");
    ensure!(is_private, "the file system, mode and owner of {disk} are {about:?}");
    Ok(())
}
