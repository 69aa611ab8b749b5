//! Runs the linters for the languages other than Rust: ruff and mypy for Python, shellcheck for shell scripts,
//! actionlint for GitHub workflows, and Biome and tsc for the dashboard.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::Path;
use std::process::{Command, Output};

use anyhow::Context as _;
use blixard_e2e::Workspace;

/// Files that are older than these checks. Do not add to this list.
const EXEMPT: [&str; 7] = [
    "checks/nixos/cluster/test.py",
    "checks/nixos/plain-microvm-nix/test.py",
    "checks/nixos/profiles/test.py",
    "checks/nixos/single-host/test.py",
    "checks/nixos/upgrade/test.py",
    "checks/offline/driver.py",
    "tools/blixard-e2e/src/test_cluster/supervisor.sh",
];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileKind {
    PythonSource,
    PythonTest,
    Shell,
    Workflow,
    JavaScript,
    Css,
    Lua,
}

struct Linter {
    program: &'static str,
    arguments: &'static [&'static str],
    kinds: &'static [FileKind],
}

const LINTERS: [Linter; 7] = [
    Linter {
        program: "ruff",
        arguments: &["check", "--quiet", "--no-cache"],
        kinds: &[FileKind::PythonSource, FileKind::PythonTest],
    },
    Linter {
        program: "mypy",
        arguments: &["--strict", "--cache-dir=/dev/null"],
        kinds: &[FileKind::PythonSource],
    },
    Linter { program: "shellcheck", arguments: &[], kinds: &[FileKind::Shell] },
    Linter { program: "selene", arguments: &["--quiet", "--no-summary"], kinds: &[FileKind::Lua] },
    Linter { program: "actionlint", arguments: &[], kinds: &[FileKind::Workflow] },
    Linter {
        program: "biome",
        arguments: &["ci", "--error-on-warnings"],
        kinds: &[FileKind::JavaScript, FileKind::Css],
    },
    Linter {
        program: "tsc",
        arguments: &[
            "--noEmit",
            "--allowJs",
            "--checkJs",
            "--strict",
            "--target",
            "es2022",
            "--module",
            "preserve",
        ],
        kinds: &[FileKind::JavaScript],
    },
];

/// Runs each linter on its files, and names those that failed or are not installed.
pub(super) fn check(workspace: &Workspace) -> anyhow::Result<()> {
    let mut files = Vec::new();
    for path in super::project_files(workspace)? {
        let first_line = first_line(&workspace.root().join(&path))?;
        files.extend(classify(&path, &first_line).map(|kind| (path, kind)));
    }
    let mut failures = Vec::new();
    for linter in LINTERS {
        let matching = files.iter().filter(|(_, kind)| linter.kinds.contains(kind));
        let paths: Vec<&str> = matching.map(|(path, _)| path.as_str()).collect();
        println!("{}: {} to check", linter.program, paths.len());
        if !paths.is_empty() {
            let result = run(workspace, linter.program, &[linter.arguments, &paths].concat());
            failures.extend(result.err().map(|error| format!("{error:#}")));
        }
    }
    anyhow::ensure!(failures.is_empty(), "{}", failures.join("\n"));
    Ok(())
}

pub(super) fn run(workspace: &Workspace, program: &str, arguments: &[&str]) -> anyhow::Result<()> {
    let status = started(program, command(workspace, program, arguments)?.status())?;
    anyhow::ensure!(status.success(), "{program} failed ({status})");
    Ok(())
}

/// Runs a linter, and leaves its result to the caller.
pub(super) fn output(workspace: &Workspace, program: &str, arguments: &[&str]) -> anyhow::Result<Output> {
    started(program, command(workspace, program, arguments)?.output())
}

fn command(workspace: &Workspace, program: &str, arguments: &[&str]) -> anyhow::Result<Command> {
    // `.ci/install-linters` puts the pinned versions there.
    let prefix = workspace.target().join("linters");
    let pinned = prefix.join("bin");
    let inherited = std::env::var_os("PATH").unwrap_or_default();
    let search_path = std::env::join_paths([pinned].into_iter().chain(std::env::split_paths(&inherited)))?;
    let mut command = Command::new(program);
    command.args(arguments).env("PATH", search_path).current_dir(workspace.root());
    if prefix.exists() {
        // conda-forge's `tsc` finds its files through this variable.
        command.env("CONDA_PREFIX", prefix);
    }
    Ok(command)
}

fn started<T>(program: &str, result: std::io::Result<T>) -> anyhow::Result<T> {
    match result {
        Ok(value) => Ok(value),
        Err(error) if error.kind() == ErrorKind::NotFound => {
            anyhow::bail!("{program} is not installed; put it on the PATH or run .ci/install-linters")
        }
        Err(error) => Err(error).with_context(|| format!("cannot start {program}")),
    }
}

fn first_line(path: &Path) -> anyhow::Result<String> {
    let mut start = Vec::new();
    let read = File::open(path).and_then(|file| file.take(128).read_to_end(&mut start));
    read.with_context(|| format!("cannot read {}", path.display()))?;
    Ok(String::from_utf8_lossy(&start).lines().next().unwrap_or_default().to_owned())
}

fn classify(path: &str, first_line: &str) -> Option<FileKind> {
    if EXEMPT.contains(&path) || path.contains("/vendor/") {
        return None;
    }
    let name = path.rsplit('/').next().unwrap_or(path);
    let extension = name.rsplit_once('.').map(|(_, extension)| extension);
    let interpreter = first_line.strip_prefix("#!").and_then(|line| {
        let mut programs = line.split_whitespace().filter_map(|word| word.rsplit('/').next());
        programs.find(|program| *program != "env" && !program.starts_with('-'))
    });
    match (extension, interpreter) {
        (Some("py"), _) if name == "test.py" || name.starts_with("test_") => Some(FileKind::PythonTest),
        (Some("py"), _) | (_, Some("python" | "python3")) => Some(FileKind::PythonSource),
        (Some("sh" | "bash"), _) | (_, Some("sh" | "bash" | "dash")) => Some(FileKind::Shell),
        (Some("yml" | "yaml"), _) if path.starts_with(".github/workflows/") => Some(FileKind::Workflow),
        (Some("js"), _) => Some(FileKind::JavaScript),
        (Some("lua"), _) => Some(FileKind::Lua),
        (Some("css"), _) => Some(FileKind::Css),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_classified_by_name_or_interpreter() {
        for (path, first_line, kind) in [
            ("tools/report.py", "", Some(FileKind::PythonSource)),
            ("tools/report", "#!/usr/bin/env python3", Some(FileKind::PythonSource)),
            ("checks/nixos/new/test.py", "", Some(FileKind::PythonTest)),
            (".ci/run", "#!/usr/bin/env bash", Some(FileKind::Shell)),
            ("debian/postinst", "#!/bin/sh -e", Some(FileKind::Shell)),
            (".github/workflows/nixos.yml", "", Some(FileKind::Workflow)),
            ("assets/live.js", "", Some(FileKind::JavaScript)),
            ("assets/vendor/xterm.js", "", None),
            ("src/lib.rs", "#![no_std]", None),
            ("checks/offline/driver.py", "", None),
        ] {
            assert_eq!(classify(path, first_line), kind, "{path}");
        }
    }
}
