//! A VM with credentials that exist on only one of three hosts. One of them is encrypted for that host.

use anyhow::{Context as _, ensure};

use super::LIMIT;
use crate::fixture::{self, Fixture};
use crate::host::Host;
use crate::scenario::Context;
use crate::scenario::cluster::{Kind, start_cluster};
use crate::scenario::guest::{Guest, field};
use crate::wait::{self, Seen};

const VM: &str = "holder";
const DIR: &str = "/etc/blixard/credentials/default/holder";
/// Unique strings, so that a search finds every copy.
const KEY: &str = "9c1f-secret-plain-54b7";
const NEXT_KEY: &str = "1d0e-secret-rotated-77aa";
const SEALED: &str = "e83a-secret-sealed-0f26";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let hosts = start_cluster(context, [Kind::AllRoles; 3])?;
    let [queried, ..] = &hosts;
    let flake = fixture::prepare(queried, Fixture::Credentials)?;
    let guest = Guest { host: queried, name: VM };

    let refused = queried.run(&["blixard", "deploy", &flake])?.refused()?;
    check_hint(&refused)?;
    // Neither the first host tried nor the next one: the VM must still find the host with the credentials.
    let first = host_of(guest, &hosts)?;
    let provider = hosts.iter().rfind(|host| host.name() != first.name()).context("no other host")?;
    provide(provider, KEY)?;
    guest.await_boot_after(0)?;
    let epoch = healthy_at(guest)?;
    ensure!(
        host_of(guest, &hosts)?.name() == provider.name(),
        "the VM is not running on {}",
        provider.name()
    );
    guest_has(guest, KEY, epoch)?;
    search_finds_canary(provider)?;
    check_no_leaks(&hosts, &[KEY, SEALED])?;

    // A restart reads the current files.
    provide(provider, NEXT_KEY)?;
    queried.run_ok(&["blixard", "vm", "restart", VM])?;
    guest.await_boot_after(1)?;
    guest_has(guest, NEXT_KEY, healthy_at(guest)?)?;

    provider.run_ok(&["rm", "-r", DIR])?;
    let refused = queried.run(&["blixard", "vm", "restart", VM])?.refused()?;
    check_hint(&refused)?;
    let explained = queried.run_ok(&["blixard", "vm", "show", VM])?;
    check_hint(&explained)?;
    check_no_leaks(&hosts, &[KEY, NEXT_KEY, SEALED])
}

fn check_hint(printed: &str) -> anyhow::Result<()> {
    let printed = printed.split_whitespace().collect::<Vec<_>>().join(" ");
    let hint = format!(
        "credential key is missing on this host: write it to {DIR}/key, or encrypt it to {DIR}/key.cred with \
         `systemd-creds encrypt --name=key`"
    );
    ensure!(printed.contains(&hint), "the fix is missing from {printed}");
    Ok(())
}

/// Waits until the guest is healthy and returns its epoch.
fn healthy_at(guest: Guest<'_>) -> anyhow::Result<u64> {
    let shown = guest.await_status("healthy")?;
    field(&shown, "epoch").as_u64().with_context(|| format!("no epoch in {shown}"))
}

/// Returns the host of the latest placement.
fn host_of<'a>(guest: Guest<'_>, hosts: &'a [Host]) -> anyhow::Result<&'a Host> {
    let shown = guest.shown()?;
    let events = guest.host.run_ok(&["blixard", "events", "-o", "json", "--after", "0"])?;
    let placed =
        events.lines().rfind(|line| line.contains("\"placed\"")).context("the VM was never placed")?;
    let event: serde_json::Value = serde_json::from_str(placed)?;
    let name = field(&event, "node").as_str().with_context(|| format!("no node in {event}"))?;
    hosts.iter().find(|host| host.name() == name).with_context(|| format!("no host {name} for {shown}"))
}

/// Writes the credentials on a host, readable only by root.
fn provide(host: &Host, key: &str) -> anyhow::Result<()> {
    host.run_ok(&["install", "-d", "-m", "700", "/etc/blixard/credentials"])?;
    host.run_ok(&["install", "-d", "-m", "700", DIR])?;
    host.write(&format!("{DIR}/key"), key, 0o600)?;
    let seal = ["systemd-creds", "encrypt", "--with-key=host", "--name=sealed", "-"];
    let sealed = format!("{DIR}/sealed.cred");
    let argv = [&seal[..], &[&sealed]].concat();
    host.run_within(LIMIT, &argv, SEALED.as_bytes())?.ok().map(drop)
}

/// Waits until the guest of this epoch has printed the credentials' hashes.
fn guest_has(guest: Guest<'_>, key: &str, epoch: u64) -> anyhow::Result<()> {
    for (name, secret) in [("key", key), ("sealed", SEALED)] {
        let hash = guest.host.run_within(LIMIT, &["sha256sum"], secret.as_bytes())?.ok()?;
        let hash = hash.split_whitespace().next().unwrap_or_default().to_owned();
        let line = format!("blixard-secret {name} {hash} run 1.{epoch}");
        wait::for_text(&line, LIMIT, || guest.console())?;
    }
    Ok(())
}

/// Checks that no secret appears in any host's state, log, journal, store, units, command lines or API responses.
fn check_no_leaks(hosts: &[Host], secrets: &[&str]) -> anyhow::Result<()> {
    for host in hosts {
        for secret in secrets {
            let found = traces(host, secret)?;
            ensure!(found.is_empty(), "{} has {secret}: {found}", host.name());
        }
        // Credentials are only mounted inside the VM's unit.
        let shown = host.shell("ls -A /run/blixard-credentials 2>/dev/null || true")?;
        ensure!(shown.is_empty(), "{} exposes credentials: {shown}", host.name());
    }
    Ok(())
}

/// Searches a host's files and command output for `text`.
fn traces(host: &Host, text: &str) -> anyhow::Result<String> {
    // The pattern is passed on standard input, or the search would find its own command line.
    let search = "pattern=$(cat); \
         grep -rlaF -- \"$pattern\" /var/lib/blixard /var/log /run/log /run/blixard /run/systemd/transient /nix/store /nix/var/nix/db; \
         grep -laF -- \"$pattern\" /proc/[0-9]*/cmdline /proc/[0-9]*/environ 2>/dev/null; \
         { journalctl --no-pager; systemctl show 'blixard*'; blixard vm show -o json holder; blixard events -o json --after 0; \
         blixard vm list -o json; } | grep -nF -- \"$pattern\"; :";
    Ok(host.run_within(LIMIT, &["bash", "-c", search], text.as_bytes())?.stdout)
}

/// Positive control for the search.
fn search_finds_canary(host: &Host) -> anyhow::Result<()> {
    let canary = "77b2-canary-03ce";
    host.write("/var/lib/blixard/canary", format!("before{canary}after"), 0o600)?;
    host.run_within(LIMIT, &["systemd-cat"], format!("a line with {canary}\n").as_bytes())?.ok()?;
    wait::until("the canary to be found", LIMIT, || {
        let found = traces(host, canary)?;
        let both = found.contains("/var/lib/blixard/canary") && found.contains("a line with");
        Ok(if both { Seen::Done(()) } else { Seen::Instead(found) })
    })
}
