//! `verify`, `fix`, `tidy` and `docs`: static checks of the source.

mod api;
mod documented_tests;
mod linters;
mod site;

use std::process::{Command, ExitCode};

use blixard_e2e::Workspace;

use crate::{step, tidy};

/// Checks everything and names every check that failed.
pub(crate) fn verify() -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let failures: Vec<String> = [
        step::step("tidy", || tidy::check_workspace(workspace.root())),
        step::cargo(&workspace, &["fmt", "--all", "--check"], &[]),
        step::step("Python, shell and workflow linters", || linters::check(&workspace)),
        step::step("licences, sources and bans of dependencies", || {
            linters::run(&workspace, "cargo-deny", &["--locked", "check", "licenses", "sources", "bans"])
        }),
        step::step("compatibility of the proto files", || api::check(&workspace)),
        step::step("the manual and its links", || site::build(&workspace).map(drop)),
        clippy(&workspace),
        step::step("tests named in the docs", || documented_tests::check(&workspace)),
    ]
    .into_iter()
    .filter_map(Result::err)
    .map(|error| format!("{error:#}"))
    .collect();
    if failures.is_empty() {
        step::say("verified");
        return Ok(ExitCode::SUCCESS);
    }
    anyhow::bail!(
        "verification failed:\n{}\nhint: `cargo xtask fix` fixes formatting and simple lints",
        failures.join("\n")
    )
}

/// If clippy is the workspace's compiler, as in `.ci/run`, the build of the tests lints them too.
fn clippy(workspace: &Workspace) -> anyhow::Result<()> {
    let is_compiler = std::env::var_os("RUSTC_WORKSPACE_WRAPPER").is_some_and(|name| name == "clippy-driver");
    let command = if is_compiler { "build" } else { "clippy" };
    step::cargo(workspace, &[command, "--workspace", "--all-targets"], &[("CARGO_BUILD_WARNINGS", "deny")])
}

/// The files that git tracks or would track, relative to the root of the workspace.
fn project_files(workspace: &Workspace) -> anyhow::Result<Vec<String>> {
    let mut git = Command::new("git");
    git.args(["ls-files", "-z", "--cached", "--others", "--exclude-standard"]).current_dir(workspace.root());
    let listing = step::output(&mut git)?;
    Ok(listing.split('\0').filter(|path| workspace.root().join(path).is_file()).map(str::to_owned).collect())
}

/// Applies clippy's automatic fixes and formats the code.
pub(crate) fn fix() -> anyhow::Result<ExitCode> {
    let workspace = Workspace::here()?;
    let clippy = ["clippy", "--workspace", "--all-targets", "--fix", "--allow-dirty", "--allow-staged"];
    step::cargo(&workspace, &clippy, &[])?;
    step::cargo(&workspace, &["fmt", "--all"], &[])?;
    Ok(ExitCode::SUCCESS)
}

/// Runs only the project's own rules.
pub(crate) fn tidy() -> anyhow::Result<ExitCode> {
    step::step("tidy", || tidy::check_workspace(Workspace::here()?.root()))?;
    Ok(ExitCode::SUCCESS)
}

/// Builds the documentation's site, and prints its address.
pub(crate) fn docs() -> anyhow::Result<ExitCode> {
    println!("file://{}", site::build(&Workspace::here()?)?.display());
    Ok(ExitCode::SUCCESS)
}
