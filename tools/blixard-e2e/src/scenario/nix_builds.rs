//! The checks of the repository's Nix code that need no nixpkgs. All files must parse, and the daemon must accept the
//! host module's configurations. With the stand-in for nixpkgs, the cases that run a program are built.

use std::collections::BTreeMap;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{Context, Skipped};
use crate::Output;
use crate::checkouts::{self, DIR};
use crate::host::Host;

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let sources = context.stand_in_sources();
    let host = &context.host()?;
    checkouts::prepare_ours(host)?;
    let parsed = everything_parses(host)?;
    host.copy_in(&context.binaries()?.blixardd, "/usr/local/bin/blixardd", 0o755)?;
    let taken = daemon_accepts_configurations(host)?;
    let (lib, microvm) = match sources {
        Err(why) if why.is::<Skipped>() => {
            let text = format!(
                "{parsed} files parse and the daemon accepts {taken} configurations; to build the cases, {why}"
            );
            return Err(Skipped(text).into());
        }
        other => other?,
    };
    checkouts::prepare(host, &lib, &microvm)?;
    checkouts::prepare_cases(host, &checkouts::store_nixpkgs(host)?)?;

    checks_build(host)?;
    invalid_settings_fail_the_build(host)
}

/// Builds the derivations of `built.nix`, each of which is a test.
fn checks_build(host: &Host) -> anyhow::Result<()> {
    let cases = format!("path:{DIR}/cases#built");
    let names: Vec<String> = serde_json::from_value(evaluate(host, &cases, "builtins.attrNames")?)?;
    ensure!(!names.is_empty(), "{cases} is empty");
    names.iter().try_for_each(|name| build(host, &format!("{cases}.{name}"))?.ok().map(drop))
}

/// Each case of `unbuildable.nix` evaluates, and the real `blixardd --check-config` then fails its build.
fn invalid_settings_fail_the_build(host: &Host) -> anyhow::Result<()> {
    let cases = format!("path:{DIR}/cases#unbuildable");
    let expected = evaluate(
        host,
        &cases,
        "builtins.mapAttrs (_: case: builtins.seq case.value.drvPath case.expectedError)",
    )?;
    let expected: BTreeMap<String, String> = serde_json::from_value(expected)?;
    ensure!(!expected.is_empty(), "{cases} is empty");
    for (name, message) in expected {
        let log = checkouts::without_colours(&build(host, &format!("{cases}.{name}.value"))?.refused()?);
        for part in [message.as_str(), "services.blixard.settings"] {
            ensure!(log.contains(part), "the build log of {name} lacks {part:?}: {log}");
        }
    }
    Ok(())
}

fn build(host: &Host, reference: &str) -> anyhow::Result<Output> {
    host.run(&["nix", "build", "--no-link", "--no-write-lock-file", "--print-build-logs", reference])
}

/// Returns the number of files.
fn everything_parses(host: &Host) -> anyhow::Result<usize> {
    let files = host.run_ok(&["find", &format!("{DIR}/blixard"), "-name", "*.nix"])?;
    let files: Vec<&str> = files.lines().collect();
    ensure!(files.len() > 30, "only {} Nix files were found", files.len());
    host.run_ok(&[&["nix-instantiate", "--parse"], files.as_slice()].concat()).map(drop)?;
    Ok(files.len())
}

/// Checks that the real daemon accepts the module's configurations, and returns their number.
fn daemon_accepts_configurations(host: &Host) -> anyhow::Result<usize> {
    let dir = format!("{DIR}/blixard/checks/offline/snapshots");
    let listed = host.run_ok(&["find", &dir, "-name", "*.toml"])?;
    for file in listed.lines() {
        host.run_ok(&["blixardd", "--config", file, "--check-config"])?;
    }
    ensure!(listed.lines().count() > 1, "there are no snapshots of blixardd.toml in {dir}");
    Ok(listed.lines().count())
}

fn evaluate(host: &Host, reference: &str, apply: &str) -> anyhow::Result<Value> {
    let argv = ["nix", "eval", "--json", "--no-write-lock-file", reference, "--apply", apply];
    let json = host.run_ok(&argv)?;
    serde_json::from_str(&json).with_context(|| format!("{reference} evaluated to invalid JSON: {json}"))
}
