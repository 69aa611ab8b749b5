//! Checks that every test filter and scenario that the docs name matches a test.
//!
//! `cargo test FILTER` succeeds when nothing matches, so a renamed test would silently void the promise that cites it.
//! Each guarantee must also name a test that CI runs.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::Context as _;
use blixard_e2e::Workspace;
use blixard_e2e::artifacts::{self, Program};
use blixard_e2e::scenario::{self, Tier};

use crate::step;

const GUARANTEES: &str = "docs/reference/guarantees.md";

/// A compiled test program and the names of its tests.
struct TestBinary {
    package: String,
    target: String,
    tests: Vec<String>,
}

/// Builds the tests, lists them, and compares them with the commands in all Markdown files.
pub(super) fn check(workspace: &Workspace) -> anyhow::Result<()> {
    let binaries = test_binaries(workspace)?;
    let scenarios: Vec<&str> = scenario::all().map(|scenario| scenario.name).collect();
    let mut problems = Vec::new();
    for path in super::project_files(workspace)? {
        if Path::new(&path).extension().is_some_and(|extension| extension == "md") {
            let text = fs::read_to_string(workspace.root().join(&path))
                .with_context(|| format!("cannot read {path}"))?;
            for command in commands(&text) {
                let unmatched = unmatched(&command, &binaries, &scenarios);
                problems.extend(
                    unmatched.iter().map(|name| format!("{path}: `{command}`: no test matches {name}")),
                );
            }
        }
    }
    let guarantees = fs::read_to_string(workspace.root().join(GUARANTEES))
        .with_context(|| format!("cannot read {GUARANTEES}"))?;
    let in_ci = scenario::all().filter(|scenario| scenario.tier == Tier::Ci);
    let in_ci: Vec<&str> = in_ci.map(|scenario| scenario.name).collect();
    problems.extend(guarantees_outside_ci(&guarantees, &in_ci).iter().map(|number| {
        format!("{GUARANTEES}: guarantee {number} names no test that CI runs; add a Cargo test or a scenario of `Tier::Ci`")
    }));
    anyhow::ensure!(problems.is_empty(), "{}", problems.join("\n"));
    Ok(())
}

/// The numbers of the list items that name neither a Cargo test nor one of the scenarios `in_ci`.
fn guarantees_outside_ci(text: &str, in_ci: &[&str]) -> Vec<u32> {
    let runs_in_ci = |command: &String| match command.split_once("cargo xtask e2e ") {
        Some((_, arguments)) => Selection::parse(arguments).filters.iter().any(|name| in_ci.contains(name)),
        None => cargo_test_selection(command).is_some(),
    };
    let mut outside = Vec::new();
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        let Some(number) = line.split_once(". ").and_then(|(number, _)| number.parse().ok()) else {
            continue;
        };
        let mut item = line.to_owned();
        while let Some(continuation) = lines.next_if(|line| line.starts_with(' ')) {
            item += continuation;
        }
        if !commands(&item).iter().any(runs_in_ci) {
            outside.push(number);
        }
    }
    outside
}

fn cargo_test_selection(command: &str) -> Option<Selection<'_>> {
    let split = command.split_once("cargo test ").or_else(|| command.split_once("cargo nextest run "));
    split.map(|(_, arguments)| Selection::parse(arguments))
}

fn test_binaries(workspace: &Workspace) -> anyhow::Result<Vec<TestBinary>> {
    let build = ["test", "--workspace", "--no-run", "--quiet"];
    let programs = artifacts::compile(step::cargo_command(workspace).args(build))?;
    let list = |program: &Program| {
        let listing = step::output(Command::new(&program.executable).args(["--list", "--format=terse"]))?;
        // Each package is in a directory of its own name.
        let directory = program.manifest_path.parent().and_then(Path::file_name).unwrap_or_default();
        Ok(TestBinary {
            package: directory.display().to_string(),
            target: program.name().to_owned(),
            tests: listing
                .lines()
                .filter_map(|line| line.strip_suffix(": test"))
                .map(str::to_owned)
                .collect(),
        })
    };
    programs.iter().filter(|program| program.is_test()).map(list).collect()
}

/// The cargo commands of a Markdown text: code spans, and lines of code blocks without their comments.
fn commands(text: &str) -> Vec<String> {
    let mut candidates = Vec::new();
    for (index, part) in text.split("```").enumerate() {
        if index % 2 == 1 {
            candidates.extend(part.lines().filter_map(|line| line.split('#').next()));
        } else {
            candidates.extend(part.split('`').skip(1).step_by(2));
        }
    }
    let normalized = candidates.iter().map(|code| code.split_whitespace().collect::<Vec<_>>().join(" "));
    normalized.filter(|code| code.contains("cargo ")).collect()
}

/// The filters, packages or scenarios of a command that select no test.
fn unmatched<'a>(command: &'a str, binaries: &[TestBinary], scenarios: &[&str]) -> Vec<&'a str> {
    if let Some((_, arguments)) = command.split_once("cargo xtask e2e ") {
        let names = Selection::parse(arguments).filters;
        return names.into_iter().filter(|name| !scenarios.contains(name)).collect();
    }
    let Some(selection) = cargo_test_selection(command) else { return Vec::new() };
    let selected = binaries.iter().filter(|binary| selection.includes(binary));
    let tests: Vec<&String> = selected.flat_map(|binary| &binary.tests).collect();
    if tests.is_empty() {
        return [selection.packages, selection.targets].concat();
    }
    selection.filters.into_iter().filter(|filter| !tests.iter().any(|test| test.contains(filter))).collect()
}

#[derive(Default)]
struct Selection<'a> {
    packages: Vec<&'a str>,
    targets: Vec<&'a str>,
    filters: Vec<&'a str>,
}

impl<'a> Selection<'a> {
    fn parse(arguments: &'a str) -> Self {
        let mut selection = Self::default();
        let mut words = arguments.split(' ');
        while let Some(word) = words.next() {
            match word {
                "-p" | "--package" => selection.packages.extend(words.next()),
                "--test" | "--bin" => selection.targets.extend(words.next()),
                "--area" | "--jobs" => drop(words.next()),
                // Other words are flags, or stand for a value: NAME, [NAME…].
                _ if word.starts_with(|first: char| first.is_ascii_lowercase()) => {
                    selection.filters.push(word);
                }
                _ => {}
            }
        }
        selection
    }

    fn includes(&self, binary: &TestBinary) -> bool {
        let allows = |names: &[&str], name: &str| names.is_empty() || names.contains(&name);
        allows(&self.packages, &binary.package) && allows(&self.targets, &binary.target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_found_in_spans_and_blocks() {
        let text = "Run `cargo test\n-p a` or `ls`.\n```\nSEED=1 cargo xtask e2e gc   # one scenario\n```\n";
        assert_eq!(commands(text), ["cargo test -p a", "SEED=1 cargo xtask e2e gc"]);
    }

    #[test]
    fn guarantee_needs_a_test_that_ci_runs() {
        let text = "1. One.\n   `cargo xtask e2e long gc`\n2. Two.\n   `cargo xtask e2e long`\n\n`cargo test x`\n\
            9. Nine.\n10. Ten.\n    `cargo xtask e2e long`, `cargo test -p core lease`\n";
        assert_eq!(guarantees_outside_ci(text, &["gc"]), [2, 9]);
    }

    #[test]
    fn each_filter_must_match_within_the_selected_targets() {
        let binary = |package: &str, test: &str| TestBinary {
            package: package.to_owned(),
            target: "unit".to_owned(),
            tests: vec![test.to_owned()],
        };
        let binaries = [binary("core", "lease::expires"), binary("raft", "log::opens")];
        for (command, expected) in [
            ("cargo test -p core lease", &[][..]),
            ("cargo test -p core log", &["log"]),
            ("cargo test -p gone", &["gone"]),
            ("cargo test --test gone", &["gone"]),
            ("cargo nextest run --workspace log renamed expires", &["renamed"]),
            ("cargo xtask e2e --jobs 6 gc gone NAME", &["gone"]),
            ("cargo xtask e2e --area store", &[]),
            ("cargo build -p gone", &[]),
        ] {
            assert_eq!(unmatched(command, &binaries, &["gc"]), expected, "{command}");
        }
    }
}
