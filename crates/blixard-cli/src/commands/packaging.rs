//! The commands that packages and apps call: shell completions, man pages and `find-flake`. None needs a daemon.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use clap::CommandFactory as _;
use clap_complete::aot::{Bash, Fish, Generator, Zsh};

use super::Cli;
use crate::error::{Failure, Result};
use crate::flake::{self, Nix};

const PROGRAM: &str = "blixard";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Shell {
    Bash,
    Zsh,
    Fish,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot write the man pages to {}", dir.display())]
struct ManualError {
    dir: PathBuf,
    source: io::Error,
}

pub(super) fn find_flake(nix: &Nix, copy: &Path, out: &mut dyn Write) -> Result {
    let found = std::env::current_dir().ok().and_then(|current| flake::find(nix, copy, &current));
    Ok(out.write_all(found.unwrap_or_default().as_os_str().as_encoded_bytes())?)
}

pub(super) fn completions(shell: Shell, out: &mut dyn Write) -> Result {
    match shell {
        Shell::Bash => script(&Bash, out),
        Shell::Zsh => script(&Zsh, out),
        Shell::Fish => script(&Fish, out),
    }
}

fn script(shell: &impl Generator, out: &mut dyn Write) -> Result {
    let mut command = Cli::command();
    command.set_bin_name(PROGRAM);
    command.build();
    Ok(shell.try_generate(&command, out)?)
}

/// Writes one man page per command, such as `blixard-vm-list.1`.
pub(super) fn manual(dir: &Path) -> Result {
    let written = fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(Cli::command(), dir));
    written.map_err(|source| {
        Failure::internal(ManualError { dir: dir.to_owned(), source })
            .hint("check that the directory is writable and the disk is not full")
    })
}
