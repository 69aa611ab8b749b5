//! Builds the Debian package from programs that are already compiled.
//!
//! `[package.metadata.deb]` in `crates/blixardd/Cargo.toml` lists the contents. This module generates
//! the files that are not in the repository, and runs cargo-deb, which it installs below `target/`.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context as _;

use crate::{Workspace, process};

const CARGO_DEB_VERSION: &str = "3.8.0";

/// The crates that have units in `systemd/`.
const CRATES_WITH_UNITS: [&str; 2] = ["blixardd", "blixard-lease"];

/// The build of the programs that goes into the package.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Profile {
    /// Optimized, in a small archive.
    Release,
    /// Unoptimized, in an archive that is fast to write. For tests.
    Debug,
}

impl Profile {
    const fn directory(self) -> &'static str {
        match self {
            Self::Release => "release",
            Self::Debug => "debug",
        }
    }

    const fn cargo_deb_flags(self) -> &'static [&'static str] {
        match self {
            Self::Release => &[],
            // The revision sorts below that of the release package, and keeps the two files apart.
            Self::Debug => &["--profile=dev", "--deb-revision=1~debug", "--fast", "--compress-type=gz"],
        }
    }
}

/// Builds the package in `target/debian` from the compiled programs, and returns its path.
pub fn build(workspace: &Workspace, profile: Profile, log: &mut dyn FnMut(&str)) -> anyhow::Result<PathBuf> {
    let cargo_deb = cargo_deb(workspace, log)?;
    let programs = workspace.target().join(profile.directory());
    let generated = programs.join("package");
    if generated.exists() {
        fs::remove_dir_all(&generated).with_context(|| format!("cannot remove {}", generated.display()))?;
    }
    write_units(workspace, &generated.join("systemd"))?;
    write_manual(&programs.join("blixard"), &generated.join("man"))?;
    write_completions(&programs.join("blixard"), &generated.join("completions"))?;

    let manifest = workspace.root().join("crates/blixardd/Cargo.toml");
    let common = [text(&cargo_deb)?, "--manifest-path", text(&manifest)?, "--no-build", "--strip"];
    // The system's compressors are much faster than those of an unoptimized cargo-deb.
    let printed = process::run(&[&common[..], &["--compress-system"], profile.cargo_deb_flags()].concat())?;
    printed.lines().last().map(PathBuf::from).context("cargo-deb did not print the package's path")
}

/// The pinned version of cargo-deb, installed if it is missing.
fn cargo_deb(workspace: &Workspace, log: &mut dyn FnMut(&str)) -> anyhow::Result<PathBuf> {
    let root = workspace.target().join(format!("tools/cargo-deb-{CARGO_DEB_VERSION}"));
    let program = root.join("bin/cargo-deb");
    if !program.exists() {
        log(&format!("installing cargo-deb {CARGO_DEB_VERSION} in {}", root.display()));
        let cargo = std::env::var("CARGO").unwrap_or_else(|_| "cargo".to_owned());
        let install =
            [&cargo, "install", "cargo-deb", "--version", CARGO_DEB_VERSION, "--root", text(&root)?];
        let flags = ["--locked", "--debug", "--no-default-features", "--features=gzip"];
        process::run(&[&install[..], &flags].concat()).context("cannot install cargo-deb")?;
    }
    Ok(program)
}

/// The units of a manual installation, with the programs in `/usr/bin`.
fn write_units(workspace: &Workspace, directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory)?;
    for name in CRATES_WITH_UNITS {
        for entry in fs::read_dir(workspace.root().join("crates").join(name).join("systemd"))? {
            let entry = entry?;
            let unit = fs::read_to_string(entry.path())?.replace("/usr/local/bin/", "/usr/bin/");
            fs::write(directory.join(entry.file_name()), unit)?;
        }
    }
    Ok(())
}

fn write_manual(blixard: &Path, directory: &Path) -> anyhow::Result<()> {
    process::run(&[text(blixard)?, "man", text(directory)?])?;
    process::run(&["gzip", "--best", "--no-name", "--recursive", text(directory)?]).map(drop)
}

fn write_completions(blixard: &Path, directory: &Path) -> anyhow::Result<()> {
    fs::create_dir_all(directory)?;
    for shell in ["bash", "fish", "zsh"] {
        fs::write(directory.join(shell), process::run(&[text(blixard)?, "completions", shell])?)?;
    }
    Ok(())
}

fn text(path: &Path) -> anyhow::Result<&str> {
    path.to_str().with_context(|| format!("the path {} is not UTF-8", path.display()))
}
