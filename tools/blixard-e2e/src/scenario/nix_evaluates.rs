//! Evaluates the repository's Nix code with checkouts of nixpkgs and microvm.nix: the flake's outputs, and the cases in
//! `checks/offline`. It builds nothing.

mod cases;
mod repl;
mod test_scripts;

use std::time::Duration;

use anyhow::{Context as _, ensure};

use self::cases::{Case, Group};
use self::repl::Evaluation;
use super::Context;
use crate::Workspace;
use crate::checkouts::{self, DIR};
use crate::host::Host;

/// If this variable is set, only the checks that it names run. Names are separated by commas.
const SELECTION: &str = "BLIXARD_NIX_CHECKS";
/// The name of `nix flake check` in the selection. The other names are those of the groups.
const FLAKE: &str = "flake";

/// The number of processes that evaluate cases at the same time.
const EVALUATORS: usize = 2;
/// A process retains memory from each case.
const CASES_PER_PROCESS: usize = 60;
/// Timeout of one Nix process, on a busy machine.
const TIME_LIMIT: Duration = Duration::from_hours(1);
/// Makes a Nix process that retains too many systems fail before it exhausts the machine's memory.
const HEAP_LIMIT: &str = "GC_MAXIMUM_HEAP_SIZE=8G";

pub(crate) fn run(context: &mut Context) -> anyhow::Result<()> {
    let nixpkgs = context.beside("BLIXARD_NIXPKGS", "NixOS/nixpkgs")?;
    let microvm = context.microvm_nix()?;
    let selection = select(std::env::var(SELECTION).ok().as_deref())?;
    let host = &context.host()?;
    checkouts::prepare_real(host, &nixpkgs, &microvm)?;
    checkouts::prepare_ours(host)?;
    checkouts::prepare_cases(host, &checkouts::store_nixpkgs(host)?)?;

    let mut cases = Vec::new();
    for group in Group::ALL.into_iter().filter(|group| selection.contains(&group.name())) {
        cases.extend(group.list(host)?);
    }
    let (evaluations, flake) = std::thread::scope(|scope| {
        let flake = scope.spawn(|| if selection.contains(&FLAKE) { check_flake(host) } else { Ok(()) });
        (evaluate_all(host, &cases), join(flake))
    });
    let evaluations = evaluations?;

    let workspace = Workspace::here()?;
    let mut failures: Vec<String> = flake.err().iter().map(|error| format!("{error:#}")).collect();
    for (case, evaluation) in &evaluations {
        if let Err(error) = case.check(evaluation, workspace.root()) {
            failures.push(format!("{} {}: {error:#}", case.group.name(), case.name));
        }
    }
    ensure!(failures.is_empty(), "{}\n\nfailed checks: {}", failures.join("\n\n"), failures.len());

    let scripts = evaluations.iter().filter(|(case, _)| case.group == Group::TestScripts);
    let scripts = scripts.map(|(case, evaluation)| Ok((case.name.as_str(), evaluation.text()?)));
    test_scripts::check(&scripts.collect::<anyhow::Result<Vec<_>>>()?, &nixpkgs, &workspace)
}

/// Returns the names of the selected checks.
fn select(names: Option<&str>) -> anyhow::Result<Vec<&'static str>> {
    let known: Vec<&str> = [FLAKE].into_iter().chain(Group::ALL.map(Group::name)).collect();
    let Some(names) = names else { return Ok(known) };
    let find = |name| {
        let found = known.iter().copied().find(|known| *known == name);
        found.with_context(|| format!("unknown check {name:?}; available: {}", known.join(", ")))
    };
    names.split(',').map(find).collect()
}

/// Deals the cases to the evaluators in turn, because neighbouring cases take about the same time.
fn evaluate_all<'a>(host: &Host, cases: &'a [Case]) -> anyhow::Result<Vec<(&'a Case, Evaluation)>> {
    let evaluate_share = |first| {
        let share: Vec<&Case> = cases.iter().skip(first).step_by(EVALUATORS).collect();
        let mut evaluations = Vec::new();
        // A process also retains all machines of each NixOS test, so a test gets its own.
        let runs = share.chunk_by(|_, next| next.group != Group::TestScripts);
        for batch in runs.flat_map(|run| run.chunks(CASES_PER_PROCESS)) {
            let expressions: Vec<String> = batch.iter().map(|case| case.expression()).collect();
            evaluations.extend(repl::evaluate(host, &expressions)?);
        }
        Ok(share.into_iter().zip(evaluations).collect::<Vec<_>>())
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..EVALUATORS).map(|first| scope.spawn(move || evaluate_share(first))).collect();
        let shares = threads.into_iter().map(join).collect::<anyhow::Result<Vec<_>>>()?;
        Ok(shares.into_iter().flatten().collect())
    })
}

fn join<T>(thread: std::thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Does the work of `nix flake check --no-build`, with one process for each check to bound the memory.
fn check_flake(host: &Host) -> anyhow::Result<()> {
    let flake = format!("path:{DIR}/cases");
    run_nix(host, &["flake", "check", "--no-build", &flake])?;
    let checks = format!("{flake}#separateChecks");
    let names = run_nix(host, &["eval", "--json", &checks, "--apply", "builtins.attrNames"])?;
    // `--no-build` also implies the read-only mode, in which Nix cannot import a generated file.
    let evaluate =
        |name: &String| run_nix(host, &["eval", "--read-only", &format!("{checks}.{name}.drvPath")]);
    let names: Vec<String> = serde_json::from_str(&names)?;
    let errors = names.iter().filter_map(|name| evaluate(name).err());
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
    Ok(())
}

/// Returns the standard output of a Nix command. A warning from the evaluated code is an error.
fn run_nix(host: &Host, arguments: &[&str]) -> anyhow::Result<String> {
    let output = host.run_within(TIME_LIMIT, &[&["env", HEAP_LIMIT, "nix"], arguments].concat(), &[])?;
    if output.stderr.contains("evaluation warning:") {
        return Err(output.unexpected("printed a warning"));
    }
    output.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_check_error_lists_available_ones() {
        assert_eq!(select(Some("snippets,flake")).unwrap(), ["snippets", "flake"]);
        let error = select(Some("snippet")).unwrap_err().to_string();
        assert!(error.starts_with("unknown check \"snippet\"; available: flake, "), "{error}");
    }
}
