//! Tests the derivations of the package and the guest agent without nixpkgs' compilers.
//!
//! A test host evaluates them with real nixpkgs. This machine's cargo compiles their sources with their flags, in the
//! debug profile. The install steps and the tests then run on the host in Nix's sandbox, with a `PATH` like stdenv's.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use super::Context;
use crate::artifacts::{self, Program};
use crate::host::Host;
use crate::{Workspace, checkouts, process};

const EXPRESSION: &str = "/root/sandbox.nix";
/// Holds the host's copies of this machine's files, below their absolute paths.
const STAGE: &str = "/var/stage";
/// The Debian packages that correspond to stdenv's `PATH`.
const STDENV: &str = "bash coreutils diffutils findutils grep gzip sed tar";
/// Debian's programs need its libraries. Nix's own sandbox also has a `/bin/sh`.
const SANDBOX_PATHS: &str = "/lib /lib64 /usr/lib /usr/lib64 /bin/sh=/usr/bin/dash /stdenv=/var/stdenv";

/// The attributes of a derivation that decide what cargo does.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Derivation {
    drv_path: String,
    src: String,
    cargo_build_flags: Vec<String>,
    cargo_test_flags: Vec<String>,
    cargo_check_type: String,
}

pub(crate) fn builds(context: &mut Context) -> anyhow::Result<()> {
    let host = &prepare(context)?;
    scenario_edit_keeps_derivation(host)?;
    let package_files = "bin/blixard bin/blixardd bin/blixard-dev bin/blixard-lease share/man/man1/blixard.1 \
        share/bash-completion/completions/blixard.bash share/fish/vendor_completions.d/blixard.fish \
        share/zsh/site-functions/_blixard share/doc/blixard/blixardd.toml share/blixard/alerts.yml";
    for (name, files) in [("agent", "bin/blixard-guest"), ("package", package_files)] {
        let derivation = evaluate(host, name)?;
        let source = unpack(&context.workspace, host, &derivation)?;
        let programs = compile(&context.workspace, source.path(), &["build"], &derivation.cargo_build_flags)?;
        let paths: Vec<_> = programs.iter().map(|program| program.executable.display().to_string()).collect();
        stage(host, &programs)?;
        let out = build(host, &format!("installed.{name}"), &paths.join(" "), &[source.path()])?;
        host.shell(&format!(
            "cd {out}; for file in {files}; do test -s $file || {{ echo $file is missing; exit 1; }}; done"
        ))?;
    }
    Ok(())
}

pub(crate) fn tests(context: &mut Context) -> anyhow::Result<()> {
    let host = &prepare(context)?;
    let workspace = &context.workspace;
    let (agent, check) = (evaluate(host, "agent")?, evaluate(host, "check")?);
    ensure!(check.cargo_check_type == "debug", "the tests have the profile {}", check.cargo_check_type);
    let agent_source = unpack(workspace, host, &agent)?;
    // The source of the check is the whole repository, so the workspace's own test programs are reused.
    for (derivation, source) in [(&agent, agent_source.path()), (&check, workspace.root())] {
        let programs = compile(workspace, source, &["test", "--no-run"], &derivation.cargo_test_flags)?;
        let staged = format!("{STAGE}{}", source.display());
        host.shell(&format!("mkdir -p {staged}; cp -rT {} {staged}", derivation.src))?;
        stage(host, &programs)?;
        let tests = programs.iter().filter(|program| program.is_test());
        let lines: Vec<String> = tests
            .map(|test| format!("{} {}", test.manifest_path.display(), test.executable.display()))
            .collect();
        ensure!(!lines.is_empty(), "{} has no test programs", derivation.drv_path);
        let input = format!("{}\n{}", source.display(), lines.join("\n"));
        let out = build(host, "tested", &input, &[source, workspace.target()])?;
        print!("{}", host.run_ok(&["cat", &out])?);
    }
    Ok(())
}

fn prepare(context: &mut Context) -> anyhow::Result<Host> {
    let nixpkgs = context.beside("BLIXARD_NIXPKGS", "nixpkgs")?;
    let host = context.host()?;
    checkouts::prepare_ours(&host)?;
    // Git ignores these remains of failed tests. insta would append to them, which the sandbox forbids.
    host.run_ok(&["find", checkouts::DIR, "-name", ".*.pending-snap", "-delete"])?;
    checkouts::copy_tree(&host, &nixpkgs.canonicalize()?, "/root/nixpkgs")?;
    host.write(
        EXPRESSION,
        include_str!("nix_package/sandbox.nix").replace("@checkouts@", checkouts::DIR),
        0o644,
    )?;
    host.shell(&format!(
        "mkdir -p /var/stdenv/bin; ln -s bash /var/stdenv/bin/sh; \
         dpkg --listfiles {STDENV} | grep '^/usr/bin/' | xargs cp --target-directory /var/stdenv/bin"
    ))?;
    Ok(host)
}

fn evaluate(host: &Host, name: &str) -> anyhow::Result<Derivation> {
    let json = host.run_ok(&["nix", "eval", "--json", "--file", EXPRESSION, &format!("described.{name}")])?;
    serde_json::from_str(&json).with_context(|| format!("unexpected attributes of {name}: {json}"))
}

/// A changed derivation would restart every daemon.
fn scenario_edit_keeps_derivation(host: &Host) -> anyhow::Result<()> {
    let before = evaluate(host, "package")?.drv_path;
    host.shell(&format!("echo >> {}/blixard/tools/blixard-e2e/src/scenario.rs", checkouts::DIR))?;
    ensure!(evaluate(host, "package")?.drv_path == before, "editing a scenario changed the package");
    Ok(())
}

/// Copies a derivation's source to this machine, and downloads the crates of its lock file.
///
/// The copy is outside the workspace, which cargo would otherwise find above it. Its files have the current time, so
/// cargo reuses nothing that it compiled from an earlier copy.
fn unpack(workspace: &Workspace, host: &Host, derivation: &Derivation) -> anyhow::Result<tempfile::TempDir> {
    let source = tempfile::tempdir()?;
    let (from, to) = (host.see(&derivation.src)?.display().to_string(), source.path().display().to_string());
    process::run(&["cp", "-rT", "--no-preserve=mode", &from, &to])?;
    let mut fetch = workspace.command(Workspace::cargo());
    let status = fetch.args(["fetch", "--locked", "--quiet"]).current_dir(&source).status()?;
    ensure!(status.success(), "`cargo fetch` failed for {} ({status})", derivation.src);
    Ok(source)
}

/// Runs cargo in `source` without a network, and returns the programs that it compiled.
fn compile(
    workspace: &Workspace,
    source: &Path,
    action: &[&str],
    flags: &[String],
) -> anyhow::Result<Vec<Program>> {
    let mut cargo = workspace.command("unshare");
    cargo.arg("--net").arg(Workspace::cargo()).args(action).args(flags).current_dir(source);
    cargo.args(["--offline", "--locked", "--quiet"]);
    if source != workspace.root() {
        // Third-party crates are shared with the workspace's build. The wrapper gives our own crates other hashes, so
        // that they neither reuse nor replace the workspace's.
        cargo.env("CARGO_BUILD_BUILD_DIR", workspace.target()).env("RUSTC_WORKSPACE_WRAPPER", "env");
        cargo.env("CARGO_TARGET_DIR", source.join("target")).env("CARGO_INCREMENTAL", "0");
    }
    artifacts::compile(&mut cargo)
}

/// Copies programs to [`STAGE`], without their symbols.
fn stage(host: &Host, programs: &[Program]) -> anyhow::Result<()> {
    programs.iter().try_for_each(|program| {
        let from = program.executable.display().to_string();
        let to = format!("{STAGE}{from}");
        host.run_ok(&["install", "-D", "/dev/null", &to])?;
        process::run(&["strip", "-o", &host.see(&to)?.display().to_string(), &from]).map(drop)
    })
}

/// Builds an attribute of the expression in Nix's sandbox, and returns the output's path.
///
/// The staged `directories` appear at their paths on this machine, which are compiled into the test programs.
fn build(host: &Host, attribute: &str, input: &str, directories: &[&Path]) -> anyhow::Result<String> {
    let mounts = directories.iter().map(|directory| format!(" {0}={STAGE}{0}", directory.display()));
    let paths: String = [SANDBOX_PATHS.to_owned()].into_iter().chain(mounts).collect();
    let build = ["nix-build", EXPRESSION, "--no-out-link", "--attr", attribute, "--argstr", "input", input];
    let argv = [&build[..], &["--option", "sandbox-paths", &paths]].concat();
    Ok(host.run_within(Duration::from_hours(1), &argv, &[])?.ok()?.trim().to_owned())
}
