//! `coverage`: runs the tests with LLVM's instrumentation of the shipped crates.
//!
//! Scenarios kill daemons and hosts, so the programs write their counters continuously, into mapped files.

mod report;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::Context as _;
use blixard_e2e::Workspace;

use crate::step;
use report::Coverage;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Also run these scenarios, or all of them if none is named (as root)
    #[arg(long, num_args = 0.., value_name = "NAME")]
    scenarios: Option<Vec<String>>,
}

/// Cargo applies this wrapper only to the workspace, so the dependencies are not compiled again.
/// It needs bash, because dash drops variables such as `CARGO_BIN_EXE_blixard-lease`, whose names have a hyphen.
const WRAPPER: &str = r#"#!/usr/bin/env bash
case "$CARGO_PKG_NAME $CARGO_CRATE_NAME" in xtask* | blixard-e2e* | *build_script_build) exec "$@" ;; esac
exec "$@" -Cinstrument-coverage -Cllvm-args=-runtime-counter-relocation
"#;

pub(crate) fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let dir = workspace.target().join("coverage");
    let (profiles, wrapper) = (dir.join("profiles"), dir.join("rustc-wrapper"));
    let (profdata, cov) = (llvm_tool("llvm-profdata")?, llvm_tool("llvm-cov")?);
    if profiles.exists() {
        fs::remove_dir_all(&profiles)?;
    }
    fs::create_dir_all(&profiles)?;
    fs::write(&wrapper, WRAPPER)?;
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755))?;
    let environment = [
        ("RUSTC_WORKSPACE_WRAPPER", wrapper),
        ("LLVM_PROFILE_FILE", profiles.join("%m%c.profraw")),
        ("BLIXARD_COVERAGE_DIR", profiles.clone()),
    ];
    let cargo = |arguments: &str| {
        let mut command = step::cargo_command(&workspace);
        command.args(arguments.split(' ')).envs(environment.clone());
        command
    };
    let build = |targets: &str| {
        let messages = step::output(&mut cargo(&format!(
            "{targets} --workspace --message-format=json-render-diagnostics"
        )))?;
        anyhow::Ok(executables(&messages))
    };
    let mut objects = build("test --no-run")?;
    let measure = |objects: &[PathBuf], name: &str| {
        let merged = dir.join("merged.profdata");
        step::output(
            Command::new(&profdata)
                .args(["merge", "--sparse", "--failure-mode=all", "-o"])
                .args([&merged, &profiles]),
        )?;
        let objects = objects.iter().flat_map(|object| [Path::new("--object"), object]);
        let lcov = step::output(
            Command::new(&cov)
                .args(["export", "--format=lcov", "--skip-functions", "--instr-profile"])
                .arg(merged)
                .args(objects),
        )?;
        fs::write(dir.join(name), &lcov)?;
        anyhow::Ok(Coverage::parse(&lcov, &workspace.root().join("crates"), |file| {
            fs::read_to_string(file).unwrap_or_default()
        }))
    };
    let mut tests = step::cargo_command(&workspace);
    tests.args(crate::suite::nextest_arguments()?).envs(environment.clone());
    let mut passed = tests.status()?.success();
    let (unit, mut with_scenarios) = (measure(&objects, "unit.lcov")?, None);
    if let Some(scenarios) = &arguments.scenarios {
        objects.extend(build("build --bins --test real_nix")?);
        // Scenarios also run these as other users, who must be able to write the same profiles.
        for program in ["blixard", "blixardd", "blixard-guest", "blixard-lease"] {
            Command::new(workspace.target().join("debug").join(program))
                .arg("--help")
                .envs(environment.clone())
                .output()?;
        }
        for profile in fs::read_dir(&profiles)? {
            fs::set_permissions(profile?.path(), fs::Permissions::from_mode(0o666))?;
        }
        passed &= Command::new("/proc/self/exe")
            .arg("e2e")
            .args(scenarios)
            .envs(environment.clone())
            .status()?
            .success();
        with_scenarios = Some(measure(&objects, "scenarios.lcov")?);
    }
    print!("{}", unit.table(with_scenarios.as_ref()));
    step::say(&format!("the counts per line are in {}/*.lcov", dir.display()));
    anyhow::ensure!(passed, "some tests failed; see above");
    let ran_all = arguments.scenarios.as_ref().is_some_and(Vec::is_empty);
    unit.check(with_scenarios.as_ref().filter(|_| ran_all)).map(|()| ExitCode::SUCCESS)
}

/// The instrumented programs in cargo's JSON messages.
fn executables(messages: &str) -> Vec<PathBuf> {
    let executable = |line| {
        let message: serde_json::Value = serde_json::from_str(line).ok()?;
        let package = Path::new(message.get("manifest_path")?.as_str()?).parent()?;
        let path = message.get("executable")?.as_str()?;
        (!package.ends_with("xtask") && !package.ends_with("blixard-e2e")).then(|| path.into())
    };
    messages.lines().filter_map(executable).collect()
}

/// Profiles can only be read by the LLVM version that wrote them.
fn llvm_tool(name: &str) -> anyhow::Result<PathBuf> {
    let version = step::output(Command::new("rustc").arg("-vV"))?;
    let major = version.lines().find_map(|line| line.strip_prefix("LLVM version: ")?.split('.').next());
    let major = major.context("rustc does not print its LLVM version")?;
    let libraries = step::output(Command::new("rustc").args(["--print", "target-libdir"]))?;
    let candidates =
        [Path::new(libraries.trim()).join("../bin").join(name), format!("{name}-{major}").into()];
    candidates.into_iter().find(|tool| Command::new(tool).arg("--version").output().is_ok()).with_context(|| {
        format!("{name} {major} is missing; run `rustup component add llvm-tools`, or install the package llvm-{major}")
    })
}
