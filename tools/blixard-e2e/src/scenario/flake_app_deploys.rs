//! `nix run .#deploy`, from the flake's app to a booted guest, with the daemon in the NixOS module's unit.

use anyhow::ensure;

use super::Context;
use super::guest::Guest;
use crate::checkouts::{self, DIR};
use crate::host::install::with_programs_of_debian;
use crate::host::{Binaries, Host};
use crate::{Workspace, expect_texts};

const CONFIGURATION: &str = "checks/offline/snapshots/blixardd.toml";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let (lib, microvm) = context.stand_in_sources()?;
    let host = &context.host()?;
    checkouts::make_account(host)?;
    start_as_the_module_does(host, &context.binaries()?)?;
    checkouts::prepare(host, &lib, &microvm)?;
    checkouts::prepare_ours(host)?;
    checkouts::settle_inputs(host)?;

    host.shell(&format!("cd {DIR}/blixard && nix run .#deploy -- --dry-run"))?;
    let plan = host.shell(&format!("cd {DIR}/blixard && nix run .#deploy -- --plan-only"))?;
    let id = plan.rsplit("--plan ").next().and_then(|rest| rest.split('`').next()).unwrap_or_default();
    host.shell(&format!("cd {DIR}/blixard && nix run .#deploy -- --plan {id}"))?;
    let hello = Guest { host, name: "hello" };
    hello.await_boot_after(0)?;
    hello.healthy()?;
    let user = hello.property("User")?;
    ensure!(user.starts_with("blixard-vm-"), "the guest runs as {user}");
    host.shell(&format!("cd {DIR}/blixard && nix run .#deploy"))?;
    deploys_with_token(host)?;
    host.run_ok(&["blixard", "vm", "stop", "hello"])?;
    hello.check_shutdowns(1)?;
    host.run_ok(&["blixard", "vm", "delete", "hello"])?;
    deploys_its_own_flake_from_anywhere(host)?;
    applies_policy(host)?;
    arguments_are_passed_unchanged(host)
}

/// Also checks that the server accepts every option of `mkCluster`, which all appear with their defaults.
fn applies_policy(host: &Host) -> anyhow::Result<()> {
    let flake = format!(
        r#"{{ outputs = {{ self }}: let blixard = builtins.getFlake "path:{DIR}/blixard"; in {{
          apps = blixard.lib.deployApps self;
          blixard.cluster = builtins.fromJSON (builtins.readFile ./policy.json);
        }}; }}"#
    );
    host.write("/root/policy/flake.nix", flake, 0o644)?;
    let settings = r#"{ tenants.shop.quota.memoryMib = "1GiB"; users.ci = { roles.shop = "viewer"; rateLimit = { }; }; }"#;
    let evaluate = format!("nix eval --json {DIR}/blixard#lib.mkCluster --apply 'f: f {settings}'");
    host.shell(&format!("{evaluate} > /root/policy/policy.json"))?;
    let run = "nix run --impure /root/policy#deploy --";
    let plan = host.shell(&format!("cd / && {run} --dry-run --apply-policy 2>&1"))?;
    ensure!(plan.contains("+ tenant shop: at most 1 GiB of memory"), "the dry run printed: {plan}");
    ensure!(!host.shell("blixard tenant list")?.contains("shop"), "the dry run applied the policy");
    host.shell(&format!("cd /root/policy && {run} --apply-policy"))?;
    host.shell("blixard tenant list | grep -w shop").map(drop)
}

/// The token is all that the app needs, as in a CI job.
fn deploys_with_token(host: &Host) -> anyhow::Result<()> {
    let token = host.await_success("blixard token create admin --address 127.0.0.1:7443")?;
    let variables = format!("BLIXARD_SOCKET=/nonexistent BLIXARD_TOKEN={}", token.trim());
    let message = host.shell(&format!("cd {DIR}/blixard && {variables} nix run .#deploy 2>&1"))?;
    expect_texts(&message, &["using BLIXARD_TOKEN", "1 VM is up to date"])
}

/// Replaces `blixard` on the host with a script that prints its arguments.
fn arguments_are_passed_unchanged(host: &Host) -> anyhow::Result<()> {
    host.run_ok(&["rm", "/usr/local/bin/blixard"])?;
    host.write("/usr/local/bin/blixard", "#!/bin/sh\nprintf '%s\\n' \"$@\"\n", 0o755)?;
    let flags = ["--override-input", "data", "path:/srv/two words?dir=*", "--show-trace"];
    let app = format!("{DIR}/blixard#deploy");
    let printed = host.run_ok(&[&["nix", "run", &app, "--"], &flags[..]].concat())?;
    ensure!(printed.lines().eq(["deploy"].into_iter().chain(flags)), "blixard received: {printed}");
    Ok(())
}

fn deploys_its_own_flake_from_anywhere(host: &Host) -> anyhow::Result<()> {
    host.write("/root/other/flake.nix", "throw \"another flake is deployed\"\n", 0o644)?;
    for dir in ["/root/other", "/"] {
        let plan = host.shell(&format!("cd {dir} && nix run {DIR}/blixard#deploy -- --dry-run"))?;
        ensure!(plan.contains("default/hello"), "in {dir}: {plan}");
    }
    let below = format!("cd {DIR}/blixard/docs && nix run ..#deploy -- --dry-run 2>&1");
    let message = host.shell(&below)?;
    ensure!(message.contains("locking .\n"), "the app did not deploy its own directory: {message}");
    Ok(())
}

/// Starts the daemon with the module's unit and configuration, and a listener for API tokens.
fn start_as_the_module_does(host: &Host, binaries: &Binaries) -> anyhow::Result<()> {
    let file = Workspace::here()?.root().join(CONFIGURATION);
    let config = with_programs_of_debian(&std::fs::read_to_string(file)?);
    host.install_blixard_with(binaries, &(config + "[api]\nlisten = \"127.0.0.1:7443\"\n"))?;
    host.run_ok(&["systemd-analyze", "verify", "blixardd.service"]).map(drop)
}
