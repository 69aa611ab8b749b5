//! Checks the repository's Nix code. All files must parse. With checkouts of the nixpkgs library and microvm.nix,
//! everything must also evaluate to its snapshot, and invalid settings must fail with the expected message.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use serde_json::Value;

use super::{Area, Context, Needs, Scenario, Skipped, Tier};
use crate::checkouts::{self, DIR};
use crate::host::Host;
use crate::{Output, Workspace};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "nix_evaluates",
    shows: "flake, modules, profiles, templates and checks parse, and evaluate to their snapshots",
    tier: Tier::Ci,
    area: Area::Nix,
    needs: Needs::Blixard,
    run,
};

/// If this variable is set, snapshots are written instead of compared.
const UPDATE: &str = "BLIXARD_UPDATE_SNAPSHOTS";

fn run(context: &mut Context) -> anyhow::Result<()> {
    let lib = context.beside("BLIXARD_NIXPKGS_LIB", "nix-community/nixpkgs.lib");
    let microvm = context.beside("BLIXARD_MICROVM_NIX", "microvm-nix/microvm.nix");
    let host = &context.host()?;
    checkouts::prepare_ours(host)?;
    let parsed = everything_parses(host)?;
    host.copy_in(&context.binaries()?.blixardd, "/usr/local/bin/blixardd", 0o755)?;
    let taken = daemon_accepts_configurations(host)?;
    let (lib, microvm) = match (lib, microvm) {
        (Ok(lib), Ok(microvm)) => (lib, microvm),
        (Err(why), _) | (_, Err(why)) if why.is::<Skipped>() => {
            let text = format!(
                "{parsed} files parse and the daemon accepts {taken} configurations; to evaluate them, \
                     {why}"
            );
            return Err(Skipped(text).into());
        }
        (Err(error), _) | (_, Err(error)) => return Err(error),
    };
    checkouts::prepare(host, &lib, &microvm)?;
    checkouts::prepare_cases(host)?;

    compare(host, "snapshots", &snapshots_dir()?)?;
    compare(host, "pages", &Workspace::here()?.root().join("docs/reference"))?;
    invalid_cases_are_rejected(host)?;
    evaluate(host, "path:/root/beside/cases#evaluated", "x: x").context("evaluating the valid cases")?;
    let failures = evaluate(host, &format!("path:{DIR}/cases#failures"), "x: x")?;
    ensure!(failures.as_array().is_some_and(Vec::is_empty), "tests of expected.nix failed: {failures:#}");
    checks_build(host)?;
    invalid_settings_fail_the_build(host)?;
    flake_checks_pass(host)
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
    let expected =
        evaluate(host, &cases, "builtins.mapAttrs (_: case: builtins.seq case.value.drvPath case.says)")?;
    let expected: BTreeMap<String, String> = serde_json::from_value(expected)?;
    ensure!(!expected.is_empty(), "{cases} is empty");
    for (name, message) in expected {
        let log = plain(&build(host, &format!("{cases}.{name}.value"))?.refused()?);
        for part in [message.as_str(), "services.blixard.settings"] {
            ensure!(log.contains(part), "the build log of {name} lacks {part:?}: {log}");
        }
    }
    Ok(())
}

fn build(host: &Host, reference: &str) -> anyhow::Result<Output> {
    host.run(&["nix", "build", "--no-link", "--no-write-lock-file", "--print-build-logs", reference])
}

fn snapshots_dir() -> anyhow::Result<PathBuf> {
    Ok(Workspace::here()?.root().join("checks/offline/snapshots"))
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

/// Compares the texts in an output of the cases with the files in a directory.
fn compare(host: &Host, output: &str, dir: &std::path::Path) -> anyhow::Result<()> {
    let texts = evaluate(host, &format!("path:{DIR}/cases#{output}"), "x: x")?;
    let texts: BTreeMap<String, String> = serde_json::from_value(texts)?;
    let mut other = Vec::new();
    for (name, text) in texts {
        let file = dir.join(&name);
        let is_json = file.extension().is_some_and(|extension| extension == "json");
        let text = if is_json { pretty(&text)? } else { text };
        if std::env::var_os(UPDATE).is_some() {
            fs::create_dir_all(dir)?;
            fs::write(&file, &text)?;
        } else if fs::read_to_string(&file).unwrap_or_default() != text {
            other.push(format!("{} should be:\n{text}", file.display()));
        }
    }
    ensure!(
        other.is_empty(),
        "outdated snapshots: {}; update them with `cargo xtask nix --update`:\n{}",
        other.len(),
        other.join("\n")
    );
    Ok(())
}

fn pretty(json: &str) -> anyhow::Result<String> {
    Ok(serde_json::to_string_pretty(&serde_json::from_str::<Value>(json)?)? + "\n")
}

/// Checks that every invalid setting fails with its expected message.
fn invalid_cases_are_rejected(host: &Host) -> anyhow::Result<()> {
    let cases = format!("path:{DIR}/cases#refused");
    let mentions = evaluate(host, &cases, "builtins.mapAttrs (_: case: case.says)")?;
    let mentions: BTreeMap<String, String> = serde_json::from_value(mentions)?;
    ensure!(mentions.len() > 20, "there are only {} cases", mentions.len());
    let mut wrong = Vec::new();
    for (name, words) in mentions {
        let reference = format!("{cases}.{name}.value");
        let output = host.run(&["nix", "eval", "--json", "--no-write-lock-file", &reference])?;
        if output.status.success() {
            wrong.push(format!("{name} was not rejected"));
        } else if !plain(&output.stderr).contains(&words) {
            wrong.push(format!("{name} did not print {words:?} but\n{}", output.stderr.trim_end()));
        }
    }
    ensure!(wrong.is_empty(), "failed cases: {}\n{}", wrong.len(), wrong.join("\n\n"));
    Ok(())
}

/// Removes colours and collapses whitespace.
fn plain(text: &str) -> String {
    let mut plain = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('\u{1b}') {
        plain.push_str(before);
        rest = after.split_once('m').map_or("", |(_, rest)| rest);
    }
    (plain + rest).split_whitespace().collect::<Vec<_>>().join(" ")
}

/// Runs `nix flake show` and `nix flake check` with the stand-in inputs.
fn flake_checks_pass(host: &Host) -> anyhow::Result<()> {
    let flake = format!("path:{DIR}/blixard");
    let inputs = checkouts::overridden();
    let inputs: Vec<&str> = inputs.iter().map(String::as_str).collect();
    let common = ["--no-write-lock-file", &flake];
    host.run_ok(&[&["nix", "flake", "show", "--json", "--all-systems"], &inputs[..], &common].concat())?;
    host.run_ok(&[&["nix", "flake", "check", "--no-build", "--all-systems"], &inputs[..], &common].concat())
        .map(drop)
}
