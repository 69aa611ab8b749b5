//! Flake inputs: local ones are uploaded and remote ones are fetched by the builder, in their locked versions.

use anyhow::ensure;

use super::super::bad_input::{Expected, check};
use super::{Case, HOME, check_matches_local_evaluation, deploy, owner, owner_ok, runner};
use crate::expect_text;
use crate::host::Host;

pub(super) const CASES: &[Case] = &[
    ("a local input", local_input),
    ("an unlocked local input", unlocked_local_input),
    ("a remote input", remote_input),
    ("a remote input that is gone", unavailable_remote_input),
];

const SERVER: &str = "127.0.0.1:8099";
const LOCK: &str = "nix flake lock --store ~/.cache/blixard/store 2>/dev/null";

fn flake(input: &str, name: &str) -> String {
    let runner = runner(name, "grep -q lib ${lib}/file", "\"${lib}\"");
    format!(
        "{{ inputs.lib = {{ url = \"{input}\"; flake = false; }}; \
         outputs = {{ self, lib }}: {{ microvms.{name} = {runner}; }}; }}"
    )
}

fn local_input(host: &Host) -> anyhow::Result<()> {
    host.write("/tmp/flake.nix", flake(&format!("path:{HOME}/lib"), "local"), 0o644)?;
    owner_ok(
        host,
        &format!("mkdir -p lib local; echo lib > lib/file; cd local; cp /tmp/flake.nix .; {LOCK}"),
    )?;
    let printed = deploy(host, "./local")?;
    ensure!(
        printed.matches("uploading ").count() == 2,
        "expected uploads of the flake and its input:\n{printed}"
    );
    check_matches_local_evaluation(host, &format!("{HOME}/local"), "local")?;

    // The locked version must be used, not the changed directory.
    owner_ok(host, "echo lib changed > lib/file; echo >> local/flake.nix")?;
    let printed = deploy(host, "./local")?;
    ensure!(
        printed.matches("uploading ").count() == 1,
        "the locked input should not be uploaded again:\n{printed}"
    );
    check_lock_mismatch(host)
}

/// If neither side has the locked version of an input any more, the error reports the mismatch.
fn check_lock_mismatch(host: &Host) -> anyhow::Result<()> {
    owner_ok(
        host,
        "echo lib once more > lib/file; cp -r local other; sed -i s/microvms.local/microvms.other/ other/flake.nix
         cd other; nix flake update --store ~/.cache/blixard/store 2>/dev/null
         echo lib at last > ~/lib/file; nix-store --store ~/.cache/blixard/store --gc --quiet",
    )?;
    let refused = owner(host, "blixard deploy ./other")?;
    check(&refused, &Expected { code: 7, mentions: &["mismatch"], hint: "" })
}

fn unlocked_local_input(host: &Host) -> anyhow::Result<()> {
    host.write("/tmp/flake.nix", flake(&format!("path:{HOME}/lib"), "unlocked"), 0o644)?;
    owner_ok(host, "mkdir unlocked; cp /tmp/flake.nix unlocked/")?;
    expect_text(&deploy(host, "./unlocked")?, "hint: run `nix flake lock` to pin the inputs")?;
    check_matches_local_evaluation(host, &format!("{HOME}/unlocked"), "unlocked")
}

fn serve(host: &Host) -> anyhow::Result<()> {
    host.shell(&format!(
        "systemctl stop www.service 2>/dev/null || true
         mkdir -p /srv/www /tmp/lib/lib; echo lib from afar > /tmp/lib/lib/file
         tar -C /tmp/lib -czf /srv/www/lib.tar.gz lib
         systemd-run --quiet --unit=www busybox httpd -f -p {SERVER} -h /srv/www"
    ))?;
    host.shell(&format!("curl --silent --fail --retry 50 --retry-connrefused --retry-delay 1 http://{SERVER}/lib.tar.gz > /dev/null"))
        .map(drop)
}

/// Creates the owner's flake `name`, whose input is a tarball of the server.
fn lock_remote_flake(host: &Host, name: &str, tarball: &str) -> anyhow::Result<()> {
    host.write("/tmp/flake.nix", flake(&format!("tarball+http://{SERVER}/{tarball}"), name), 0o644)?;
    owner_ok(host, &format!("mkdir {name}; cd {name}; cp /tmp/flake.nix .; {LOCK}")).map(drop)
}

fn stop_serving(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["systemctl", "stop", "www.service"]).map(drop)
}

/// The input is only in the owner's store, so the builder must fetch it.
fn remote_input(host: &Host) -> anyhow::Result<()> {
    serve(host)?;
    lock_remote_flake(host, "remote", "lib.tar.gz")?;
    let printed = deploy(host, "./remote")?;
    ensure!(printed.matches("uploading ").count() == 1, "expected only the flake to be uploaded:\n{printed}");
    ensure!(printed.contains("fetching 1 locked input\n"), "the builder did not fetch the input:\n{printed}");
    check_matches_local_evaluation(host, &format!("{HOME}/remote"), "remote")?;

    stop_serving(host)?;
    owner_ok(host, "echo '# changed' >> remote/flake.nix")?;
    let printed = deploy(host, "./remote")?;
    ensure!(!printed.contains("fetching"), "the input was fetched again:\n{printed}");
    Ok(())
}

fn unavailable_remote_input(host: &Host) -> anyhow::Result<()> {
    serve(host)?;
    host.shell("echo more >> /tmp/lib/lib/file; tar -C /tmp/lib -czf /srv/www/more.tar.gz lib")?;
    lock_remote_flake(host, "gone", "more.tar.gz")?;
    stop_serving(host)?;
    // The owner could otherwise upload her own copy.
    owner_ok(host, "nix-store --store ~/.cache/blixard/store --gc --quiet; rm -rf ~/.cache/nix")?;
    let refused = owner(host, "blixard deploy ./gone")?;
    let mentions = &["the builder cannot fetch the input `lib`", "on this machine either", "more.tar.gz"];
    check(&refused, &Expected { code: 7, mentions, hint: "your credentials" })?;
    // A different file at the same URL must not match the lock.
    host.shell("echo other > /tmp/lib/lib/file; tar -C /tmp/lib -czf /srv/www/more.tar.gz lib")?;
    serve(host)?;
    let refused = owner(host, "blixard deploy ./gone")?;
    check(
        &refused,
        &Expected { code: 7, mentions: &["cannot fetch the input `lib`", "mismatch"], hint: "" },
    )?;
    stop_serving(host)
}
